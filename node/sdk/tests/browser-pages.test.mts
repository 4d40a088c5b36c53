/** Tests what `wiber/browser` saves, and which messages its threads load. */

import assert from "node:assert/strict";
import { after, afterEach, before, describe, test } from "node:test";
import { conversation, type Thread } from "wiber/browser";
import { becomes, type Device, FakeStorage, range, Site, texts } from "./devices.mjs";
import { until } from "./support.mjs";

const stateOf = (device: Device) => device.chat.connection.getSnapshot().state;
const endsOf = (thread: Thread) => [texts(thread)[0], texts(thread).at(-1), thread.getSnapshot().hasNewer];

describe("the library for pages", () => {
  const site = new Site({ limits: "messages=1000,reads=1000", lowestPort: 6_600 });
  before(() => site.start());
  afterEach(() => site.closeDevices());
  after(() => site.end());

  async function whileOffline(device: Device, work: () => Promise<unknown>) {
    device.cut();
    await until(() => stateOf(device) === "connecting");
    await work();
    device.mend();
  }

  test("a later tab shows what is pending, and keeps a refused edit with its text", async () => {
    const { channel, ada, bob } = await site.newRoom(1);
    await site.backend.send(channel, ada, "mine");
    const storage = new FakeStorage();
    const first = site.device(ada, { storage, user: ada }, false).chat;
    void first.open(channel).edit(1, "not mine");
    void first.open(channel).edit(2, "edited");
    void first.block(bob);
    first.close();

    const second = site.device(ada, { storage, user: ada }, false);
    const pending = (device: Device) =>
      device.chat.list.getSnapshot().pending.map(({ id: _id, time: _time, error, ...rest }) => [rest, error?.code]);
    const refused = { type: "edit", channel, offset: 1, data: "not mine" };
    assert.deepEqual(pending(second), [
      [refused, undefined],
      [{ type: "edit", channel, offset: 2, data: "edited" }, undefined],
      [{ type: "block", channel: conversation(ada, bob), user: bob }, undefined],
    ]);
    second.mend();
    await becomes(() => pending(second), [[refused, "denied"]]);
    second.chat.close();

    const third = site.device(ada, { storage });
    const thread = await third.open(channel);
    assert.deepEqual([texts(thread), pending(third)], [[1, "edited"], [[refused, "denied"]]]);
    await assert.rejects(thread.edit(1, "another try"));
    assert.deepEqual(pending(third), [[{ ...refused, data: "another try" }, "denied"]]);
    thread.discard(thread.getSnapshot().pending[0]?.id ?? "");
    assert.equal(storage.length, 0);
  });

  test("a tab does not repeat a block that another one is sending, so it cannot undo the unblock", async () => {
    const { ada, bob } = await site.newRoom();
    const storage = new FakeStorage();
    const offline = site.device(ada, { storage, user: ada }, false).chat;
    void offline.block(bob);
    void offline.unblock(bob);
    offline.close();
    const tabs = range(1, 3).map(() => site.device(ada, { storage }));
    await until(() => tabs.every((tab) => stateOf(tab) === "connected" && !tab.chat.list.getSnapshot().pending[0]));
    const counts = ["block", "unblock"].map((method) => tabs.flatMap((tab) => tab.calls(method)).length);
    assert.deepEqual([counts, (await site.backend.blocks(ada)).items], [[1, 1], []]);
  });

  test("saved changes go to no other address, and those of 0.6.0 wait for the user", async () => {
    const { channel, ada } = await site.newRoom();
    const storage = new FakeStorage();
    const elsewhere = site.device(ada, { storage, user: ada, url: `${site.url}?other` }, false).chat;
    void elsewhere.open(channel).send("for another workspace");
    elsewhere.close();
    const old = (id: string) => JSON.stringify({ time: 1, args: { channel, id, data: id, seen: 0 }, tries: 1 });
    for (const id of ["unsent", "stored"]) storage.setItem(`wiber:unsent:"${ada}":${id}`, old(id));
    await site.backend.send(channel, ada, "stored", { id: "stored" });

    const { chat } = site.device(ada, { storage });
    const thread = chat.open(channel);
    await thread.send("new");
    const unsent = () => chat.list.getSnapshot().unsent.map(({ data, error }) => [data, error?.code]);
    await becomes(() => [texts(thread), unsent()], [["stored", "new"], [["unsent", "uncertain"]]]);
    await thread.retry("unsent");
    await becomes(() => texts(thread), ["stored", "new", "unsent"]);
    assert.match([...storage.items.values()].join("|"), /^[^|]*for another workspace[^|]*$/);
  });

  test("signing out ends all tabs of one user on one device, and clears only what that user has saved", async () => {
    const { channel, ada, bob } = await site.newRoom(1);
    const storage = new FakeStorage();
    void site.device(bob, { storage, user: bob }, false).chat.open(channel).send("by bob");
    const ofBob = new Map(storage.items);
    storage.setItem(`wiber:unsent:"${ada}":1`, "{");
    const phone = site.device(ada, { storage: new FakeStorage() });
    const tabs = [site.device(ada, { storage }), site.device(ada, { storage })];
    const threads = await Promise.all([phone, ...tabs].map((tab) => tab.open(channel)));
    for (const tab of tabs) tab.cut();
    void threads[2]?.send("by ada");

    tabs[0]?.chat.signOut();
    const sending = threads[2]?.send("before the other tab has heard of it") ?? assert.fail();
    await assert.rejects(sending, { code: "signed_out" });
    assert.deepEqual(storage.items, ofBob);
    for (const [at, { chat }] of tabs.entries()) {
      const { state, user, error } = chat.connection.getSnapshot();
      assert.deepEqual([state, user, error?.code], ["disconnected", undefined, "signed_out"]);
      for (const store of [chat.list, threads[at + 1]])
        assert.deepEqual(store?.getSnapshot(), store?.getServerSnapshot());
    }
    assert.equal(stateOf(phone), "connected");

    const nameless = site.device(ada, { storage, getToken: () => Promise.reject(new Error("offline")) }).chat;
    const written = nameless.open(channel).send("for no later user");
    storage.setItem(`wiber:unsent:"${ada}":2`, "{");
    const token = Promise.withResolvers<string>();
    const asked = Promise.withResolvers<void>();
    const early = site.device(ada, { storage, getToken: () => asked.resolve() ?? token.promise });
    await asked.promise;
    early.chat.signOut();
    token.resolve(site.token(ada));
    await becomes(() => storage.items, ofBob);
    await assert.rejects(written, { code: "signed_out" });
  });

  test("calls of older and newer share one load, which the snapshot shows", async () => {
    const { channel, ada } = await site.newRoom(400);
    const device = site.device(ada);
    const thread = device.chat.open(channel, { around: 200 });
    assert.equal(thread.getSnapshot().loading, "page");
    await until(() => thread.getSnapshot().loaded);
    const loads = range(1, 30).flatMap(() => [thread.older(), thread.newer()]);
    assert.equal(thread.getSnapshot().loading, "older");
    await Promise.all(loads);
    assert.deepEqual([endsOf(thread), thread.getSnapshot().loading], [[125, 274, true], undefined]);
    await Promise.all([thread.newest(), thread.older()]);
    assert.deepEqual([endsOf(thread), device.calls("messages").length], [[351, 400, false], 4]);
  });

  test("a thread stays live after a call of older that loads nothing, and once its reader is back at the end", async () => {
    const { channel, ada, bob } = await site.newRoom(60);
    const device = site.device(ada);
    const early = device.chat.open(channel);
    void early.older();
    const [atStart, returned, looking] = await Promise.all([
      device.open(channel, { around: 1 }),
      device.open(channel),
      device.open(channel),
    ]);
    await Promise.all([atStart.newer(), returned.older(), looking.older()]);
    await atStart.older();
    returned.markRead();
    await site.publish(channel, bob, 61, 1_100);
    for (const thread of [early, atStart, returned]) await becomes(() => endsOf(thread), [101, 1_100, false]);
    assert.deepEqual(endsOf(looking), [1, 1_000, true]);
  });

  test("after a reconnect a reader has their place, and a long absence is not recovered only to be dropped", async () => {
    const { channel, ada, bob } = await site.newRoom(200);
    const device = site.device(ada);
    const [atEnd, looking] = await Promise.all([device.open(channel), device.open(channel)]);
    await looking.older();
    await whileOffline(device, () =>
      Promise.all([site.publish(channel, bob, 201, 220), site.backend.edit(channel, 151, 0)]),
    );
    await becomes(
      () => [endsOf(atEnd), endsOf(looking)],
      [
        [0, 220, false],
        [101, 220, false],
      ],
    );

    await whileOffline(device, () => site.publish(channel, bob, 221, 5_220));
    await becomes(
      () => [endsOf(atEnd), endsOf(looking)],
      [
        [5_171, 5_220, false],
        [101, 220, true],
      ],
    );
    const records = device.received.filter((event) => event.includes('"pub":{') && !event.includes('"channel":"#'));
    assert(records.length < 2_000, `${records.length} records`);
  });

  test("a thread opens at the first unread message", async () => {
    const { channel, ada, bob } = await site.newRoom(100);
    const device = site.device(ada);
    const read = await device.open(channel, { around: "unread" });
    assert.deepEqual([endsOf(read), read.getSnapshot().firstUnread], [[51, 100, false], undefined]);
    read.close();
    let thread = read;
    await whileOffline(device, async () => {
      await site.publish(channel, bob, 101, 200);
      thread = device.chat.open(channel, { around: "unread" });
    });
    await becomes(() => [endsOf(thread), thread.getSnapshot().firstUnread], [[76, 125, true], 101]);
  });

  test("a thread asks neither for the people of a large room, nor twice for the same messages", async () => {
    const { channel, ada, bob } = await site.newRoom(60);
    await Promise.all(range(1, 99).map((number) => site.backend.addParticipant(channel, `${number}`)));
    await site.backend.send(channel, bob, "draft", { quiet: true });
    const device = site.device(ada);
    const thread = await device.open(channel, { quiet: true });
    await becomes(() => [thread.getSnapshot().row?.participants, thread.getSnapshot().quiet.length], [101, 1]);
    assert.deepEqual(
      [device.calls("participants"), device.calls("history")],
      [[], [{ channel, before: 62, limit: 1 }]],
    );
    await site.backend.removeParticipant(channel, "1");
    await becomes(() => thread.getSnapshot().participants.length, 100);
  });
});
