/** The user's conversations and rooms. They are loaded once for each connection, and news keep them current. */

import { type Change, changedRow, pendingOf, unsentOf } from "./change.mjs";
import { optional, type Problem, problemOf, tolerate } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import { Order } from "./order.mjs";
import type { Outbox } from "./outbox.mjs";
import type { Socket } from "./socket.mjs";
import type { ListSnapshot, Row } from "./types.mjs";
import type { News } from "./wire.mjs";

const PAGE_ROWS = 200;
const PAGES_AT_ONCE = 5;
/** A check of the order takes this many rows more than have moved, because further ones can move meanwhile. */
const SPARE_ROWS = 10;
const MAX_UNREAD = 1_000;
/** Loads and checks that news cause are at least this far apart. */
const RELOAD_PAUSE_MS = 1_000;

export const EMPTY_LIST: ListSnapshot = {
  rows: [],
  unread: 0,
  loaded: false,
  hasMore: false,
  unsent: [],
  pending: [],
  error: undefined,
};

/** The subscriptions of the open threads, by channel. */
type Open = ReadonlyMap<string, { people: { rowArrived(): void } }>;

export class Rows {
  #rows = new Map<string, Row>();
  /** What news have told since the running load began. It replaces that load's rows, because later changes bring more news. */
  #fresh: Map<string, Row | undefined> | undefined;
  /** The single rows that have been asked for, and that no news have brought meanwhile. */
  readonly #asked = new Map<string, object>();
  readonly #open: Open;
  readonly #order = new Order();
  /** The rows whose order the next check must find. */
  readonly #doubted = new Set<string>();
  #loading = Promise.resolve();
  #pages = PAGES_AT_ONCE;
  #isLoaded = false;
  #hasMore = false;
  #unreadTotal = 0;
  #error: Problem | undefined;
  readonly #hub: Hub;
  readonly #socket: Socket;
  readonly #outbox: Outbox;
  readonly #reloadSoon: () => void;
  readonly #checkSoon: () => void;

  constructor(hub: Hub, socket: Socket, outbox: Outbox, open: Open) {
    this.#open = open;
    this.#hub = hub;
    this.#socket = socket;
    this.#outbox = outbox;
    this.#reloadSoon = hub.throttled(RELOAD_PAUSE_MS, () => this.load());
    this.#checkSoon = hub.throttled(RELOAD_PAUSE_MS, () => this.#shown(this.#check()));
  }

