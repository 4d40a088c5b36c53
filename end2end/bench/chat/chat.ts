// The users of one side. Each has 20 conversations, of which one is open. They check every answer and every delivery.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import { eventually, range } from '../../live/rig.ts';
import { conversation } from '../../live/user.ts';
import type { Answer, News, Publication } from './calls.ts';
import type { Client } from './client.ts';
import { inFlight } from './pacing.ts';
import type { Side } from './sides.ts';

const OPEN_CHANNEL = 'room.a';
/** Each user begins this many conversations, and gets as many from others. */
export const BEGUN = 10;

/** The observations of one measurement. */
export class Tally {
  /** The time of each operation: until the readers have the message, or until the app is open. */
  readonly done_ms: number[] = [];
  readonly answer_ms: number[] = [];
  readonly news_ms: number[] = [];
  lists = 0;
  retries = 0;
  outOfOrder = 0;
}

class User {
  /** The last delivered offset of each channel. */
  readonly delivered = new Map<string, number>();
  /** What the news has said of the open conversation: its end, and the other person's marker. */
  readonly announced = { message: 1, read: 0 };
  lastSent = 0;
  listing: Promise<unknown> = Promise.resolve();
  isListDue = false;

  constructor(
    readonly number: number,
    readonly name: string,
    public client: Client,
  ) {}
}

/** Two users, and their open conversation. */
class Pair {
  readonly channel: string;
  /** When the message of each offset was due. */
  readonly starts: number[] = [];
  end = 1;
  talking = Promise.resolve();

  constructor(readonly users: [User, User]) {
    this.channel = conversation(users[0].name, users[1].name);
  }
}

interface Message {
  from: User;
  channel: string;
  /** The number of subscribers, with the sender. */
  readers: number;
  start: number;
  seen?: number;
  onDelivery?: (reader: User) => void;
}

export function bodyOf(id: string): string {
  return id.padEnd(100, ' and so on');
}

export class Chat {
  readonly users: User[] = [];
  readonly pairs: Pair[] = [];
  tally = new Tally();
  /** Whether the users list their conversations after news, and both mark a message as read after 100 ms. */
  listsOnNews = false;
  /** Gets the news of other channels than the user's open conversation. */
  onOtherNews?: (news: News) => void;
  /** The check for the deliveries of each message that some reader still lacks, by its id. */
  readonly #underWay = new Map<string, (reader: User, publication: Publication, channel: string) => void>();
  #turn = 0;
  #isConnected = true;

  constructor(readonly side: Side) {}

