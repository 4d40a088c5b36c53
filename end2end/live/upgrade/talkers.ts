// Users who send, read and list all the time, and check their messages and read markers.
import assert from 'node:assert/strict';
import { setTimeout as delay } from 'node:timers/promises';
import { eventually, type Rig, range, retried } from '../rig.ts';
import { conversation, User } from '../user.ts';

export interface Page {
  conversations: { channel: string; offset: number; read: number; read_by_other: number; unread: number }[];
  next_after: string | null;
}

interface Publication {
  offset?: number;
  info?: { user: string };
  data: string;
}

interface Message {
  offset: number;
  user: string | undefined;
  id: string;
}

function message({ offset, info, data }: Publication): Message {
  return { offset: offset ?? 0, user: info?.user, id: data };
}

/** One user in one conversation. */
class Seat {
  readonly sent: Message[] = [];
  readonly received: Message[] = [];
  sendsSeen = false;
  /** The last marker that an answer has confirmed. */
  #confirmed = 0;
  /** The highest offset that the user has sent or marked. */
  #reached = 0;

  constructor(
    readonly user: User,
    readonly channel: string,
  ) {}

  async takeTurn(): Promise<void> {
    const { user, channel, sent, received } = this;
    // Both users have the same ids, which must not count as duplicates of each other.
    const id = `m-${sent.length}`;
    const seen = this.sendsSeen ? this.#confirmed : undefined;
    const { offset } = await user.call<{ offset: number }>('send', { channel, id, data: id, seen });
    assert(offset > (sent.at(-1)?.offset ?? 0), `${this}: ${id} is stored before an earlier message`);
    sent.push({ offset, user: user.name, id });
    this.#reached = Math.max(this.#reached, offset);
    await delay(Math.random() * 500);
    await this.#list();

    const newest = received.at(-1)?.offset;
    if (newest === undefined) return;
    const { read } = await user.call<{ read: number }>('read', { channel, offset: newest });
    this.#reached = Math.max(this.#reached, newest);
    assert(read >= newest, `${this}: reading ${newest} has left the marker at ${read}`);
    this.#confirm(read);
    await delay(Math.random() * 500);
    await this.#list();
  }

  /** Compares the deliveries, the history and the list with the acknowledged messages of both users. */
  async verify(all: Message[]): Promise<void> {
    const { user, channel, received, sent } = this;
    const { id, offset } = sent[0]!;
    const repeat = await user.call<{ offset: number; duplicate: boolean }>('send', { channel, id, data: id });
    assert(repeat.duplicate && repeat.offset === offset, `${this}: an id from before the upgrade is forgotten`);

    await eventually(`${this} has all messages`, () => received.length >= all.length);
    assert.deepEqual({ channel, received }, { channel, received: all });
    assert.deepEqual({ channel, history: await this.#history() }, { channel, history: all });
    const row = await this.#list();
    const unread = all.filter((one) => one.offset > row.read && one.user !== user.name).length;
    assert.deepEqual(row, { ...row, offset: all.length, unread });
  }

  toString(): string {
    return `${this.user.name} in ${this.channel}`;
  }

  async #history(before?: number): Promise<Message[]> {
    const page = await this.user.call<{ publications: Publication[]; more: boolean }>('history', {
      channel: this.channel,
      before,
    });
    const messages = page.publications.map(message);
    return page.more ? [...(await this.#history(messages[0]!.offset)), ...messages] : messages;
  }

  async #list(): Promise<Page['conversations'][number]> {
    const { conversations } = await this.user.call<Page>('conversations', {});
    const row = conversations.find(({ channel }) => channel === this.channel);
    assert(row && row.offset >= this.#reached, `${this}: the list lacks the message ${this.#reached}`);
    this.#confirm(row.read);
    return row;
  }

  #confirm(read: number): void {
    assert(read >= this.#confirmed, `${this}: the marker has moved back from ${this.#confirmed} to ${read}`);
    assert(read <= this.#reached, `${this}: the marker ${read} has passed unread messages`);
    this.#confirmed = read;
  }
}

/** A ring of users, of whom each talks to both neighbours. */
export class Talkers {
  readonly #rig: Rig;
  readonly #users: User[];
  readonly #seats: Seat[];
  #talking: Promise<void>[] = [];
  #isOver = false;

  constructor(rig: Rig, port: number, count: number) {
    const users = range(count).map((number) => new User(rig, `user${number}`, port));
    this.#rig = rig;
    this.#users = users;
    this.#seats = users.flatMap((user, place) =>
      [-1, 1].map((side) => new Seat(user, conversation(user.name, users.at((place + side) % count)!.name))),
    );
    rig.defer(() => {
      this.#isOver = true;
    });
  }

  /** Lets three of the users also talk in a room. Call it before `start`. */
  async addRoom(room: string): Promise<void> {
    const participants = `http://127.0.0.1:${this.#rig.gateways[0].port}/api/rooms/${room}/participants`;
    for (const user of this.#users.slice(0, 3)) {
      await retried(async () => {
        const answer = await fetch(`${participants}/${user.name}`, { method: 'PUT' });
        assert.equal(answer.status, 200, await answer.text());
      });
      this.#seats.push(new Seat(user, room));
    }
  }

  async start(): Promise<void> {
    await Promise.all(
      this.#seats.map(({ user, channel, received }) => user.follow(channel, (one) => received.push(message(one)))),
    );
    this.#talking = this.#seats.map(async (seat) => {
      while (!this.#isOver) await seat.takeTurn();
    });
  }

  /** Lets one user of each conversation send with `seen` from now on. */
  useSeen(): void {
    for (const [place, seat] of this.#seats.entries()) seat.sendsSeen = place % 2 === 0;
  }

  /** Waits until every user has sent, read and listed again in each conversation. */
  async progress(): Promise<void> {
    const goals = this.#seats.map(({ sent }) => ({ sent, goal: sent.length + 2 }));
    await eventually('all users go on chatting', () => goals.every(({ sent, goal }) => sent.length >= goal));
  }

  async stopAndVerify(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#talking);
    for (const seat of this.#seats) {
      const all = this.#seats.flatMap(({ channel, sent }) => (channel === seat.channel ? sent : []));
      await seat.verify(all.sort((a, b) => a.offset - b.offset));
    }
  }
}
