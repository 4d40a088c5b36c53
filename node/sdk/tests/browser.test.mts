/** Tests `wiber/browser` and `wiber/react` in Node. `end2end/tests/chat.spec.ts` uses them in a browser. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, describe, test } from "node:test";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { Message } from "wiber";
import { type Chat, connect, conversation, hasRead, type ListSnapshot, otherOf } from "wiber/browser";
import { useConnection, useList, useThread } from "wiber/react";
import { becomes, type Device, FakeStorage, range, Site, texts } from "./devices.mjs";
import { Program, until } from "./support.mjs";

const stateOf = (device: Device) => device.chat.connection.getSnapshot().state;

const Page = ({ chat }: { chat: Chat }) =>
  `${useConnection(chat).state} ${useList(chat).loaded} ${useThread(chat, "team").messages.length}`;

test("rendering on a server asks for no token, and opens no socket", () => {
  const chat = connect({
    url: "ws://127.0.0.1:1/connection/websocket",
    getToken: () => assert.fail("a token was fetched"),
  });
  assert.equal(renderToString(createElement(Page, { chat })), "connecting false 0");
});

test("the library imports only ES modules of its own, and centrifuge", () => {
  const files = new Set([import.meta.resolve("wiber/browser")]);
  for (const file of files) {
    for (const [, name = ""] of readFileSync(new URL(file), "utf8").matchAll(/ from "(.*)";$/gm)) {
      if (name !== "centrifuge") files.add(new URL(name, file).href);
      assert.match(name, /^centrifuge$|^\.\/.*\.mjs$/);
    }
  }
  assert(files.size > 10);
});

test("a conversation's name tells the other person", () => {
  assert.equal(otherOf(conversation("é :*%", "ada"), "ada"), "é :*%");
  assert.deepEqual(
    ["team", "dm:bob:max", "dm:%FF:ada"].map((name) => otherOf(name, "ada")),
    [undefined, undefined, "\uFFFD"],
  );
});

describe("the library for pages", () => {
  const site = new Site({ limits: "messages=1000", lowestPort: 6_000 });
  before(() => site.start());
  afterEach(() => site.closeDevices());
  after(() => site.end());

  test("changes show at once, and a refused one is taken back with its reason", async () => {
    const { channel, ada, bob } = await site.newRoom(1);
    const device = site.device(ada);
    const thread = await device.open(channel);
    const sending = thread.send("hi");
    assert.deepEqual(
      thread.getSnapshot().unsent.map(({ data }) => data),
      ["hi"],
    );
    await sending;
    await becomes(() => [texts(thread), thread.getSnapshot().unsent], [[1, "hi"], []]);

    const editing = thread.edit(1, "not mine");
    void thread.react(2, "👍");
    void device.chat.set(channel, { muted: true });
    assert.deepEqual(texts(thread), ["not mine", "hi"]);
    assert.deepEqual(thread.getSnapshot().messages[1]?.reactions, [{ key: "👍", count: 1, mine: true }]);
    assert.equal(thread.getSnapshot().row?.muted, true);
    await assert.rejects(editing, { name: "ChatError", code: "denied" });
    assert.deepEqual([texts(thread), thread.getSnapshot().error?.code], [[1, "hi"], "denied"]);

    await thread.report(1, "spam");
    assert.equal(thread.getSnapshot().error, undefined);
    await device.chat.block(bob);
    assert.deepEqual(await device.chat.blocks(), [bob]);
    assert.deepEqual(
      (await device.chat.participants(channel)).map(({ user }) => user),
      [ada, bob],
    );
    void thread.remove(2);
    assert.equal(thread.getSnapshot().row?.last?.text, null);
    assert.throws(() => thread.send({ file: new Blob([]) }), /not a Blob/);
    assert.deepEqual(texts(thread), [1]);
  });

  test("a message that is too large holds up neither the socket nor later messages, also after a reload", async () => {
    const { channel, ada } = await site.newRoom();
    const storage = new FakeStorage();
    const offline = site.device(ada, { storage, user: ada }, false);
    for (const data of ["x".repeat(300_000), "x".repeat(1_000_000), "small"])
      void offline.chat.open(channel).send(data);
    offline.chat.close();
    const device = site.device(ada, { storage });
    const thread = await device.open(channel);
    await becomes(() => texts(thread), ["small"]);
    await assert.rejects(thread.edit(1, "é".repeat(40_000)), { code: "limit", message: /65536 bytes/ });
    await assert.rejects(thread.send("é".repeat(40_000)), { code: "limit" });
    const { unsent } = thread.getSnapshot();
    assert.deepEqual([unsent.map(({ error }) => error?.code), storage.length], [["limit", "limit", "limit"], 3]);
    assert(device.sent.every((frame) => frame.length < 10_000));
    for (const { id } of unsent) thread.discard(id);
    assert.equal(storage.length, 0);
  });

  test("only markRead sends a receipt", async () => {
    const { channel, ada, bob } = await site.newRoom(1);
    const [device, other] = [site.device(ada), await site.device(bob).open(channel)];
    const thread = await device.open(channel);
    for (const text of ["a", "b", "c"]) await other.send(text);
    await becomes(() => thread.getSnapshot().messages.length, 4);
    await thread.react(1, "👍");
    await thread.send("signal", { quiet: true });
    await thread.send("unrelated");
    const row = await site.backend.conversation(channel, ada);
    assert.deepEqual([row?.read, row?.unread], [1, 3]);
    await becomes(() => [device.chat.list.getSnapshot().unread, thread.getSnapshot().messages.length], [3, 5]);
    thread.markRead();
    assert.equal(device.chat.list.getSnapshot().unread, 0);
    await becomes(() => other.getSnapshot().participants[0], { user: ada, read: 7 });
  });

  test("others see who is there and who types, and get quiet messages on request", async () => {
    const { channel, ada, bob } = await site.newRoom();
    const watching = await site.device(ada).open(channel, { quiet: true });
    const writing = await site.device(bob).open(channel);
    await becomes(() => [watching.getSnapshot().present, writing.getSnapshot().present], [[bob], [ada]]);
    await until(() => writing.type() ?? watching.getSnapshot().typing[0] === bob);
    await writing.send("draft", { quiet: true });
    await writing.send("done");
    await becomes(() => texts(watching), ["done"]);
    assert.deepEqual(watching.getSnapshot().typing, []);
    const later = await site.device(ada).open(channel, { quiet: true });
    for (const thread of [watching, later])
      await becomes(() => thread.getSnapshot().quiet.map(({ data }) => data), ["draft"]);
    writing.close();
    await becomes(() => watching.getSnapshot().present, []);
  });

  test("a failed request for a token is repeated, and another user's token is never used", async () => {
    const { channel, ada, bob } = await site.newRoom();
    const answers = [() => Promise.reject(new Error("no backend")), () => "<h1>502</h1>", () => "", () => undefined];
    let signedIn = ada;
    const storage = new FakeStorage();
    const device = site.device(ada, { storage, getToken: () => (answers.shift() ?? (() => site.token(signedIn)))() });
    const thread = device.chat.open(channel);
    await thread.send("written before the first token");

    device.cut();
    await until(() => stateOf(device) === "connecting");
    void thread.send("by ada");
    signedIn = bob;
    await site.backend.removeUser(ada);
    device.mend();
    await becomes(() => stateOf(device), "disconnected");
    device.chat.reconnect();
    await becomes(() => device.chat.connection.getSnapshot().error?.message, "another user has signed in");
    const bobs = await site.device(bob, { storage }).open(channel);
    await bobs.send("by bob");
    assert.deepEqual([storage.length, bobs.getSnapshot().unsent.filter(({ data }) => data === "by ada")], [1, []]);

    signedIn = ada;
    device.chat.reconnect();
    await becomes(() => bobs.getSnapshot().messages.map(({ user }) => user), [ada, bob, ada]);
  });

  test("what tabs have left is stored once and in order, although its answers were lost", async () => {
    const { channel, ada } = await site.newRoom();
    const storage = new FakeStorage();
    const tabs = [site.device(ada, { storage }), site.device(ada, { storage })];
    const threads = await Promise.all(tabs.map((tab) => tab.open(channel)));
    for (const tab of tabs) tab.isDeaf = true;
    for (const number of range(1, 6)) void threads[number % 2]?.send(number);
    await until(async () => (await site.backend.messages(channel)).messages.length === 1);
    site.closeDevices();
    const later = await Promise.all(range(1, 3).map(() => site.device(ada, { storage }).open(channel)));
    for (const thread of later) await becomes(() => [texts(thread), thread.getSnapshot().unsent], [range(1, 6), []]);
    assert.equal(storage.length, 0);
  });

  test("what is written while nobody is signed in goes to no later user", async () => {
    const { channel, bob } = await site.newRoom();
    let token: string | null = null;
    const { chat } = site.device(bob, { getToken: () => token });
    const thread = chat.open(channel);
    for (const text of ["before the answer", "after it"])
      await assert.rejects(thread.send(text), { code: "signed_out" });
    token = site.token(bob);
    chat.reconnect();
    await thread.send("by bob");
    await becomes(() => texts(thread), ["by bob"]);
  });

  test("the changes of a chat keep their order, and a hidden chat still has its row", async () => {
    const { channel, ada } = await site.newRoom();
    await site.backend.setRoomData(channel, "Title");
    const device = site.device(ada);
    const thread = await device.open(channel);
    await Promise.all([
      thread.send("a"),
      thread.send("b"),
      thread.send("c"),
      device.chat.set(channel, { hidden: true }),
    ]);
    await Promise.all([thread.edit(1, "x"), thread.edit(1, "y"), thread.remove(1)]);
    const fresh = site.device(ada);
    const hidden = await fresh.open(channel, { around: -1 });
    await becomes(() => [hidden.getSnapshot().row?.data, texts(hidden)], ["Title", ["b", "c"]]);
    assert.deepEqual(fresh.chat.list.getSnapshot().rows, []);
    await Promise.all([thread.send("so"), thread.send("bye"), device.chat.leave(channel)]);
  });

  test("on a slow link, a page gets smaller, and the record of a message confirms it", async () => {
    const { channel, ada } = await site.newRoom(60);
    const device = site.device(ada, { timeout: 1_000 });
    device.isLate = (frame) => frame.length > 3_000 || frame.includes('"duplicate"');
    const thread = await device.open(channel);
    assert(texts(thread).length < 50 && thread.getSnapshot().hasOlder);
    await Promise.all([thread.send("large"), thread.send("small")]);
    assert.deepEqual(texts(thread).slice(-3), [60, "large", "small"]);
  });

  test("a storage that is full or damaged stops no change, and the page learns of it", async (t) => {
    const warn = t.mock.method(console, "warn", () => undefined);
    const { channel, ada } = await site.newRoom();
    const storage = new FakeStorage();
    storage.setItem(`wiber:unsent:"${ada}":1`, "{");
    const { setItem } = storage;
    storage.setItem = () => assert.fail("the storage is full");
    const thread = await site.device(ada, { storage }).open(channel);
    const changes = [thread.send("hi"), thread.react(1, "👍")];
    const { unsent, pending } = thread.getSnapshot();
    for (const { unsaved } of [...unsent, ...pending]) assert.match(unsaved?.message ?? "", /the storage is full/);
    assert.equal(unsent.length + pending.length, 2);
    storage.setItem = setItem;
    changes.push(thread.react(1, "+"));
    assert.equal(storage.length, 4);
    await Promise.all(changes);
    await becomes(() => texts(thread), ["hi"]);
    assert(warn.mock.callCount() > 0);
  });

  test("a message that was written before its chat was emptied is sent, unless a copy may have been deleted", async () => {
    const { ada, bob } = await site.newRoom();
    const channel = conversation(ada, bob);
    const [careful, unlucky] = [site.device(ada), site.device(ada)];
    const [unsent, stored] = [await careful.open(channel), await unlucky.open(channel)];
    careful.cut();
    await until(() => stateOf(careful) === "connecting");
    unlucky.isDeaf = true;
    const sendings = [unsent.send("never left"), stored.send("stored once")] as const;
    await until(async () => (await site.backend.messages(channel)).messages.length === 1);
    await site.wiber("topics", "delete", channel, "--yes");
    for (const device of [careful, unlucky]) device.mend();
    await sendings[0];
    await assert.rejects(sendings[1], { code: "uncertain" });
    await becomes(() => texts(stored), ["never left"]);
    await stored.retry(stored.getSnapshot().unsent[0]?.id ?? "");
    await becomes(() => texts(unsent), ["never left", "stored once"]);
  });

  test("a thread opens around a message, pages both ways, and keeps at most 1,000 messages", async () => {
    const { channel, ada, bob } = await site.newRoom(1_200);
    const device = site.device(ada);
    const thread = await device.open(channel, { around: 100 });
    assert(texts(thread).includes(100) && texts(thread).length === 50);
    while (thread.getSnapshot().hasOlder) await thread.older();
    assert.deepEqual(texts(thread).slice(0, 120), range(1, 120));
    while (thread.getSnapshot().hasNewer) await thread.newer();
    assert.deepEqual([texts(thread), thread.getSnapshot().hasOlder], [range(201, 1_200), true]);
    for (const number of range(1_201, 1_210)) await site.backend.send(channel, bob, number);
    await becomes(() => texts(thread), range(211, 1_210));

    await thread.older();
    await site.backend.send(channel, bob, 1_211);
    const newest = await device.open(channel);
    await becomes(() => texts(newest).at(-1), 1_211);
    assert.deepEqual([texts(thread), thread.getSnapshot().hasNewer], [range(161, 1_160), true]);
    device.cut();
    await site.backend.edit(channel, 161, "edited");
    device.mend();
    await becomes(() => texts(thread), ["edited", ...range(162, 1_160)]);
    for (const jumping of [thread, device.chat.open(channel)]) {
      await jumping.jumpTo(5);
      assert(texts(jumping).includes(5));
    }
    await thread.send("back at the end");
    await becomes(() => [texts(thread).at(-1), thread.getSnapshot().hasNewer], ["back at the end", false]);
  });

  test("a message that pushes an older one out of its chat does so on the device, too", async () => {
    const { channel: room, ada, bob } = await site.newRoom();
    for (const channel of [room, conversation(ada, bob)]) {
      await site.backend.send(channel, bob, 1);
      await site.wiber("topics", "set", channel, "--max-records=2");
      const thread = await site.device(ada).open(channel);
      for (const number of range(2, 4)) await site.backend.send(channel, bob, number);
      await becomes(() => texts(thread), [3, 4]);
    }
  });

  test("large messages bound a thread by their size", async () => {
    const { channel, ada, bob } = await site.newRoom();
    const thread = await site.device(ada).open(channel);
    for (const _ of range(1, 20)) await site.backend.send(channel, bob, "x".repeat(1_000_000));
    await becomes(() => thread.getSnapshot().messages.map(({ offset }) => offset), range(13, 20));
    await site.wiber("topics", "set", channel, "--max-records=7");
    await becomes(() => thread.getSnapshot().messages.length, 7);
  });

  test("a participant with few rights still gets what they may see, and a bad name only closes its thread", async () => {
    const { channel, ada, bob } = await site.newRoom(1);
    await site.backend.addParticipant(channel, ada, { allow: ["sub"] });
    const device = site.device(ada);
    const thread = await device.open(channel);
    await site.backend.send(channel, bob, "live");
    await becomes(() => [texts(thread), thread.getSnapshot().canSend], [["live"], false]);
    for (const name of ["", `#${ada}`, "\ud800", "x".repeat(1_000_000), "a b", "dm:bob:max", "room.>"])
      assert((await device.open(name)).getSnapshot().denied, name.slice(0, 20));
    await site.backend.addParticipant(channel, ada, { allow: ["sub", "pub", "hst"], history: "all" });
    await becomes(
      () => [texts(thread), thread.getSnapshot().canSend, stateOf(device)],
      [[1, "live"], true, "connected"],
    );
  });

  test("a page works without the globals that React Native lacks", async (t) => {
    const { ada } = await site.newRoom();
    const script = `
      import { WebSocket } from "ws";
      Object.assign(globalThis, { window: globalThis, WebSocket });
      for (const name of ["crypto", "TextDecoder", "localStorage", "BroadcastChannel", "structuredClone", "navigator"])
        delete globalThis[name];
      const { connect, conversation, otherOf } = await import("wiber/browser");
      const chat = connect({ url: process.env.URL, token: process.env.TOKEN });
      const channel = conversation("é 100%", "${ada}");
      await chat.open(channel).send("hi");
      console.log(otherOf(channel, "${ada}"), "is", chat.connection.getSnapshot().user);
      chat.signOut();`;
    const env = { URL: site.url, TOKEN: site.token("é 100%") };
    const program = new Program(t, ["node", "--input-type=module", "--eval", script], { env });
    assert.deepEqual([await program.ended(), program.output], [0, "é 100% is é 100%\n"]);
  });

  test("the list has the cluster's order, also after joins, deletions, imports and simultaneous messages", async () => {
    const { channel, ada, bob } = await site.newRoom(1);
    const { backend } = site;
    const rooms = range(1, 4).map((number) => `${channel}.${number}`);
    const direct = range(1, 4).map((number) => conversation(ada, `other${number}`));
    const [room = "", first = "", second = ""] = [rooms[0], ...direct];
    const { chat } = site.device(ada);
    const imported = conversation(ada, "imported");
    const steps = [
      () => Promise.all(rooms.map((each) => backend.addParticipant(each, ada))),
      () => backend.send(first, "other1", "above the empty rooms"),
      () => backend.send(second, "other2", "deleted"),
      () => backend.deleteMessage(second, 1),
      () => backend.send(channel, bob, "quiet", { quiet: true }),
      () => backend.addParticipant(room, ada, { allow: ["sub"] }),
      () => chat.set(first, { hidden: true }),
      () => chat.set(first, { hidden: false }),
      () => site.client.batch([...direct, ...rooms].map((each) => new Message(each, "together"))),
      () =>
        backend.importChats([
          { type: "conversation", channel: imported },
          { type: "message", channel: imported, time: 1e12, data: "old" },
        ]),
    ];
    for (const step of steps) {
      await step();
      const listed = (await backend.conversations(ada)).items.filter((row) => !row.hidden);
      const expected = listed.map((row) => [row.topic, row.last?.offset]);
      const look = ({ rows }: ListSnapshot) => rows.map((row) => [row.channel, row.last?.offset]);
      await becomes(() => look(chat.list.getSnapshot()), expected);
      const fresh = site.device(ada).chat;
      await becomes(() => look(fresh.list.getSnapshot()), expected);
      fresh.close();
    }
  });

  test("a newcomer has not read what came before, and a blocked person loses the other's presence", async () => {
    const { channel, ada, bob } = await site.newRoom(2);
    const device = site.device(ada);
    const thread = await device.open(channel);
    await site.backend.addParticipant(channel, "new");
    const newcomer = () => thread.getSnapshot().participants.find(({ user }) => user === "new");
    await becomes(newcomer, { user: "new", read: 0, joined_after: 2 });
    assert.deepEqual((await device.chat.participants(channel)).at(-1), newcomer());
    await thread.send("welcome");
    await site.backend.markRead(channel, "new");
    await becomes(() => [2, 3, 4].map((offset) => hasRead(newcomer() ?? assert.fail(), offset)), [false, true, false]);

    await device.open(conversation(ada, bob));
    const bobs = await site.device(bob).open(conversation(ada, bob));
    await becomes(() => bobs.getSnapshot().present, [ada]);
    await device.chat.block(bob);
    await becomes(() => bobs.getSnapshot().present, []);
    await device.chat.unblock(bob);
    await becomes(() => bobs.getSnapshot().present, [ada]);
  });

  test("a long list loads in parts, and its badge counts all of it", async () => {
    for (const part of range(0, 35)) {
      const lines = range(part * 30, part * 30 + 29).flatMap((number) => {
        const channel = conversation("many", `n${number}`);
        const unread = number === 0 ? [{ type: "participant", channel, user: "many", read: 0 }] : [];
        return [
          { type: "conversation", channel },
          ...unread,
          { type: "message", channel, time: 1e12 + number, data: "hi" },
        ];
      });
      await site.backend.importChats(lines);
    }
    const { list } = site.device("many").chat;
    const summary = () => [list.getSnapshot().rows.length, list.getSnapshot().hasMore, list.getSnapshot().unread];
    await until(() => list.getSnapshot().loaded);
    assert.deepEqual(summary(), [1_000, true, 1]);
    await site.backend.send(conversation("many", "n0"), "n0", "again");
    await becomes(summary, [1_001, true, 2]);
    await list.more();
    assert.deepEqual(summary(), [1_080, false, 2]);
    assert.equal(list.getSnapshot().rows[0]?.with, "n0");
  });
});
