/**
 * One user makes every kind of change in tabs that lose their connection, close and sign out. Nothing is refused and
 * nobody else acts, so the cluster must end with the user's last word on each matter.
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Thread } from "wiber/browser";
import { type Device, eventually, FakeStorage, range, type Site } from "./devices.mjs";
import type { Dice } from "./dice.mjs";
import { until } from "./support.mjs";

const USER = "ada";
const ROOM = "team";
/** The user edits and reacts to her first messages, and deletes her later ones. Bob's messages follow. */
const KEPT = 3;
const OWN = 60;
const ALL = 200;
const SPARE_ROOMS = 30;
/** A gateway ends a call within this time. */
const CALL_MS = 3_500;

/** Something that the user can change, such as whether she blocks Bob. */
interface Matter {
  kind: string;
  /** The values that the cluster may end with. There are several only after a sign-out. */
  allowed: unknown[];
  /** The values since the last check. */
  earlier: unknown[];
  /** The ids of its changes. */
  ids: string[];
  look: () => Promise<unknown>;
}

export class Promises {
  readonly checkedKinds = new Set<string>();
  readonly #site: Site;
  readonly #dice: Dice;
  readonly #storage = new FakeStorage();
  readonly #matters = new Map<string, Matter>();
  #tabs: { device: Device; thread: Thread }[] = [];
  #count = 0;
  #read = OWN;

  private constructor(site: Site, dice: Dice) {
    this.#site = site;
    this.#dice = dice;
    this.#openTabs();
  }

  static async begin(site: Site, dice: Dice): Promise<Promises> {
    await site.backend.importChats([
      { type: "room", channel: ROOM },
      { type: "participant", channel: ROOM, user: USER, read: OWN },
      ...range(1, ALL).map((data) => ({
        type: "message",
        channel: ROOM,
        user: data > OWN ? "bob" : USER,
        time: 1e12,
        data,
      })),
    ]);
    await Promise.all(range(1, SPARE_ROOMS).map((number) => site.backend.addParticipant(`spare.${number}`, USER)));
    return new Promises(site, dice);
  }

