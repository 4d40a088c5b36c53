// Tests that a device which only follows events shows the same messages, reactions and rows as a new one.
import { randomUUID } from 'node:crypto';
import { expect } from '@playwright/test';
import type { PublicationContext } from 'centrifuge';
import { Balancer, Faults, ROUNDS } from './faults.ts';
import { PATIENCE_MS, type Rig, retried, test } from './rig.ts';
import { User } from './user.ts';

const ROOM = 'team';
const PEOPLE = ['ada', 'bob', 'cy'];
const KEYS = ['+', '👍', '?'];

interface Message {
  offset: number;
  id: string;
  user: string;
  time: number;
  data: unknown;
  edited?: number;
  reactions?: { key: string; count: number; mine: boolean }[];
}

interface Page {
  messages: Message[];
  more_before: boolean;
}

const pick = <T>(items: T[]): T | undefined => items[Math.floor(Math.random() * items.length)];

/** Applies publications as docs/chat/messages.md says. It begins in an empty room, and never loads a page. */
class Device {
  readonly messages = new Map<number, Message>();
  row: unknown;
  #seen = 0;

  constructor(readonly user: User) {}

  async follow(): Promise<this> {
    await this.user.follow(ROOM, (publication) => this.#apply(publication));
    const news = this.user.client.newSubscription(`#${this.user.name}`);
    let heard = 0;
    news.on('publication', ({ data }) => {
      heard++;
      this.row = data.conversation;
    });
    // The news have no history, so each new subscription needs the list.
    news.on('subscribed', async () => {
      const before = ++heard;
      const row = await rowOf(this.user);
      if (heard === before) this.row = row;
    });
    news.subscribe();
    await news.ready(PATIENCE_MS);
    return this;
  }

  #apply({ offset = 0, data, info, tags = {} }: PublicationContext): void {
    this.#seen = offset;
    const target = this.messages.get(Number(tags.target));
    if (!tags.quiet)
      this.messages.set(offset, { offset, id: tags.id!, user: info!.user, time: Number(tags.time), data });
    if (!target) return;
    if (tags.event === 'deleted') this.messages.delete(target.offset);
    if (tags.event === 'edited') Object.assign(target, { data, edited: Number(tags.time) });
    if (tags.event !== 'reacted') return;
    const all = target.reactions ?? [];
    const reaction = all.find(({ key }) => key === data.key) ?? { key: data.key, count: 0, mine: false };
    reaction.count += data.on ? 1 : -1;
    if (info?.user === this.user.name) reaction.mine = data.on;
    const kept = [...new Set([...all, reaction])].filter(({ count }) => count > 0);
    target.reactions = kept.length > 0 ? kept.sort((one, other) => (one.key < other.key ? -1 : 1)) : undefined;
  }

  /** Makes one change, and repeats it until it is answered. Returns the call's name. */
  async act(): Promise<string> {
    const recent = [...this.messages.values()].slice(-8);
    const [any, own] = [pick(recent), pick(recent.filter(({ user }) => user === this.user.name))];
    const keys = { channel: ROOM, id: randomUUID(), seen: this.#seen };
    const chance = Math.random();
    if (own && chance < 0.05) return this.#call('delete', { channel: ROOM, offset: own.offset });
    if (own && chance < 0.25) return this.#call('edit', { ...keys, offset: own.offset, data: { text: keys.id } });
    if (any && chance < 0.8)
      return this.#call('react', { ...keys, offset: any.offset, key: pick(KEYS), on: chance < 0.6 });
    return this.#call('send', { ...keys, data: keys.id });
  }

  async #call(method: string, data: object): Promise<string> {
    await retried(() =>
      this.user.client.rpc(method, data).catch((error) => {
        // Another device has deleted the message meanwhile.
        if (error.code !== 107 || !error.message.includes('has a message at this offset')) throw error;
      }),
    );
    return method;
  }
}

async function rowOf(user: User): Promise<unknown> {
  return (await user.call<{ conversations: unknown[] }>('conversations', {})).conversations[0];
}

async function loadAll(user: User): Promise<Message[]> {
  const all: Message[] = [];
  for (;;) {
    const page = await user.call<Page>('messages', { channel: ROOM, before: all[0]?.offset });
    all.unshift(...page.messages);
    if (!page.more_before) return all;
  }
}

async function addParticipant(rig: Rig, name: string): Promise<void> {
  const url = `http://127.0.0.1:${rig.gateways[0].port}/api/rooms/${ROOM}/participants/${name}`;
  await retried(async () => expect((await fetch(url, { method: 'PUT' })).status).toBe(200));
}

test('devices that only follow events end like new ones, through kills and cut links', async ({ rig }) => {
  await rig.startWiber({ hasAppPort: true, hasFaults: true });
  const balancer = await new Balancer().listen(rig);
  for (const name of PEOPLE) await addParticipant(rig, name);
  const connect = (name: string) => new User(rig, name, balancer.port, ['edit', 'react', 'delete']);
  const devices = await Promise.all([...PEOPLE, ...PEOPLE].map((name) => new Device(connect(name)).follow()));

  const calls: string[] = [];
  const faults = new Faults(rig, () => calls.length, 60);
  const phases = [
    async () => faults.killNode((await rig.leader()).id),
    () => faults.killEachGateway(),
    () => faults.isolateLeader(),
  ];
  for (const phase of ROUNDS.flatMap(() => phases)) {
    let isActing = true;
    const acting = devices.map(async (device) => {
      while (isActing) {
        if (calls.push(await device.act()) % 50 === 0) balancer.cut(0.1);
      }
    });
    await phase();
    isActing = false;
    await Promise.all(acting);
    for (const device of devices) {
      const fresh = connect(device.user.name);
      const expected = { messages: await loadAll(fresh), row: await rowOf(fresh) };
      await expect
        .poll(() => ({ messages: [...device.messages.values()], row: device.row }), { timeout: PATIENCE_MS })
        .toEqual(expected);
      fresh.client.disconnect();
    }
  }
  expect(new Set(calls)).toEqual(new Set(['send', 'edit', 'react', 'delete']));
});