  /** Returns a row with the user's changes, also a hidden one. */
  get(channel: string, changes: Change[] = this.#outbox.changes): Row | undefined {
    return changes.filter((change) => change.channel === channel).reduce(changedRow, this.#rows.get(channel));
  }

  snapshot(): ListSnapshot {
    const { changes, refusal } = this.#outbox;
    const changed = new Set(changes.map((change) => change.channel));
    const rows: Row[] = [];
    for (const [channel, stored] of this.#rows) {
      const row = changed.has(channel) ? this.get(channel, changes) : stored;
      if (row && !row.hidden) rows.push(row);
    }
    rows.sort((one, other) => this.#order.rankOf(other.channel) - this.#order.rankOf(one.channel));
    const unread = rows.reduce((sum, row) => sum + (row.muted ? 0 : row.unread), 0);
    return {
      rows,
      unread: this.#hasMore ? this.#unreadTotal : Math.min(unread, MAX_UNREAD),
      loaded: this.#isLoaded,
      hasMore: this.#hasMore,
      unsent: unsentOf(changes.filter((change) => !change.isDone)),
      pending: pendingOf(changes),
      error: refusal?.problem ?? this.#error,
    };
  }

  hear(news: News): void {
    const { type, channel, conversation } = news;
    if (conversation && !conversation.hidden) this.#place(news, conversation);
    if (conversation || type === "left" || type === "deleted") {
      this.#fresh?.set(channel, conversation);
      this.#asked.delete(channel);
      if (conversation) this.#rows.set(channel, conversation);
      else this.#rows.delete(channel);
      this.#outbox.rowArrived(channel);
    }
    // News also lack their row if a node could not read it.
    if (!conversation) this.#reloadSoon();
    if (this.#hasMore || this.#doubted.size > 0) this.#checkSoon();
    this.#changed();
  }

  /** Moves a row as the cluster has. Where news do not tell how, the list is loaded again. */
  #place({ type, channel, user, quiet }: News, row: Row): void {
    const earlier = this.#rows.get(channel);
    const isNew = !earlier || earlier.hidden;
    const hasJoined = type === "joined" && user === this.#socket.status.user;
    const isRaised = type === "message" ? !quiet : hasJoined && !earlier;
    const isImported = type === "changed" && (row.last?.offset ?? 0) > (earlier?.last?.offset ?? 0);
    // News of a row beyond the loaded pages must not load them all again.
    const mayBeFarDown = this.#hasMore && type !== "changed";
    // New rights, a restore and the end of hiding can put a row anywhere.
    const isUnknown = hasJoined || (!isRaised && (isImported || type === "deleted" || (isNew && !mayBeFarDown)));
    if (isRaised) this.#order.raise(channel);
    if ((isRaised || isUnknown) && this.#order.noteMove(channel)) this.#doubted.add(channel);
    if (isUnknown) this.#reloadSoon();
  }

  #changed(): void {
    for (const { people } of this.#open.values()) people.rowArrived();
    this.#hub.changed();
  }

  /** An open thread needs its row, also a hidden one or one beyond the loaded pages. */
  need(channel: string): void {
    if (this.#isLoaded && !this.#rows.has(channel)) void this.#loadRow(channel);
  }

  async #loadRow(channel: string): Promise<void> {
    const turn = {};
    this.#asked.set(channel, turn);
    const answer = await this.#socket.call("conversation", { channel }).catch(tolerate);
    if (this.#asked.get(channel) !== turn) return;
    this.#asked.delete(channel);
    if (answer?.conversation) this.#rows.set(channel, answer.conversation);
    else this.#rows.delete(channel);
    this.#changed();
  }

  fail(cause: unknown): void {
    this.#error = problemOf(cause);
    this.#hub.changed();
  }

  load(): Promise<void> {
    this.#loading = this.#shown(this.#load());
    return this.#loading;
  }

  async more(): Promise<void> {
    if (!this.#hasMore) return;
    this.#pages += PAGES_AT_ONCE;
    // A later load replaces a running one.
    for (let awaited = this.load(); ; awaited = this.#loading) {
      await awaited;
      if (awaited === this.#loading) return;
    }
  }

  #shown(work: Promise<void>): Promise<void> {
    work.catch((cause) => this.#hub.isClosed || this.fail(cause));
    return optional(work);
  }

  /** Asks for the badge's number, and for the order of the first rows. */
  async #check(): Promise<void> {
    const doubted = this.#doubted.size;
    this.#doubted.clear();
    const askedAt = ++this.#order.clock;
    const limit = doubted > 0 ? Math.min(2 * doubted + SPARE_ROWS, PAGE_ROWS) : 1;
    const { conversations, unread_total } = await this.#socket.call("conversations", { limit });
    this.#unreadTotal = unread_total;
    this.#order.adopt(
      conversations.map((row) => row.channel),
      askedAt,
    );
    this.#hub.changed();
  }

  async #load(): Promise<void> {
    const rows = new Map<string, Row>();
    const fresh = new Map<string, Row | undefined>();
    this.#fresh = fresh;
    const askedAt = ++this.#order.clock;
    const listed: string[] = [];
    let after: string | undefined;
    for (let number = 1; number <= this.#pages; number++) {
      const page = await this.#socket.call("conversations", { limit: PAGE_ROWS, after });
      if (this.#fresh !== fresh) return;
      after = page.next_after ?? undefined;
      for (const row of page.conversations) {
        rows.set(row.channel, row);
        listed.push(row.channel);
      }
      this.#order.adopt(listed, askedAt);
      for (const [channel, row] of fresh) {
        if (row) rows.set(channel, row);
        else rows.delete(channel);
      }
      this.#unreadTotal = page.unread_total;
      // The first rows show early. A list that is loaded already does not shrink meanwhile.
      if (!this.#isLoaded) this.#show(rows, after);
      if (!after) break;
    }
    this.#fresh = undefined;
    this.#isLoaded = true;
    this.#error = undefined;
    this.#asked.clear();
    for (const channel of this.#open.keys()) {
      if (rows.has(channel)) continue;
      const earlier = this.#rows.get(channel);
      if (earlier && (earlier.hidden || after)) rows.set(channel, earlier);
      void this.#loadRow(channel);
    }
    this.#order.keepOnly(rows);
    this.#show(rows, after);
    if (after && fresh.size > 0) this.#checkSoon();
  }

  #show(rows: Map<string, Row>, after: string | undefined): void {
    this.#rows = rows;
    this.#hasMore = after !== undefined;
    this.#changed();
  }
}
