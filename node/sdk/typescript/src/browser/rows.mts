/** The user's conversations and rooms. They are loaded once for each connection, and news keep them current. */

import { type Change, changedRow, type Send, unsentOf } from "./change.mjs";
import { optional, type Problem, problemOf, tolerate } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import type { Outbox } from "./outbox.mjs";
import type { Socket } from "./socket.mjs";
import type { ListSnapshot, Row } from "./types.mjs";
import type { News } from "./wire.mjs";

const PAGE_ROWS = 200;
const PAGES_AT_ONCE = 5;
const MAX_UNREAD = 1_000;
const RELOAD_PAUSE_MS = 1_000;

export const EMPTY_LIST: ListSnapshot = {
  rows: [],
  unread: 0,
  loaded: false,
  hasMore: false,
  unsent: [],
  error: undefined,
};

/** A room without a message is probably new. All devices must agree, so only the row itself may decide. */
const timeOf = (row: Row) => row.last?.time ?? (row.room ? Number.MAX_SAFE_INTEGER : 0);

export class Rows {
  #rows = new Map<string, Row>();
  /** What news have told since the running load began. It replaces that load's rows, because later changes bring more news. */
  #fresh: Map<string, Row | undefined> | undefined;
  /** The single rows that have been asked for, and that no news have brought meanwhile. */
  readonly #asked = new Map<string, object>();
  readonly #open: ReadonlyMap<string, unknown>;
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
  readonly #countSoon: () => void;

  /** `open` has the channels of the open threads. */
  constructor(hub: Hub, socket: Socket, outbox: Outbox, open: ReadonlyMap<string, unknown>) {
    this.#open = open;
    this.#hub = hub;
    this.#socket = socket;
    this.#outbox = outbox;
    this.#reloadSoon = hub.throttled(RELOAD_PAUSE_MS, () => this.load());
    this.#countSoon = hub.throttled(RELOAD_PAUSE_MS, () => this.#shown(this.#count()));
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
    rows.sort((one, other) => timeOf(other) - timeOf(one) || (one.channel < other.channel ? -1 : 1));
    const unread = rows.reduce((sum, row) => sum + (row.muted ? 0 : row.unread), 0);
    return {
      rows,
      unread: this.#hasMore ? this.#unreadTotal : Math.min(unread, MAX_UNREAD),
      loaded: this.#isLoaded,
      hasMore: this.#hasMore,
      unsent: changes.filter((change): change is Send => change.method === "send" && !change.isDone).map(unsentOf),
      error: refusal?.problem ?? this.#error,
    };
  }

  hear({ type, channel, conversation }: News): void {
    if (conversation || type === "left" || type === "deleted") {
      this.#fresh?.set(channel, conversation);
      this.#asked.delete(channel);
      if (conversation) this.#rows.set(channel, conversation);
      else this.#rows.delete(channel);
      this.#outbox.rowArrived(channel);
    }
    // News also lack their row if a node could not read it.
    if (!conversation) this.#reloadSoon();
    if (this.#hasMore) this.#countSoon();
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
    this.#hub.changed();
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

  async #count(): Promise<void> {
    this.#unreadTotal = (await this.#socket.call("conversations", { limit: 1 })).unread_total;
    this.#hub.changed();
  }

  async #load(): Promise<void> {
    const rows = new Map<string, Row>();
    const fresh = new Map<string, Row | undefined>();
    this.#fresh = fresh;
    let after: string | undefined;
    for (let number = 1; number <= this.#pages; number++) {
      const page = await this.#socket.call("conversations", { limit: PAGE_ROWS, after });
      if (this.#fresh !== fresh) return;
      after = page.next_after ?? undefined;
      for (const row of page.conversations) rows.set(row.channel, row);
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
    this.#show(rows, after);
    if (after && fresh.size > 0) this.#countSoon();
  }

  #show(rows: Map<string, Row>, after: string | undefined): void {
    this.#rows = rows;
    this.#hasMore = after !== undefined;
    this.#hub.changed();
  }
}
