// People who talk in rooms and conversations at random, while the backend changes who may do what.
import assert from 'node:assert/strict';
import { setTimeout as delay } from 'node:timers/promises';
import { range } from '../rig.ts';
import { conversation } from '../user.ts';
import { type Backend, type Grant, RIGHTS, type Right } from './backend.ts';
import { Device, type Person } from './device.ts';
import { Ledger, type Period, type Seat } from './ledger.ts';
import { Denied, type Sent } from './socket.ts';

export const ROOMS = ['room.a', 'room.b', 'room.c'];
const PEOPLE = 10;
const RIGHT_SETS: Right[][] = [RIGHTS, RIGHTS, RIGHTS, ['sub', 'hst', 'prs'], ['sub', 'pub'], ['pub', 'hst'], []];

export interface Member extends Person {
  /** The other person of this person's only conversation. */
  partner: string;
  /** Makes all calls, and is always online, apart from faults. */
  laptop: Device;
  /** Is often away. */
  phone: Device;
  /** The offsets after `from` and up to `to` were stored while this person blocked the partner. */
  blocks: { from: number; to: number }[];
  /** The conversation's newest offset just after this person's last `block` or `unblock`. */
  blockChangedAt?: number;
}

export interface Message {
  user: string;
  /** The arguments of `send`. The text is unique, and is also the id. */
  call: { channel: string; id: string; data: string; seen: number; quiet: boolean };
  outcome?: Sent | Denied;
  deletion?: 'possible' | 'certain';
}

function pick<T>(items: readonly T[]): T {
  return items[Math.floor(Math.random() * items.length)]!;
}

export class Crowd {
  readonly members: Member[];
  readonly ledger: Ledger;
  readonly messages: Message[] = [];
  readonly counts = { stored: 0, denied: 0, repeated: 0, deleted: 0, changed: 0, left: 0, blocked: 0 };
  /** The seats with a change under way. */
  readonly #busy = new Set<Seat>();
  /** The room's newest offset after each seat's last change. */
  readonly #changedAt = new Map<Seat, number>();

  /** Every second person has a wildcard token. The first one is never in a room. */
  constructor(
    readonly backend: Backend,
    readonly port: number,
  ) {
    const names = range(PEOPLE).map((number) => `user${number}`);
    this.ledger = new Ledger(ROOMS, names);
    this.members = names.map((name, place) => {
      const partner = names[place ^ 1]!;
      const channels = [...ROOMS, conversation(name, partner)];
      const person = { name, token: backend.token(name, place % 2 === 0), channels };
      return { ...person, partner, laptop: this.newDevice(person), phone: this.newDevice(person), blocks: [] };
    });
  }

  get channels(): string[] {
    return [...new Set(this.members.flatMap(({ channels }) => channels))];
  }

  newDevice(person: Person): Device {
    return new Device(this.backend.rig, person, this.port, this.ledger);
  }

  async foundRooms(): Promise<void> {
    for (const seat of this.#seats()) await this.#change(seat, { allow: RIGHTS, history: 'since_joining' });
  }

  /** Lets everybody act while `action` runs. Afterwards, all calls are answered, and all devices are connecting. */
  async actDuring(action: () => Promise<void>): Promise<void> {
    let isActing = true;
    this.backend.rig.defer(() => (isActing = false));
    const every = async (mean_ms: number, act: () => Promise<unknown>) => {
      while (isActing) await delay(Math.random() * 2 * mean_ms).then(act);
    };
    await Promise.all([
      action().finally(() => (isActing = false)),
      ...this.members.flatMap((member) => [
        every(150, () => this.#send(member)),
        every(400, () => this.#doSomethingElse(member)),
        every(500, () => this.#goAway(member)),
      ]),
      ...range(2).map(() => every(250, () => this.#changeSomeSeat())),
      every(700, () => this.#moderate()),
    ]);
  }

  #seats(): Seat[] {
    return this.ledger.seats.filter(({ user }) => user !== this.members[0]!.name);
  }

  async #send({ name, channels, laptop }: Member): Promise<void> {
    const [channel, id] = [pick(channels), `m${this.messages.length}`];
    // A sender often lags behind, so that messages stay unread.
    const seen = pick([laptop.rows.get(channel)?.offset, laptop.rows.get(channel)?.read]) ?? 0;
    const message: Message = { user: name, call: { channel, id, data: id, seen, quiet: Math.random() < 0.2 } };
    this.messages.push(message);
    message.outcome = await laptop.call<Sent>('send', message.call);
    this.counts[message.outcome instanceof Denied ? 'denied' : 'stored']++;
  }

  #doSomethingElse(member: Member): Promise<unknown> {
    const { laptop, channels, name } = member;
    const channel = pick(channels);
    return pick<() => Promise<unknown>>([
      () => laptop.list(),
      () => laptop.history(channel),
      () => laptop.peek(channel, pick([true, false])),
      () => laptop.call('read', { channel, offset: laptop.rows.get(channel)?.offset ?? 0 }),
      () => this.#delete(member),
      () => this.#repeat(member),
      () => this.#blockOrUnblock(member),
      async () => Math.random() < 0.3 && this.#changeIfIdle(this.ledger.seat(pick(ROOMS), name)!, member),
    ])();
  }

  async #goAway({ phone }: Member): Promise<void> {
    phone.client.disconnect();
    await delay(Math.random() * 1_500);
    phone.client.connect();
  }

  /** Returns one of the newest stored messages, of one user or of anybody. */
  #recent(user?: string): (Message & { outcome: Sent }) | undefined {
    const stored = this.messages.filter(
      (message): message is Message & { outcome: Sent } =>
        (user ?? message.user) === message.user && !!message.outcome && !(message.outcome instanceof Denied),
    );
    return pick(stored.slice(-5));
  }

  async #delete({ name, laptop }: Member): Promise<void> {
    const message = this.#recent(name);
    if (!message) return;
    const result = await laptop.call('delete', { channel: message.call.channel, offset: message.outcome.offset });
    if (!(result instanceof Denied)) this.#noteDeletion(message);
    else if (!result.isCertain) message.deletion ??= 'possible';
  }

  async #moderate(): Promise<void> {
    const message = this.#recent();
    if (!message) return;
    await this.backend.chat.deleteMessage(message.call.channel, message.outcome.offset);
    this.#noteDeletion(message);
  }

