/**
 * Devices act at random through closed tabs, sign-outs, lost connections, kills, kicks, expiry and restores. Each must end
 * equal to a new one, and what they have shown as done must be done.
 * `WIBER_DEVICE_SEEDS=2..20` tries other seeds.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { NotPermitted, Refused } from "wiber";
import { conversation, type Row, type Thread } from "wiber/browser";
import { type Device, eventually, FakeStorage, Site } from "./devices.mjs";
import { Dice } from "./dice.mjs";
import { Promises } from "./promises.mjs";
import { until } from "./support.mjs";

const PEOPLE = ["ada", "bob", "cy d"];
const ROOMS = ["team", "brief"];
const STEPS = 150;

const channelsOf = (user: string) => [
  ...ROOMS,
  ...PEOPLE.filter((other) => other !== user).map((other) => conversation(user, other)),
];

class Tab {
  device!: Device;
  threads!: Thread[];

  constructor(
    readonly site: Site,
    readonly user: string,
    readonly storage: FakeStorage,
  ) {
    this.load();
  }

  load(): void {
    this.device?.chat.close();
    this.device = this.site.device(this.user, { storage: this.storage, user: this.user });
    this.threads = channelsOf(this.user).map((channel) => this.device.chat.open(channel, { quiet: true }));
  }

  /** Returns all that the user can see. */
  async view() {
    const threads = [];
    for (const thread of this.threads) {
      await thread.newest();
      while (thread.getSnapshot().hasOlder) await thread.older();
      const { messages, quiet, loaded, denied, canSend, blocked, participants, row } = thread.getSnapshot();
      assert(loaded);
      const people = row?.room ? participants : [];
      threads.push({ channel: thread.channel, messages, quiet, denied, canSend, blocked, people });
    }
    const { rows, unread, loaded, unsent, pending } = this.device.chat.list.getSnapshot();
    assert(loaded);
    assert.deepEqual(
      [...unsent, ...pending].filter(({ error }) => !error),
      [],
    );
    return { threads, unread, rows: rows.map((row) => this.#withoutUntold(row)) };
  }

  /** A blocked person gets no news of the block, and a participant without `prs` none of those who join or leave. */
  #withoutUntold(row: Row): Row {
    if (row.with === "ada" && this.user === "bob") return { ...row, read_by_other: 0 };
    return row.allow?.includes("prs") === false ? { ...row, participants: 0 } : row;
  }
}

class Run {
  readonly tabs: Tab[];
  #count = 0;

  constructor(
    readonly site: Site,
    readonly dice: Dice,
  ) {
    this.tabs = PEOPLE.flatMap((user) => {
      const storage = new FakeStorage();
      return [new Tab(site, user, storage), new Tab(site, user, storage)];
    });
  }

  async act(): Promise<void> {
    const { dice } = this;
    const tab = dice.pick(this.tabs);
    const { device, user } = tab;
    const at = dice.below(tab.threads.length);
    const thread = tab.threads[at] as Thread;
    const { channel } = thread;
    const { messages, unsent } = thread.getSnapshot();
    const any = dice.pick(messages)?.offset ?? 1;
    const own = dice.pick(messages.filter((message) => message.user === user))?.offset ?? 1;
    const text = `text ${this.#count++}`;
    const reopen = () => {
      thread.close();
      tab.threads[at] = device.chat.open(channel, { quiet: true, around: dice.pick([undefined, any, "unread"]) });
    };
    const tabsOfUser = this.tabs.filter((each) => each.user === user);
    const closeAll = () => {
      for (const each of tabsOfUser) each.device.chat.close();
      for (const each of tabsOfUser) each.load();
    };
    const signOut = async () => {
      device.chat.signOut();
      await until(() => tabsOfUser.every((each) => each.device.chat.connection.getSnapshot().user === undefined));
      assert.equal(tab.storage.length, 0);
      closeAll();
    };
    await dice.run([
      [40, () => void thread.send(text)],
      [4, () => void thread.send({ text }, { quiet: true })],
      [8, () => void thread.edit(own, dice.pick([text, { text }]))],
      [16, () => void thread.react(any, dice.pick(["👍", "！", "+"]), dice.below(3) > 0)],
      [5, () => void thread.remove(own)],
      [2, () => void thread.report(any, text)],
      [8, () => thread.markRead(any)],
      [
        4,
        () =>
          void device.chat.set(channel, dice.pick([{ muted: true }, { muted: false, own: text }, { hidden: true }])),
      ],
      [2, () => user === "ada" && void dice.pick([device.chat.block, device.chat.unblock, device.chat.unblock])("bob")],
      [1, () => void device.chat.leave(dice.pick(ROOMS))],
      [3, () => void dice.pick([thread.older, thread.newer])()],
      [2, () => void dice.pick([thread.retry, thread.discard])(dice.pick(unsent)?.id ?? "")],
      [3, reopen],
      [2, () => tab.load()],
      [1, closeAll],
      [1, signOut],
      [4, () => device.cut()],
      [2, () => Object.assign(device, { isDeaf: true })],
      [14, () => device.mend()],
      [16, () => this.#manage(channel, user, text)],
    ]);
    await sleep(dice.below(25));
  }

  async #manage(channel: string, user: string, text: string): Promise<void> {
    const { site, dice } = this;
    const room = dice.pick(ROOMS);
    const allow = dice.pick([undefined, undefined, undefined, ["sub", "hst", "prs"], ["sub", "pub", "hst"]] as const);
    const history = dice.pick(["all", "since_joining"] as const);
    try {
      await dice.run([
        [10, () => site.backend.addParticipant(room, user, { allow, history })],
        [3, () => site.backend.removeParticipant(room, user)],
        [2, () => site.backend.setRoomData(room, { title: text })],
        [
          5,
          () => site.client.publish(channel, text, { headers: { sender: "system" }, ttlMs: 300 + dice.below(1_000) }),
        ],
        [1, () => site.backend.eraseUser(user, { rooms: true })],
      ]);
    } catch (error) {
      if (!(error instanceof NotPermitted || error instanceof Refused)) throw error;
    }
  }