  #newTab(isOnline = this.#dice.below(2) === 0) {
    const device = this.#site.device(USER, { storage: this.#storage, user: USER }, isOnline);
    return { device, thread: device.chat.open(ROOM) };
  }

  #openTabs(): void {
    for (const { device } of this.#tabs) device.chat.close();
    this.#tabs = [this.#newTab(), this.#newTab()];
  }

  async #message(offset: number) {
    const { messages } = await this.#site.backend.messages(ROOM, { user: USER, around: offset, limit: 1 });
    return messages.find((message) => message.offset === offset);
  }

  /** Makes a change that gives the matter `name` the new `value`. `initial` is its value before any change. */
  #change(name: string, [initial, value]: [unknown, unknown], make: () => unknown, look: () => Promise<unknown>): void {
    const before = new Set(this.#storage.items.keys());
    make();
    const [kind = ""] = name.split(" ");
    const matter = this.#matters.get(name) ?? { kind, allowed: [], earlier: [initial], ids: [], look };
    matter.ids.push(...[...this.#storage.items.keys()].filter((key) => !before.has(key)));
    matter.earlier.push(value);
    matter.allowed = [value];
    this.#matters.set(name, matter);
  }

  async #signOut(device: Device): Promise<void> {
    for (const matter of this.#matters.values()) {
      if (matter.ids.some((id) => this.#storage.items.has(id))) matter.allowed = [...matter.earlier];
    }
    device.chat.signOut();
    await until(() => this.#tabs.every((tab) => tab.device.chat.connection.getSnapshot().user === undefined));
    assert.equal(this.#storage.length, 0);
    // The claims have gone with the storage. A person needs longer to sign in again than a call needs to end.
    await sleep(CALL_MS);
    this.#openTabs();
  }

  async play(steps: number): Promise<void> {
    for (let step = 0; step < steps; step++) {
      await this.#act();
      await sleep(this.#dice.below(25));
    }
  }

  #act(): unknown {
    const dice = this.#dice;
    const { backend, client } = this.#site;
    const at = dice.below(this.#tabs.length);
    const { device, thread } = this.#tabs[at] ?? assert.fail();
    const { chat } = device;
    const text = `text ${++this.#count}`;
    const isOn = dice.below(2) === 0;
    const kept = 1 + dice.below(KEPT);
    const row = (channel: string) => backend.conversation(channel, USER);

    const send = () => {
      const look = async () =>
        (await client.read(ROOM, { limit: 1_000 })).filter(({ text: of }) => of.endsWith(text)).length;
      this.#change(`send ${text}`, [0, 1], () => thread.send(text), look);
    };
    const edit = () => {
      const look = async () => (await this.#message(kept))?.data;
      this.#change(`edit ${kept}`, [kept, `${text}!`], () => thread.edit(kept, `${text}!`), look);
    };
    const react = () => {
      const look = async () => (await this.#message(kept))?.reactions?.some(({ mine }) => mine) ?? false;
      this.#change(`react ${kept}`, [false, isOn], () => thread.react(kept, "+", isOn), look);
    };
    const remove = () => {
      const offset = KEPT + 1 + dice.below(OWN - KEPT);
      const look = async () => (await this.#message(offset)) === undefined;
      this.#change(`delete ${offset}`, [false, true], () => thread.remove(offset), look);
    };
    const report = () => {
      const offset = OWN + 1 + dice.below(ALL - OWN);
      const isOfIt = ({ data }: { data: { offset: number } }) => data.offset === offset;
      const look = async () => (await client.read<{ offset: number }>("reports", { limit: 1_000 })).some(isOfIt);
      this.#change(`report ${offset}`, [false, true], () => thread.report(offset, text), look);
    };
    const markRead = () => {
      const offset = ++this.#read;
      // A thread marks only what it has loaded, and a later marker replaces a waiting one.
      if (!thread.getSnapshot().loaded) return;
      this.#change(
        "read",
        [OWN, offset],
        () => thread.markRead(offset),
        async () => (await row(ROOM))?.read,
      );
    };
    const set = () => {
      const look = async () => (await row(ROOM))?.own ?? null;
      this.#change("set", [null, text], () => chat.set(ROOM, { own: text }), look);
    };
    const leave = () => {
      const channel = `spare.${1 + dice.below(SPARE_ROOMS)}`;
      const look = async () => (await row(channel)) === null;
      this.#change(`leave ${channel}`, [false, true], () => chat.leave(channel), look);
    };
    const block = () => {
      const look = async () => (await backend.blocks(USER)).items.length > 0;
      this.#change("block", [false, isOn], () => (isOn ? chat.block : chat.unblock)("bob"), look);
    };
    const reload = () => {
      chat.close();
      this.#tabs[at] = this.#newTab();
    };
    return dice.run([
      ...[send, edit, react, remove, report, markRead, set, leave, block].map((act): [number, () => void] => [8, act]),
      [6, reload],
      [3, () => this.#openTabs()],
      [1, () => this.#signOut(device)],
      [6, () => device.cut()],
      [2, () => Object.assign(device, { isDeaf: true })],
      [14, () => device.mend()],
    ]);
  }

  /** Closes all tabs, and lets a new one deliver what they have left. */
  async check(): Promise<void> {
    for (const { device } of this.#tabs) device.chat.close();
    const { chat } = this.#newTab(true).device;
    await eventually(() => assert.deepEqual([...this.#storage.items.values()], []));
    chat.close();
    for (const [name, matter] of this.#matters) {
      const value = await matter.look();
      assert(matter.allowed.includes(value), `${name} is ${value}, and not ${matter.allowed.join(" or ")}`);
      if (matter.allowed.length === 1) this.checkedKinds.add(matter.kind);
      Object.assign(matter, { allowed: [value], earlier: [value], ids: [] });
    }
    this.#openTabs();
  }
}
