// A user's device, which keeps its list and its messages as docs/reference/app-port.md tells an application to. Unlike
// an application, it also keeps trying to subscribe to the rooms that it may not read.
import type { SubscribedContext, Subscription } from 'centrifuge';
import type { Rig } from '../rig.ts';
import type { Ledger } from './ledger.ts';
import { Denied, type List, type News, type Publication, type Row, Socket } from './socket.ts';

const RETRY_MS = 1_000;

export interface Person {
  name: string;
  token: string;
  channels: string[];
}

interface Frame {
  push?: { channel?: string; pub?: Publication };
}

/** A device's copy of one channel. */
class Thread {
  readonly publications = new Map<number, Publication>();
  start = 0;
  /** Whether the copy has the history from before the subscription. */
  isComplete = false;
  subscriptions = 0;

  constructor(readonly subscription: Subscription) {}

  /** Returns the messages that a user would see, each as `<offset> <text>`. */
  messages(): string[] {
    const all = [...this.publications].sort(([a], [b]) => a - b);
    const deleted = new Set(all.map(([, { tags }]) => Number(tags?.target)));
    return all
      .filter(([offset, { tags }]) => offset >= this.start && !deleted.has(offset) && tags?.event !== 'deleted')
      .map(([offset, { data }]) => `${offset} ${data}`);
  }
}

export class Device extends Socket {
  readonly rows = new Map<string, Row>();
  readonly threads = new Map<string, Thread>();
  /** How often the device has got missed messages by recovery. */
  recoveries = 0;
  /** The channels with news since the newest list was requested. Their news prevail over that list. */
  #changed = new Set<string>();

  constructor(
    rig: Rig,
    readonly person: Person,
    port: number,
    readonly ledger: Ledger,
  ) {
    super(rig, person.token, port, (line) => this.#record(JSON.parse(line)));
    this.client
      .newSubscription(`#${person.name}`, { maxResubscribeDelay: RETRY_MS })
      .on('subscribed', () => void this.#relist())
      .on('publication', ({ data }) => this.#takeNews(data))
      .subscribe();
    for (const channel of person.channels) this.#follow(channel);
  }

  async list(): Promise<List> {
    const watching = this.#watchLists();
    return watching(await this.permitted<List>('conversations', {}));
  }

  /** Reads all that the user may see of a channel. */
  async history(channel: string): Promise<Publication[] | Denied> {
    const saw = this.ledger.seat(channel, this.person.name)?.watch('history', 'hst');
    const all: Publication[] = [];
    for (let more = true; more;) {
      const before = all[0]?.offset;
      const page = await this.#whileOnline<{ publications: Publication[]; more: boolean }>('history', {
        channel,
        before,
        limit: 300,
      });
      if (page instanceof Denied) return page;
      for (const { offset } of page.publications) saw?.(offset!);
      all.unshift(...page.publications);
      more = page.more;
    }
    return all;
  }

  /** Reads a channel's oldest or newest messages by the SDK's own command. */
  async peek(channel: string, reverse: boolean): Promise<void> {
    const saw = this.ledger.seat(channel, this.person.name)?.watch("the SDK's history", 'hst');
    const page = await this.repeat('history', () => this.client.history(channel, { limit: 10, reverse }));
    if (!(page instanceof Denied)) for (const { offset } of page.publications) saw?.(offset!);
  }

  /** Makes a call. A device that the test has disconnected gives it up, and calls again after `subscribed`. */
  #whileOnline<T>(method: string, data: object): Promise<T | Denied> {
    return this.repeat(`${this.person.name}: ${method} ${JSON.stringify(data)}`, async () =>
      this.client.state === 'disconnected' ? new Denied(false) : (await this.client.rpc(method, data)).data,
    );
  }

  #watchLists(): (list: List) => List {
    const seats = this.ledger.seats.filter(({ user }) => user === this.person.name);
    const watchers = new Map(seats.map((seat) => [seat.room, seat.watch('a list', 'hst')]));
    return (list) => {
      for (const { channel, last } of list.conversations) if (last) watchers.get(channel)?.(last.offset);
      return list;
    };
  }

  async #relist(): Promise<void> {
    const [changed, watching] = [new Set<string>(), this.#watchLists()];
    this.#changed = changed;
    const list = await this.#whileOnline<List>('conversations', {});
    if (list instanceof Denied) return;
    watching(list);
    if (this.#changed !== changed) return;
    for (const channel of this.rows.keys()) if (!changed.has(channel)) this.rows.delete(channel);
    for (const row of list.conversations) if (!changed.has(row.channel)) this.rows.set(row.channel, row);
  }

  #takeNews({ type, channel, user, conversation }: News): void {
    const isOwn = user === this.person.name;
    this.#changed.add(channel);
    if (conversation) this.rows.set(channel, conversation);
    else if (type === 'left' && isOwn) this.rows.delete(channel);
    else void this.#relist();
    if (type === 'joined' && isOwn) {
      // The rights may have changed, and only `subscribed` tells the first offset that the user may see.
      const { subscription } = this.threads.get(channel)!;
      subscription.unsubscribe();
      subscription.subscribe();
    }
  }

  #follow(channel: string): void {
    const subscription = this.client.newSubscription(channel, { maxResubscribeDelay: RETRY_MS });
    const thread = new Thread(subscription);
    this.threads.set(channel, thread);
    subscription
      .on('subscribed', (event) => void this.#catchUp(thread, event))
      .on('publication', ({ offset, data, tags }) => thread.publications.set(offset!, { data, tags }))
      .on('unsubscribed', ({ code }) => {
        if (code === 103 || code === 2000) setTimeout(() => subscription.subscribe(), RETRY_MS).unref();
        // Fail through an unhandled rejection, because the SDK catches exceptions that its listeners throw.
        else if (code !== 0) void Promise.reject(new Error(`${this.person.name} in ${channel}: code ${code}`));
      })
      .subscribe();
  }

  async #catchUp(thread: Thread, { channel, recovered, data, streamPosition }: SubscribedContext): Promise<void> {
    const turn = ++thread.subscriptions;
    if (!recovered || data.start < thread.start) {
      thread.publications.clear();
      thread.isComplete = false;
    } else if (data.end > streamPosition!.offset) this.recoveries++;
    thread.start = data.start;
    if (thread.isComplete) return;
    const history = await this.history(channel);
    if (history instanceof Denied || turn !== thread.subscriptions) return;
    for (const publication of history) thread.publications.set(publication.offset!, publication);
    thread.isComplete = true;
  }

  #record({ push }: Frame): void {
    if (!push?.channel || !push.pub) return;
    if (!push.channel.startsWith('#')) {
      this.ledger.seat(push.channel, this.person.name)?.pushed('a subscription', 'sub', push.pub.offset!);
      return;
    }
    const { type, channel, offset, user, conversation } = push.pub.data as News;
    const seat = this.ledger.seat(channel, this.person.name);
    if (type === 'message') seat?.pushed('the news of a message', 'sub', offset);
    if (conversation?.last) seat?.pushed('the last line in news', 'hst', conversation.last.offset);
    if (type === 'joined' || type === 'left') this.ledger.seat(channel, user)?.reportedChanges.add(offset);
  }
}