  #noteDeletion(message: Message): void {
    message.deletion = 'certain';
    this.counts.deleted++;
  }

  async #repeat({ name, laptop }: Member): Promise<void> {
    const message = this.#recent(name);
    const again = message && (await laptop.call<Sent>('send', message.call));
    if (!message) return;
    assert.deepEqual(again, { offset: message.outcome.offset, duplicate: true }, JSON.stringify({ message, again }));
    this.counts.repeated++;
  }

  async #blockOrUnblock(member: Member): Promise<void> {
    const { name, partner, laptop, blocks } = member;
    const newest = () => this.backend.newestOffset(conversation(name, partner));
    const block = blocks.find(({ to }) => to === Infinity);
    if (block) {
      block.to = await newest();
      await laptop.permitted('unblock', { user: partner });
    } else {
      await laptop.permitted('block', { user: partner });
      blocks.push({ from: await newest(), to: Infinity });
      this.counts.blocked++;
    }
    member.blockChangedAt = await newest();
  }

  #changeSomeSeat(): Promise<void> {
    const seat = pick(this.#seats());
    const grant: Grant = { allow: pick(RIGHT_SETS), history: pick(['all', 'since_joining', 'since_joining'] as const) };
    return this.#changeIfIdle(seat, seat.current && Math.random() < 0.4 ? undefined : grant);
  }

  /** Skips the change if the room has had no message since the seat's last one, so that news name only one change. */
  async #changeIfIdle(seat: Seat, change: Grant | Member | undefined): Promise<void> {
    if (this.#busy.has(seat)) return;
    this.#busy.add(seat);
    const newest = await this.backend.newestOffset(seat.room);
    if (newest > (this.#changedAt.get(seat) ?? Infinity)) await this.#change(seat, change, newest);
    this.#busy.delete(seat);
  }

  /** The backend grants rights, or a member leaves. Without either, the backend removes the person. */
  async #change(seat: Seat, change: Grant | Member | undefined, earliest = 0): Promise<void> {
    const [{ room, user, current }, { chat }] = [seat, this.backend];
    if (!change) await chat.removeParticipant(room, user);
    else if ('laptop' in change) {
      if (!current) return;
      await change.laptop.permitted('leave', { channel: room });
      this.counts.left++;
    } else {
      const period: Period = { ...change, joinedAfter: earliest, from: earliest };
      seat.periods.push(period);
      period.joinedAfter = (await chat.addParticipant(room, user, change)).joinedAfter;
      if (current) assert.equal(period.joinedAfter, current.joinedAfter, `a change has moved the joining: ${seat}`);
      else assert(period.joinedAfter >= earliest, `the joining is too early: ${seat}`);
      period.from = Math.max(earliest, period.joinedAfter);
    }
    const latest = await this.backend.newestOffset(room);
    if (current) current.end = { earliest, latest };
    this.#changedAt.set(seat, latest);
    this.counts.changed++;
  }
}