  async populate(count: number): Promise<void> {
    const { users, pairs } = this;
    await inFlight(50, range(count), async (number) => {
      users[number] = new User(number, `u${number}`, await this.connect(`u${number}`));
    });
    await inFlight(200, range(BEGUN * count), (turn) => {
      const from = users[turn % count]!;
      const to = users[(turn + 1 + Math.floor(turn / count)) % count]!;
      return this.#send(from, conversation(from.name, to.name), randomUUID(), 0);
    });
    const first = await this.#send(users[0]!, OPEN_CHANNEL, 'first');
    const again = await this.#send(users[0]!, OPEN_CHANNEL, 'first');
    assert(again.duplicate && again.offset === first.offset, 'a repeated id was stored');
    this.side.filled?.();
    // Let the news of these messages pass before anybody subscribes.
    await delay(200);

    for (const place of range(count / 2)) pairs.push(new Pair([users[2 * place]!, users[2 * place + 1]!]));
    await inFlight(50, users, (user) => this.#subscribe(user));
  }

  async connect(name: string): Promise<Client> {
    const client = this.side.connect(name);
    client.onRetry = () => this.tally.retries++;
    await client.connected();
    return client;
  }

  disconnect(): void {
    for (const { client } of this.users) client.close();
    this.#isConnected = false;
  }

  /** Makes the first `size` users the participants of a room, which they all open. Returns them. */
  async openRoom(channel: string, size: number): Promise<User[]> {
    if (!this.#isConnected) await this.#reconnect();
    const participants = this.users.slice(0, size);
    await inFlight(50, participants, async ({ name, client }) => {
      await this.side.addParticipant?.(channel, name);
      await client.call('subscribe', { channel });
    });
    return participants;
  }

  /** Returns the pairs in turn. */
  nextPair(among = this.pairs): Pair {
    return among[this.#turn++ % among.length]!;
  }

  /** Sends a message, and waits until it is answered and each reader has it once. Returns its offset. */
  async deliver({ from, channel, readers, start, seen, onDelivery }: Message): Promise<number> {
    const id = randomUUID();
    const body = bodyOf(id);
    const hasIt = new Uint8Array(this.users.length);
    let missing = readers;
    let offset: number | undefined;
    const delivered = new Promise<void>((resolve) => {
      this.#underWay.set(id, (reader, publication, deliveredIn) => {
        offset ??= publication.offset;
        assert(!hasIt[reader.number], 'a message was delivered twice');
        assert(deliveredIn === channel && publication.offset === offset, 'a delivery has a wrong position');
        assert(publication.data === body && publication.info.user === from.name, 'a delivery has a wrong content');
        hasIt[reader.number] = 1;
        onDelivery?.(reader);
        if (--missing === 0) resolve();
      });
    });
    const sent = await this.#send(from, channel, id, seen);
    this.tally.answer_ms.push(performance.now() - start);
    await delivered;
    this.#underWay.delete(id);
    assert(sent.offset === offset && (!sent.duplicate || this.tally.retries > 0), 'the answer and the delivery differ');
    return sent.offset;
  }

  /** After the pair's previous message is read, its reader replies, and the other user reads the reply. */
  talk(pair: Pair, start: number): Promise<void> {
    pair.talking = pair.talking.then(() => this.#reply(pair, start));
    return pair.talking;
  }

  /** Waits until every user has the news of all messages and reads, and the lists that the news has caused. */
  async settle(): Promise<void> {
    const isInformed = (user: User) =>
      user.announced.message === this.#pairOf(user).end && user.announced.read >= user.lastSent;
    await eventually('all users have their news', () => this.users.every(isInformed));
    await Promise.all(this.users.map(({ listing }) => listing));
  }

  async #reconnect(): Promise<void> {
    await inFlight(50, this.users, async (user) => {
      user.client = await this.connect(user.name);
      await this.#subscribe(user);
    });
    this.#isConnected = true;
  }

  async #subscribe(user: User): Promise<void> {
    user.client.onPublication = (publication, channel) => this.#takePublication(user, publication, channel);
    user.client.onNews = (news) => this.#takeNews(user, news);
    await user.client.call('subscribe', { channel: `#${user.name}` });
    await user.client.call('subscribe', { channel: this.#pairOf(user).channel });
  }

  async #reply(pair: Pair, start: number): Promise<void> {
    const { channel } = pair;
    const offset = ++pair.end;
    const from = pair.users[offset % 2]!;
    pair.starts[offset] = start;
    from.lastSent = offset;
    const read = ({ client }: User) => client.call('read', { channel, offset });
    let reading: Promise<Answer<'read'>[]> | undefined;
    const onDelivery = (reader: User) => {
      if (reader === from) return;
      this.tally.done_ms.push(performance.now() - start);
      reading = this.listsOnNews
        ? delay(100).then(() => Promise.all([read(from), read(reader)]))
        : Promise.all([read(reader)]);
    };
    const stored = await this.deliver({ from, channel, readers: 2, start, seen: offset - 1, onDelivery });
    assert(stored === offset, 'the offsets have a gap');
    for (const marker of await reading!) assert(marker.read === offset, 'the marker did not move');
  }

  #send(from: User, channel: string, id: string, seen?: number): Promise<Answer<'send'>> {
    return from.client.call('send', { channel, id, data: bodyOf(id), seen: this.side.sendsSeen ? seen : undefined });
  }

  #pairOf(user: User): Pair {
    return this.pairs[Math.floor(user.number / 2)]!;
  }

  #takePublication(user: User, publication: Publication, channel: string): void {
    const check = this.#underWay.get(publication.tags.id);
    assert(check, 'a message was delivered twice, or was never sent');
    if (publication.offset < (user.delivered.get(channel) ?? 0)) {
      assert(!this.side.promisesOrder, 'a message was delivered out of order');
      this.tally.outOfOrder++;
    }
    user.delivered.set(channel, publication.offset);
    check(user, publication, channel);
  }

  #takeNews(user: User, news: News): void {
    const { type, channel, offset, user: author } = news;
    const pair = this.#pairOf(user);
    if (channel !== pair.channel) {
      this.onOtherNews?.(news);
      return;
    }
    const isOwn = author === user.name;
    const start = pair.starts[offset];
    if (type === 'message' || !isOwn) user.announced[type] = Math.max(user.announced[type], offset);
    if (type === 'message' && !isOwn && start !== undefined) this.tally.news_ms.push(performance.now() - start);
    if (!this.listsOnNews || user.isListDue) return;
    user.isListDue = true;
    user.listing = user.listing.then(() => {
      user.isListDue = false;
      this.tally.lists++;
      return user.client.call('conversations', { limit: 50 });
    });
  }
}
