// The loads. Their rates and sizes follow from the number of users.
import assert from 'node:assert/strict';
import { setTimeout as delay } from 'node:timers/promises';
import { range } from '../../live/rig.ts';
import { BEGUN, bodyOf, type Chat } from './chat.ts';
import { closedLoop, type Load, paced } from './pacing.ts';

const HISTORY = 30;
/** In a larger room, people are not told who has read a message. */
const MAX_GROUP = 100;

/** Returns the messages a second of the paced rows, and the sizes of the others. */
export function sizesFor(users: number) {
  return {
    calm: users / 20,
    lists: users / 10,
    steady: users / 2,
    'calm-room': users / 100,
    room: users / 2,
    group: Math.min(MAX_GROUP, users / 10),
    atOnce: users / 20,
  };
}

/** Each function prepares a load. The rows run in this order; the rooms come after `open`, whose lists have none. */
export const ROWS = {
  idle: () => delay,
  pairs: (chat) => closedLoop(chat.pairs, (pair, start) => chat.talk(pair, start)),
  steady: (chat) => talkAt(chat, 'steady'),
  calm: (chat) => talkAt(chat, 'calm'),
  lists: (chat) => talkAt(chat, 'lists'),
  open,
  'calm-room': calmRoom,
  room,
  receipts,
} satisfies Record<string, (chat: Chat) => Load | Promise<Load>>;
export type RowName = keyof typeof ROWS;

function talkAt(chat: Chat, rate: 'calm' | 'lists' | 'steady'): Load {
  return paced(sizesFor(chat.users.length)[rate], (start) => chat.talk(chat.nextPair(), start));
}

/** Opens a large room. Returns its participants, and a function that sends a message to all of them. */
async function largeRoom(chat: Chat, channel: string) {
  const participants = await chat.openRoom(channel, sizesFor(chat.users.length).room);
  async function send(from: Chat['users'][number], start: number): Promise<void> {
    await chat.deliver({ from, channel, readers: participants.length, start });
    chat.tally.done_ms.push(performance.now() - start);
  }
  return { participants, send };
}

async function calmRoom(chat: Chat): Promise<Load> {
  const { participants, send } = await largeRoom(chat, 'room.calm');
  let turn = 0;
  const rate = sizesFor(chat.users.length)['calm-room'];
  return paced(rate, (start) => send(participants[turn++ % participants.length]!, start));
}

async function room(chat: Chat): Promise<Load> {
  const { participants, send } = await largeRoom(chat, 'room.busy');
  return closedLoop(participants.slice(0, sizesFor(chat.users.length).atOnce), send);
}

/** Everybody reads each message at once. The next one is sent when each participant has the receipts of all readers. */
async function receipts(chat: Chat): Promise<Load> {
  const channel = 'room.small';
  const participants = await chat.openRoom(channel, sizesFor(chat.users.length).group);
  const readers = participants.length;
  let end = 0;
  return closedLoop(participants.slice(0, 1), async (from, start) => {
    const offset = ++end;
    const informed = Promise.withResolvers<void>();
    let missing = readers * (readers - 1);
    chat.onOtherNews = (news) => {
      const isReceipt = news.channel === channel && news.type === 'read' && news.user !== from.name;
      if (isReceipt && news.offset === offset && --missing === 0) informed.resolve();
    };
    const reads: Promise<unknown>[] = [];
    await chat.deliver({
      from,
      channel,
      readers,
      start,
      onDelivery(reader) {
        if (reader !== from) reads.push(reader.client.call('read', { channel, offset }));
      },
    });
    await Promise.all([...reads, informed.promise]);
    chat.tally.done_ms.push(performance.now() - start);
  });
}

async function open(chat: Chat): Promise<Load> {
  const { atOnce } = sizesFor(chat.users.length);
  const pairs = chat.pairs.slice(0, 2 * atOnce);
  await Promise.all(
    pairs.map(async (pair) => {
      do await chat.talk(pair, performance.now());
      while (pair.end < HISTORY);
    }),
  );
  await chat.settle();
  chat.disconnect();

  return closedLoop(range(atOnce), async (_, start) => {
    const { users, channel, end } = chat.nextPair(pairs);
    const { name } = users[0];
    const client = await chat.connect(name);
    const [{ conversations }, { publications }] = await Promise.all([
      client.call('subscribe', { channel: `#${name}` }).then(() => client.call('conversations', { limit: 2 * BEGUN })),
      client.call('subscribe', { channel }).then(() => client.call('history', { channel, limit: HISTORY })),
    ]);
    chat.tally.done_ms.push(performance.now() - start);
    client.close();

    const [newest] = conversations;
    assert(conversations.length === 2 * BEGUN, 'a list is incomplete');
    assert(newest?.channel === channel && newest.last.offset === end, 'a list does not begin with the newest message');
    assert(conversations.reduce((sum, { unread }) => sum + unread, 0) === BEGUN, 'a list has wrong unread counts');
    assert(publications.length === HISTORY, 'a history is incomplete');
    for (const [place, { offset, data, tags }] of publications.entries()) {
      assert(offset === end - HISTORY + 1 + place && data === bodyOf(tags.id), 'a history has a wrong message');
    }
  });
}
