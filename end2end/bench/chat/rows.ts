// The loads. Their rates and sizes follow from the number of users.
import assert from 'node:assert/strict';
import { setTimeout as delay } from 'node:timers/promises';
import { range } from '../../live/rig.ts';
import { BEGUN, bodyOf, type Chat, ROOM } from './chat.ts';
import { closedLoop, inFlight, type Load, paced } from './pacing.ts';

const HISTORY = 30;

/** Returns the messages a second of the paced rows, and the sizes of the others. */
export function sizesFor(users: number) {
  return { calm: users / 20, lists: users / 10, steady: users / 2, room: users / 2, atOnce: users / 20 };
}

/** Each function prepares a load. The rows run in this order; `open` is last because it disconnects the users. */
export const ROWS = {
  idle: () => delay,
  pairs: (chat) => closedLoop(chat.pairs, (pair, start) => chat.talk(pair, start)),
  steady: (chat) => talkAt(chat, 'steady'),
  calm: (chat) => talkAt(chat, 'calm'),
  lists: (chat) => talkAt(chat, 'lists'),
  room,
  open,
} satisfies Record<string, (chat: Chat) => Load | Promise<Load>>;
export type RowName = keyof typeof ROWS;

function talkAt(chat: Chat, rate: 'calm' | 'lists' | 'steady'): Load {
  return paced(sizesFor(chat.users.length)[rate], (start) => chat.talk(chat.nextPair(), start));
}

async function room(chat: Chat): Promise<Load> {
  const { room: readers, atOnce } = sizesFor(chat.users.length);
  await inFlight(50, chat.users.slice(0, readers), ({ client }) => client.call('subscribe', { channel: ROOM }));
  return closedLoop(chat.users.slice(0, atOnce), async (from, start) => {
    await chat.deliver({ from, channel: ROOM, readers, start });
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