  async play(steps: number): Promise<void> {
    for (let step = 0; step < steps; step++) await this.act();
  }

  /** Returns the number of messages that were compared. */
  async check(when: string): Promise<number> {
    for (const { device } of this.tabs) device.mend();
    let compared = 0;
    for (const user of PEOPLE) {
      await eventually(async () => {
        const fresh = new Tab(this.site, user, new FakeStorage());
        try {
          await eventually(() => fresh.view());
          // The details of a thread come just after its messages.
          await sleep(100);
          const expected = await fresh.view();
          for (const tab of this.tabs.filter((each) => each.user === user))
            assert.deepEqual(await tab.view(), expected);
          const ids = expected.threads.flatMap(({ messages }) => messages.map((message) => message.id));
          assert.equal(new Set(ids).size, ids.length, "a message is stored twice");
          compared += ids.length;
        } finally {
          fresh.device.chat.close();
        }
      }).catch((cause) => assert.fail(`${when}, a device of ${user} differs from a new one: ${cause.message}`));
    }
    return compared;
  }
}

const [first = 1, last = first] = (process.env.WIBER_DEVICE_SEEDS ?? "1").split("..").map(Number);

for (let seed = first; seed <= last; seed++) {
  test(`what tabs have shown as done is done, with the seed ${seed}`, async (t) => {
    const site = new Site({ limits: "reads=1000,messages=1000", lowestPort: 6_300 });
    t.after(() => site.end());
    await site.start();
    const promises = await Promises.begin(site, new Dice(seed));
    for (const node of ["n1", "n2", "n3"]) {
      await Promise.all([promises.play(STEPS), site.restart(node)]);
      await promises.check();
    }
    assert.equal(promises.checkedKinds.size, 9, `only ${[...promises.checkedKinds]} were checked`);
  });

  test(`devices end equal to a new one, with the seed ${seed}`, async (t) => {
    const site = new Site({ limits: "reads=1000,conversations=1000", lowestPort: 6_300 });
    t.after(() => site.end());
    await site.start();
    for (const room of ROOMS) for (const user of PEOPLE) await site.backend.addParticipant(room, user);
    for (let count = 0; count < 70; count++) await site.backend.send("team", "ada", `early ${count}`);
    await site.wiber("topics", "set", "brief", "--max-age=2s");
    const run = new Run(site, new Dice(seed));

    await run.play(STEPS);
    await site.wiber("backup", "backup.wiber");
    await Promise.all([run.play(STEPS), site.restart(run.dice.pick(["n1", "n2", "n3"]))]);
    let compared = await run.check("after a kill");

    await run.play(STEPS / 3);
    await site.wiber("restore", "backup.wiber", "--topic=team", "--replace");
    await site.wiber("topics", "purge", "brief", "--yes");
    await run.play(STEPS / 2);
    compared += await run.check("after the restore of a room");

    await run.play(STEPS / 3);
    await site.stop();
    for (const tab of run.tabs) void run.dice.pick(tab.threads).send(`${tab.user} wrote this meanwhile`);
    await site.wiber("restore", "backup.wiber", "--replace");
    await site.start();
    await run.play(STEPS / 2);
    compared += await run.check("after the restore of the cluster");
    assert(compared > 50, `only ${compared} messages were compared`);
  });
}
