// Measures a room of 10,000 people, and a person in 10,000 rooms. The figures need a release build and an idle machine.
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from '@playwright/test';
import { eventually, PATIENCE_MS, type Rig, range, test } from './rig.ts';
import { Backend } from './rooms/backend.ts';
import { type List, type News, type Row, type Sent, Socket } from './rooms/socket.ts';
import { percentile, processorMs, report } from './usage.ts';
import { conversation } from './user.ts';

const [MANY, ONLINE] = [10_000, 1_000];
const [REACTIONS, DELETIONS] = [3_000, 2_000];
/** Messages are sent one at a time, so that none shares a commit. Two senders stay within their rate. */
const SENDS = { rounds: 3, count: 80, every_ms: 30 };
const ROOM = 'room.large';

/** Follows `#<user>`, and keeps the newest row of each channel. */
class Follower extends Socket {
  readonly rows = new Map<string, Row | undefined>();

  constructor(
    backend: Backend,
    readonly name: string,
    gateway = 0,
  ) {
    super(backend.rig, backend.token(name), backend.rig.gateways[gateway]!.appPort);
  }

  async follow(channel = `#${this.name}`): Promise<void> {
    const subscription = this.client.newSubscription(channel);
    if (channel.startsWith('#')) {
      subscription.on('publication', ({ data }: { data: News }) => this.rows.set(data.channel, data.conversation));
    }
    subscription.subscribe();
    await subscription.ready(PATIENCE_MS);
  }
}

/** Calls `act` with each number below `count`. Uses 100 clients, because one client's changes share no commit. */
async function forEach(rig: Rig, count: number, act: (at: number, by: Backend) => Promise<unknown>): Promise<void> {
  let next = 0;
  await Promise.all(
    range(100).map(async () => {
      const backend = new Backend(rig);
      while (next < count) await act(next++, backend);
      backend.client.close();
    }),
  );
}

async function timed(what: string, act: () => Promise<unknown>, repeats = 1): Promise<void> {
  const times_ms = [];
  for (const _ of range(repeats)) {
    const began = performance.now();
    await act();
    times_ms.push(performance.now() - began);
  }
  report(what, percentile(times_ms, 50), 'ms');
}

/** Reports the nodes' processor time for a send to the room and to a conversation, without that of idle nodes. */
async function compareSends(backend: Backend, online: Follower[], title: string): Promise<void> {
  const nodes = backend.rig.pids(backend.rig.cluster.ids);
  const spend = async (act: () => Promise<unknown>) => {
    const [before, began] = [processorMs(nodes), performance.now()];
    await act();
    return { processor_ms: processorMs(nodes) - before, took_ms: performance.now() - began };
  };
  const sendAll = async (channel: string, people: Follower[]) => {
    let seen = await backend.newestOffset(channel);
    for (const number of range(SENDS.count)) {
      const call = { channel, id: `m${seen}`, data: 'Lunch at noon?', seen };
      const sending = people[number % people.length]!.permitted<Sent>('send', call);
      [{ offset: seen }] = await Promise.all([sending, delay(SENDS.every_ms)]);
    }
    await eventually('all have the news', () => people.every(({ rows }) => rows.get(channel)?.offset === seen));
  };
  const kinds = {
    idle: () => delay(1_000),
    conversation: () => sendAll(conversation('user0', 'user1'), online.slice(0, 2)),
    room: () => sendAll(ROOM, online),
  };
  const totals = Object.values(kinds).map((act) => ({ act, processor_ms: 0, took_ms: 0 }));
  for (const total of range(SENDS.rounds).flatMap(() => totals)) {
    const { processor_ms, took_ms } = await spend(total.act);
    total.processor_ms += processor_ms;
    total.took_ms += took_ms;
  }
  const idle = totals[0]!.processor_ms / totals[0]!.took_ms;
  const [direct, room] = totals
    .slice(1)
    .map(({ processor_ms, took_ms }) => (processor_ms - idle * took_ms) / (SENDS.rounds * SENDS.count));
  report(`${title}: three idle nodes`, idle * 1_000, 'ms a second');
  report(`${title}: the nodes' time for a send to a conversation`, direct!, 'ms');
  report(`${title}: the nodes' time for a send to the room`, room!, 'ms');
  report(`${title}: their ratio`, room! / direct!, '');
  expect.soft(room! / direct!, title).toBeLessThanOrEqual(2);
}

