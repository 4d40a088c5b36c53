// Tests the app port during faults, and when a user returns after a long absence.
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from '@playwright/test';
import { Balancer, Faults, ROUNDS } from './faults.ts';
import { eventually, PATIENCE_MS, range, test } from './rig.ts';
import { memoryKib, report } from './usage.ts';
import { conversation, User } from './user.ts';

/** The messages that one user has sent and received in one conversation, each as `<offset> <sender> <id>`. */
interface Seat {
  user: User;
  channel: string;
  sent: string[];
  received: string[];
}

interface Listed {
  channel: string;
  offset: number;
  read: number;
  unread: number;
}

async function listed({ user, channel }: Seat): Promise<Listed | undefined> {
  const { conversations } = await user.call<{ conversations: Listed[] }>('conversations', {});
  return conversations.find((one) => one.channel === channel);
}

test('200 users get each of their messages once and in order through kills and cut links', async ({ rig }) => {
  await rig.startWiber({ hasAppPort: true, hasFaults: true });
  const balancer = await new Balancer().listen(rig);
  const users = range(200).map((number) => new User(rig, `user${number}`, balancer.port));
  // The users sit in a ring, and each talks to both neighbours.
  const seats = users.flatMap((user, place) =>
    [-1, 1].map((side): Seat => {
      const channel = conversation(user.name, users.at((place + side) % users.length)!.name);
      return { user, channel, sent: [], received: [] };
    }),
  );
  await Promise.all(seats.map(({ user, channel, received }) =>
    user.follow(channel, ({ offset, info, data }) => received.push(`${offset} ${info?.user} ${data.id}`)),
  ));

  let [stored, repeated, isTalking] = [0, 0, true];
  rig.defer(() => (isTalking = false));
  const talking = Promise.all(seats.map(async ({ user, channel, sent }) => {
    do {
      await delay(Math.random() * 3_000);
      // Both users of a conversation use the same sequence of ids. One user's message must not count as a duplicate of
      // the other's.
      const id = `${channel}-${sent.length}`;
      const { offset, duplicate } = await user.call<{ offset: number; duplicate: boolean }>('send', { channel, id, data: { id } });
      sent.push(`${offset} ${user.name} ${id}`);
      // Cut connections after every 25 messages, not on a timer. With a timer, a slow machine would have no time to
      // reconnect.
      if (++stored % 25 === 0) balancer.cut(0.02);
      if (duplicate) repeated++;
    } while (isTalking);
  }));
  const faults = new Faults(rig, () => stored, 300);
  await faults.progress();
  for (const _ of ROUNDS) {
    await faults.killNode((await rig.leader()).id);
    await faults.killEachGateway();
    await faults.isolateLeader();
  }
  isTalking = false;
  await talking;
  console.log(`    ${stored} messages, of which ${repeated} were sent again after they were stored`);

  const messagesOf = (channel: string) =>
    seats.flatMap((seat) => (seat.channel === channel ? seat.sent : [])).sort((a, b) => Number.parseInt(a) - Number.parseInt(b));
  for (const seat of seats) {
    const { user, channel, sent, received } = seat;
    const all = messagesOf(channel);
    await eventually(`${user.name} has all of ${channel}`, () => received.length >= all.length);
    const { offset, read, unread } = (await listed(seat))!;
    expect({ received, offset, unread }, `${user.name} in ${channel}`).toEqual({ received: all, offset: all.length, unread: all.length - read });
    // Sending a message also moves the sender's read marker to that message, but a fault can prevent the move. So the
    // marker is at or before the last sent message.
    const lastSent = Number.parseInt(sent.at(-1)!);
    expect(read).toBeLessThanOrEqual(lastSent);
    await user.call('read', { channel, offset: lastSent });
    expect((await listed(seat))?.unread).toBe(all.length - lastSent);
  }
  const foreign = users.flatMap(({ name, pushed }) => [...pushed].filter((channel) => !channel.split(':').includes(name)));
  expect(foreign).toEqual([]);
});

test('a user who has missed 100,000 messages gets them all, in bounded memory', async ({ rig }) => {
  test.skip(process.platform !== 'linux', 'the memory is read from /proc');
  const [missed, topic] = [100_000, conversation('ada', 'bob')];
  await rig.startWiber({ hasAppPort: true });
  const [{ name, appPort }] = rig.gateways;
  const ada = new User(rig, 'ada', appPort);
  const store = (numbers: number[]) => rig.store(numbers.map((number) => ({ topic, text: JSON.stringify({ number, fill: 'x'.repeat(1_000) }) })));
  const received: number[] = [];
  await ada.follow(topic, ({ data }) => received.push(data.number));
  await store([0]);
  await eventually('the first message arrives', () => received.length > 0);
  ada.client.disconnect();
  await store(range(missed + 1).slice(1));

  const memoryMib = () => memoryKib(rig.pids([name])) / 1_024;
  const before = memoryMib();
  let peak = before;
  const sampling = setInterval(() => (peak = Math.max(peak, memoryMib())), 20);
  rig.defer(() => clearInterval(sampling));
  ada.client.connect();
  await eventually('the recovery has begun', () => received.length > 1_000);
  // Stop reading. If the gateway kept reading ahead of this user, its memory would grow now.
  ada.socket.pause();
  await delay(3_000);
  ada.socket.terminate();
  await eventually('all messages arrive', () => received.length > missed, 3 * PATIENCE_MS);

  expect(received.findIndex((number, place) => number !== place)).toBe(-1);
  report('growth of the gateway while it sends 100 MB', peak - before, 'MiB');
  expect(peak - before).toBeLessThan(32);
});
