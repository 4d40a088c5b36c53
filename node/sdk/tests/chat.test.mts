/** Tests `Chat`. `test_people.py` tests the same for Python, and both libraries through killed nodes. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { Chat, Conflict, conversation, type MessageJob, NotPermitted, Queue, UnknownSeen, Worker } from "wiber";
import { type TemporaryCluster, temporaryCluster } from "wiber/testing";
import { until } from "./support.mjs";

interface Examples {
  sent: unknown[];
  stored: { body: string; sender: string; type?: string; encoding?: "base64"; data: unknown }[];
}

const chat = new Chat();
const isRecent = (time?: Date) => Math.abs(Number(time) - Date.now()) < 120_000;

describe("a chat", () => {
  let cluster: TemporaryCluster;
  before(async () => {
    process.env.WIBER_APP_QUEUE = "heard";
    cluster = await temporaryCluster();
  });
  after(() => cluster.stop());

  test("a message returns with its sender and its type", async () => {
    const topic = conversation("Ada L", "100%");
    const values = ["hi", "42", '{"a":1}', "Ada L: two\nlines ü ", "--quiet", { a: [1, null] }, 42, null];
    for (const [at, value] of values.entries()) assert.equal((await chat.send(topic, "Ada L", value)).offset, at + 1);
    await cluster.client.publish(topic, "7", { headers: { sender: "system" } });
    for (const data of ["100%: typed", "eve: forged", "[1]", Buffer.of(255)]) await cluster.client.publish(topic, data);
    const messages = await chat.history(topic);
    assert.deepEqual(
      messages.map((of) => [of.sender, of.data]),
      [
        ...values.map((value) => ["Ada L", value]),
        ["system", "7"],
        ["100%", "typed"],
        [null, "eve: forged"],
        [null, [1]],
        [null, Buffer.of(255)],
      ],
    );
    assert.deepEqual(await chat.history(topic, { before: 4, limit: 2 }), messages.slice(1, 3));
    assert.deepEqual(await chat.history(topic, { before: 1 }), []);
    assert(isRecent(messages[0]?.time));
  });

  test("an import stores nothing of lines with a mistake, and a report declares its queue", async () => {
    const room = { type: "room", channel: "moved" };
    const lines = [room, { type: "participant", channel: "moved", user: "ada" }];
    const message = '{"type": "message", "channel": "moved", "time": "2020-01-01", "data": "hi"}';
    assert.deepEqual(
      (await chat.importChats([...lines, "[]"], { dryRun: true })).mistakes.map(({ line }) => line),
      [3],
    );
    await assert.rejects(chat.importChats([...lines, message, "[]"]), /nothing is imported: line 4/);
    const summary = await chat.importChats([...lines, message]);
    assert.deepEqual(summary, { chats: 1, messages: 1, skipped: 0, kept: [], mistakes: [] });
    assert(await chat.report("moved", 1, "ada", "old", { queue: "undeclared" }));
  });

  test("the shared examples read as they were sent", async () => {
    const examples: Examples = JSON.parse(readFileSync(new URL("../tests/messages.json", import.meta.url), "utf8"));
    await chat.addParticipant("examples", "ada");
    const checkNewest = async (data: unknown) => {
      const [record] = await chat.history("examples", { limit: 1 });
      const [message] = (await chat.messages("examples", { limit: 1 })).messages;
      const row = await chat.conversation("examples", "ada");
      assert.deepEqual([record?.data, message?.data, row?.last?.data], [data, data, data]);
    };
    for (const data of examples.sent) {
      await chat.send("examples", "ada", data);
      await checkNewest(data);
      await chat.edit("examples", (await chat.send("examples", "ada", "first")).offset, data);
      await checkNewest(data);
    }
    for (const { body, sender, type = "application/octet-stream", encoding, data } of examples.stored) {
      await cluster.client.publish("examples", Buffer.from(body, encoding), {
        headers: { sender, "content-type": type },
      });
      await checkNewest(encoding ? Buffer.from(body, encoding) : data);
    }
  });

  test("a page has the newest data and the reactions", async () => {
    const topic = conversation("Ada L", "zoë");
    for (const id of ["one", "two", "three"]) await chat.send(topic, "Ada L", id, { id });
    for (const duplicate of [false, true])
      assert.deepEqual(await chat.edit(topic, 2, { n: 2 }, { id: "e" }), { offset: 4, duplicate });
    for (const offset of [5, null])
      assert.deepEqual(await chat.react(topic, 2, "zoë", "👍"), { offset, duplicate: false });
    for (const on of [true, false]) await chat.react(topic, 2, "Ada L", "👍", { on });

    const { messages, epoch, ...page } = await chat.messages(topic, { user: "zoë", around: 2, limit: 1 });
    assert.deepEqual(page, { moreBefore: true, moreAfter: true, offset: 7 });
    assert.deepEqual(
      messages.map((of) => [of.id, of.user, of.data, of.reactions, isRecent(of.edited ?? undefined)]),
      [["two", "Ada L", { n: 2 }, [{ key: "👍", count: 1, mine: true }], true]],
    );
    const [edit] = await chat.history(topic, { before: 5, limit: 1 });
    assert.deepEqual([edit?.event, edit?.target], ["edited", 2]);
    await assert.rejects(chat.edit(topic, 2, "mine", { user: "zoë", epoch }), NotPermitted);
    await assert.rejects(chat.edit(topic, 2, "late", { epoch: "other" }), UnknownSeen);
  });

  test("a list has conversations and rooms with their markers", async () => {
    const topic = conversation("cy", "di");
    for (const text of ["one", "two"]) await chat.send(topic, "cy", text);
    for (const duplicate of [false, true])
      assert.deepEqual(await chat.send(topic, "di", "late", { id: "m", seen: 1 }), { id: "m", offset: 3, duplicate });
    await chat.addParticipant("club", "di");
    await chat.send("club", "di", "hello");
    await chat.send(topic, "cy", { like: 3 }, { seen: 2, quiet: true });
    assert.deepEqual(
      (await chat.history(topic)).map((of) => of.quiet),
      [false, false, false, true],
    );

    const first = await chat.conversations("di", { limit: 1 });
    const second = await chat.conversations("di", { after: first.nextAfter });
    const [room, direct] = [...first.items, ...second.items];
    assert.deepEqual(room, {
      topic: "club",
      isRoom: true,
      other: null,
      participants: 1,
      allow: ["sub", "pub", "hst", "prs"],
      blocked: false,
      highWatermark: 1,
      read: 1,
      readByOther: null,
      unread: 0,
      last: room?.last,
    });
    assert.deepEqual(direct, {
      topic,
      isRoom: false,
      other: "cy",
      participants: null,
      allow: null,
      blocked: false,
      highWatermark: 4,
      read: 1,
      readByOther: 2,
      unread: 1,
      last: { offset: 3, sender: "di", text: "late", time: direct?.last?.time },
    });
    assert(isRecent(direct?.last?.time));
    assert.equal(second.nextAfter, null);
    const rows = await Promise.all(["club", topic, "dm:di:eve"].map((of) => chat.conversation(of, "di")));
    assert.deepEqual(rows, [room, direct, null]);
    // The marker also moves over di's own message at offset 3.
    assert.deepEqual([await chat.markRead(topic, "di", 2), await chat.markRead(topic, "di")], [3, 4]);
    await assert.rejects(chat.send(topic, "di", "early", { seen: 99 }), UnknownSeen);
    await assert.rejects(chat.send(topic, "di", "other", { id: "m" }), Conflict);
  });

  test("only a participant with the right writes in a room", async () => {
    assert.deepEqual(await chat.addParticipant("z1", "Ada L"), {
      user: "Ada L",
      allow: ["sub", "pub", "hst", "prs"],
      history: "since_joining",
      joinedAfter: 0,
      read: 0,
    });
    await chat.send("z1", "Ada L", "hello");
    const bob = await chat.addParticipant("z1", "bob", { allow: ["sub", "hst"], history: "all" });
    assert.deepEqual(bob, { user: "bob", allow: ["sub", "hst"], history: "all", joinedAfter: 1, read: 1 });
    assert.deepEqual((await chat.addParticipant("z2", "bob", { allow: [] })).allow, []);
    const { nextAfter } = await chat.participants("z1", { limit: 1 });
    assert.deepEqual(await chat.participants("z1", { after: nextAfter }), { items: [bob], nextAfter: null, count: 2 });
    const items = [{ topic: "z1", participants: 2, highWatermark: 1 }];
    assert.deepEqual(await chat.rooms({ after: "z", limit: 1 }), { items, nextAfter: "z1" });
    for (const changed of [true, false]) assert.equal(await chat.removeParticipant("z1", "Ada L"), changed);
    for (const person of ["Ada L", "bob"]) await assert.rejects(chat.send("z1", person, "let me in"), NotPermitted);
    await assert.rejects(chat.participants("nowhere"), { name: "Refused", code: "not_a_room" });

    for (const _ of ["first", "repeated"]) await chat.deleteRoom("z1");
    assert.deepEqual([(await chat.messages("z1")).messages, await chat.conversation("z1", "bob")], [[], null]);
    await assert.rejects(chat.deleteRoom("nowhere"), { name: "Refused", code: "not_a_room" });
  });

  test("a blocked person cannot write", async () => {
    const topic = conversation("Flo R", "gus");
    await chat.send(topic, "gus", "hi");
    for (const changed of [true, false]) assert.equal(await chat.block("Flo R", "gus"), changed);
    await assert.rejects(chat.send(topic, "gus", "hi again"), NotPermitted);
    assert.equal((await chat.conversation(topic, "Flo R"))?.blocked, true);
    for (const changed of [true, false]) assert.equal(await chat.unblock("Flo R", "gus"), changed);
    assert.equal((await chat.send(topic, "gus", "sorry")).offset, 2);
  });

  test("a deleted message leaves only a notice", async () => {
    const topic = conversation("hal", "ida");
    for (const text of ["one", "two", "three"]) await chat.send(topic, "hal", text);
    assert.equal(await chat.deleteMessage(topic, 1), true);
    for (const changed of [true, false]) assert.equal(await chat.deleteMessage(topic, 3), changed);
    const messages = await chat.history(topic);
    assert.deepEqual(
      messages.map((of) => [of.offset, of.sender, of.quiet, of.deletes]),
      [
        [2, "hal", false, null],
        [4, null, true, 1],
        [5, null, true, 3],
      ],
    );
    const found = await Promise.all([1, 2, 3, 99].map((offset) => chat.message(topic, offset)));
    assert.deepEqual(found, [null, messages[0], null, null]);
    await assert.rejects(chat.deleteMessage(topic, 99), { code: "no_such_message" });
  });

  test("a job of the app queue calls the task message", async () => {
    const [queue, topic, heard] = [new Queue("heard"), conversation("jo", "kim"), [] as unknown[]];
    let hasBegun = false;
    const hear = queue.task("message", async ({ channel, offset, user }: MessageJob) => {
      hasBegun = true;
      if (channel === topic) heard.push([user, (await chat.message(channel, offset))?.data]);
    });
    const worker = new Worker(queue, [hear]);
    // A message gets no job until the gateway has given the queue its position.
    await until(async () => (await chat.send("dm:jo:probe", "jo", "ready?")) && hasBegun);
    await chat.send(topic, "jo", "hi");
    await cluster.client.publish(topic, "from nobody");
    await until(() => heard.length >= 2);
    await worker.stop();
    assert.deepEqual(heard, [
      ["jo", "hi"],
      [null, "from nobody"],
    ]);
  });

  test("erasing a user spares the rooms and other people", async () => {
    await Promise.all(Array.from({ length: 201 }, (_, at) => chat.send(conversation("ned", `u${at}`), "ned", "hi")));
    for (const person of ["lu", "max", "ned"]) {
      await chat.addParticipant("team", person);
      await chat.send("team", person, "hello");
    }
    await chat.block("lu", "ned");
    const second = Math.floor(Date.now() / 1_000);
    await chat.removeUser("ned");
    assert(Math.floor(Date.now() / 1_000) > second);

    assert.deepEqual(await chat.eraseUser("ned", { rooms: true }), {
      conversations: 201,
      rooms: 1,
      blocks: 1,
      messages: 1,
    });
    assert.deepEqual(await chat.eraseUser("max"), { conversations: 0, rooms: 1, blocks: 0, messages: 0 });
    assert.deepEqual((await chat.conversations("ned")).items, []);
    assert.deepEqual(
      (await chat.history("team")).flatMap((of) => of.sender ?? []),
      ["lu", "max"],
    );

    for (const other of ["kept", "lost"]) await chat.send(conversation("lu", other), "lu", "hi");
    execFileSync("wiber", ["topics", "set", "dm:kept:lu", "--deny-delete", "yes"]);
    await assert.rejects(chat.eraseUser("lu"), /delete_denied: dm:kept:lu/);
    assert.deepEqual(
      (await chat.conversations("lu")).items.map((of) => of.topic),
      ["dm:kept:lu"],
    );
  });

  test("a room has data, and a person has settings, blocks and reports", async () => {
    assert.equal(await chat.setRoomData("named", { title: "Named" }), true);
    assert.deepEqual(await chat.roomData("named"), { title: "Named" });
    for (const person of ["ivy", "joe"]) await chat.addParticipant("named", person);
    await chat.send("named", "joe", "hi");
    assert.equal(await chat.unreadTotal("ivy"), 1);
    assert.equal(await chat.setChat("named", "ivy", { muted: true, own: 0 }), true);
    const row = await chat.conversation("named", "ivy");
    assert.deepEqual([row?.data, row?.muted, row?.hidden, row?.own], [{ title: "Named" }, true, undefined, 0]);
    assert.equal(await chat.unreadTotal("ivy"), 0);

    for (const other of ["joe", "k l", "mo"]) await chat.block("ivy", other);
    assert.deepEqual(await chat.blocks("ivy", { after: "k l" }), { items: ["mo"], nextAfter: null });
    await new Queue("reports").declare();
    for (const isNew of [true, false])
      assert.equal(await chat.report("named", 1, "ivy", "rude", { queue: "reports" }), isNew);
    const { items } = await chat.export({ user: "joe" });
    assert.deepEqual(
      items.map((line) => line.type),
      ["room", "participant", "participant", "message"],
    );
  });

  test("a wrong argument is refused before it becomes a command", async () => {
    const wrong = "1\nPING" as never;
    for (const call of [
      () => chat.send("team", "", "hi"),
      () => chat.send("team.>", "ada", "hi"),
      () => chat.send("team", "ada", Buffer.of(1)),
      () => chat.send("team", "ada", undefined),
      () => chat.send("team", "ada", "hi", { id: wrong }),
      () => chat.send("team", "ada", "hi", { seen: wrong }),
      () => chat.send("team", "ada", "hi", { silent: true } as never),
      () => chat.markRead("team", "ada", -1),
      () => chat.conversations("ada", { after: wrong }),
      () => chat.addParticipant("team", "ada", { allow: [wrong] }),
      () => chat.addParticipant("team", "ada", { history: wrong }),
      () => chat.send("team", "ada", "hi", { quiet: wrong }),
      () => chat.eraseUser("ada", { rooms: wrong }),
      () => chat.eraseUser("ada", true as never),
      () => chat.history("team", 10 as never),
    ])
      await assert.rejects(call, { name: /^(Type|Range)Error$/ }, `${call}`);
  });
});