test('a send to a room of 10,000 costs the nodes at most twice one to a conversation', async ({ rig }) => {
  test.skip(process.platform !== 'linux', 'the processor time is read from /proc');
  const backend = await Backend.start(rig);
  await timed('adding 10,000 participants', () =>
    forEach(rig, MANY, (at, { chat }) => chat.addParticipant(ROOM, `user${at}`)),
  );
  const online: Follower[] = [];
  await timed('connecting 1,000 of them, and subscribing each to #user', () =>
    forEach(rig, ONLINE, (at) => {
      online[at] = new Follower(backend, `user${at}`, at % 2);
      return online[at].follow();
    }),
  );
  // Each gateway has a subscriber of the room and of the conversation.
  for (const user of online.slice(0, 2))
    await Promise.all([user.follow(ROOM), user.follow(conversation('user0', 'user1'))]);
  const reader = online.at(-1)!;
  const list = () => reader.permitted<List>('conversations', {});
  await timed('a page of participants', () => reader.permitted('participants', { channel: ROOM }), 9);
  await compareSends(backend, online, 'new room');
  await timed("new room: a participant's list", list, 9);

  // This process could not take the millions of news that filling the room would cause.
  const news = online.map(({ client, name }) => client.getSubscription(`#${name}`)!);
  for (const subscription of news) subscription.unsubscribe();
  // Reactions alternate with messages, which gives the most ranges of quiet offsets.
  const offsets: number[] = [];
  await timed('storing 3,000 messages and 3,000 reactions, and deleting 2,000', async () => {
    await forEach(rig, 2 * REACTIONS, async (at, { chat }) => {
      const { offset } = await chat.send(ROOM, `user${ONLINE + at}`, 'hi', { quiet: at % 2 === 1 });
      if (at % 2 === 0) offsets.push(offset);
    });
    await forEach(rig, DELETIONS, (at, { chat }) =>
      chat.deleteMessage(ROOM, offsets[Math.floor((at * REACTIONS) / DELETIONS)]!),
    );
  });
  await backend.expectOneJobEach([ROOM, conversation('user0', 'user1')]);
  await timed('used room: subscribing 1,000 participants to #user', async () => {
    for (const subscription of news) subscription.subscribe();
    await Promise.all(news.map((subscription) => subscription.ready(PATIENCE_MS)));
  });
  await compareSends(backend, online, 'used room');
  await timed("used room: a participant's list", list, 9);
  const [row] = (await list()).conversations;
  expect(reader.rows.get(ROOM)).toEqual(row);
  expect(row).toMatchObject({ participants: MANY, unread: 2 * SENDS.rounds * SENDS.count + REACTIONS - DELETIONS });
});

test('a person in 10,000 rooms lists them, and gets their news', async ({ rig }) => {
  const backend = await Backend.start(rig);
  const agent = new Follower(backend, 'agent');
  const list = async (unread_total: number) => {
    const page = await agent.permitted<List>('conversations', {});
    expect([page.conversations.length, page.unread_total]).toEqual([20, unread_total]);
  };
  await timed('adding a person to 10,000 rooms', () =>
    forEach(rig, MANY, (at, { chat }) => chat.addParticipant(`room.${at}`, 'agent')),
  );
  await forEach(rig, MANY, (at, { chat }) => chat.send(`room.${at}`, 'agent', 'How can I help?'));
  await timed('the first page of the list, with nothing unread', () => list(0), 5);
  await forEach(rig, MANY, (at, { client }) => client.publish(`room.${at}`, 'My parcel is late.'));
  await timed('the first page of the list, with every room unread', () => list(1_000), 5);
  await timed('subscribing to #user', () => agent.follow());
  await timed('the first page of the list just after that', () => list(1_000));
  await timed('from a message to its news', async () => {
    await backend.client.publish(`room.${MANY - 1}`, 'Hello?');
    await eventually('the news arrive', () => agent.rows.get(`room.${MANY - 1}`)?.unread === 2);
  });
});
