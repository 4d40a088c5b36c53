/** Loads the messages of one thread, one page at a time, while the chat's records go on arriving. */

import { ChatError, errorOf, optional, type Problem, problemOf, tolerate } from "./errors.mjs";
import type { Feed, Follower } from "./feed.mjs";
import type { Hub } from "./hub.mjs";
import type { Outbox } from "./outbox.mjs";
import type { Rows } from "./rows.mjs";
import type { Socket } from "./socket.mjs";
import { MAX_MESSAGES, type Side, Timeline } from "./timeline.mjs";
import type { Loading, ThreadOptions } from "./types.mjs";
import type { Calls, Publication, Window } from "./wire.mjs";

const PAGE_MESSAGES = 50;
const MAX_PAGE_MESSAGES = 300;
const QUIET_OFFSETS = 50;
const RELOAD_PAUSE_MS = 500;

/** An offset can come from a page's address. */
function offsetOf(given: unknown): number | undefined {
  const offset = Number(given);
  return Number.isSafeInteger(offset) && offset > 0 ? offset : undefined;
}

export class Pages implements Follower {
  timeline = new Timeline();
  quiet = new Timeline("quiet");
  isLoaded = false;
  error: Problem | undefined;
  /** The offset up to which this thread has marked the messages as read. */
  marked = 0;
  firstUnread: number | undefined;
  hasHistory = true;
  /** The loads that the page has asked for, and that have not ended. */
  readonly #loads = new Map<Loading, Promise<void>>();
  /** Whether the page has shown that it loads newer messages itself. Any other page must always get the newest ones. */
  #pagesForward: boolean;
  /** Whether the next reload gives up the reader's place, because too much was missed. */
  #skipsToEnd = false;
  /** Takes the place of `timeline` once it is loaded. */
  #next: Timeline | undefined;
  /** The records that have arrived since a page was asked for. The timeout of a call bounds them. */
  #heard: Publication[] | undefined;
  #turn = Promise.resolve();
  #isReloadDue = false;
  readonly #awaitingLoad: (() => void)[] = [];
  /** Rises when running loads become useless. */
  #generation = 0;
  #around: ThreadOptions["around"];
  readonly #wantsQuiet: boolean;
  readonly #hub: Hub;
  readonly #socket: Socket;
  readonly #feed: Feed;
  readonly #outbox: Outbox;
  readonly #rows: Rows;
  readonly #channel: string;
  readonly #reloadSoon: () => void;

  constructor(
    parts: { hub: Hub; socket: Socket; feed: Feed; outbox: Outbox; rows: Rows },
    channel: string,
    options: ThreadOptions,
  ) {
    this.#outbox = parts.outbox;
    this.#rows = parts.rows;
    this.#hub = parts.hub;
    this.#socket = parts.socket;
    this.#feed = parts.feed;
    this.#channel = channel;
    this.#around = options.around === "unread" ? "unread" : offsetOf(options.around);
    this.#pagesForward = this.#around !== undefined;
    this.#wantsQuiet = options.quiet === true;
    this.#reloadSoon = parts.hub.throttled(RELOAD_PAUSE_MS, () => this.#queueReload());
  }

  get loading(): Loading | undefined {
    const [asked] = this.#loads.keys();
    return this.isLoaded || this.error || this.#feed.denial ? asked : "page";
  }

  receive(record: Publication): void {
    const me = this.#socket.status.user;
    this.#heard?.push(record);
    this.#next?.apply(record, me);
    if (this.isLoaded) this.timeline.apply(record, me);
    if (this.#wantsQuiet) this.#applyQuiet(record);
  }

  refresh(cause?: "gap"): void {
    if (cause && !this.hasHistory) this.timeline = new Timeline();
    this.timeline.dropBelow(this.#feed.start);
    const { timeline } = this;
    if (this.hasHistory && this.isLoaded && this.#feed.newest - timeline.end > MAX_PAGE_MESSAGES) {
      if (this.#pagesForward || timeline.isLookingBack || timeline.hasNewer) timeline.stop();
      else this.#skipsToEnd = true;
    }
    if (this.#socket.awaitsNews) return;
    if (this.isLoaded) this.#reloadSoon();
    else this.#queueReload();
  }

  clear(): void {
    if (this.isLoaded) this.#around = undefined;
    this.#generation++;
    this.timeline = new Timeline();
    this.quiet = new Timeline("quiet");
    this.isLoaded = false;
    this.error = undefined;
    this.marked = 0;
    this.firstUnread = undefined;
    this.#loads.clear();
    this.endWaits();
  }

  /** Calls that come while that page or a jump is loading share its load. */
  extend(side: Side): Promise<void> {
    const running = this.#loads.get("page") ?? this.#loads.get(side);
    if (running) return running;
    if (side === "newer") {
      this.#pagesForward = true;
      this.noteReader("at the end");
    }
    if (!this.timeline.has(side)) return Promise.resolve();
    return this.#load(side, async () => {
      const { timeline } = this;
      if (!timeline.has(side)) return;
      timeline.isLookingBack = side === "older";
      await this.#extend(timeline, side, PAGE_MESSAGES);
      this.error = undefined;
    });
  }

  /** A full timeline takes new messages only while its reader is at the end. */
  noteReader(place: "at the end" | "further up"): void {
    if (place === "further up") this.timeline.isLookingBack ||= this.#pagesForward;
    else if (!this.#loads.has("older") && !this.timeline.hasNewer) this.timeline.isLookingBack = false;
  }

  /** Without an offset, jumps to the newest messages. */
  jumpTo(offset?: number): Promise<void> {
    const around = offsetOf(offset);
    this.#around = around;
    const needsPage = () => {
      const { from, to, hasNewer } = this.timeline;
      if (!this.isLoaded) return this.error !== undefined;
      return around === undefined ? hasNewer : around < from || around > to;
    };
    const work = async () => {
      if (needsPage()) await this.#replace(() => this.#loadFirst({ around }));
      this.timeline.isLookingBack = around !== undefined;
    };
    const jump = () => (needsPage() ? this.#load("page", work) : this.#inTurn(work));
    if (around === undefined || this.isLoaded || this.error || this.#feed.denial) return jump();
    return optional(new Promise<void>((resolve) => this.#awaitingLoad.push(resolve)).then(jump));
  }

  /** Ends the waits for the first page. */
  endWaits(): void {
    for (const resolve of this.#awaitingLoad.splice(0)) resolve();
  }

  #queueReload(): void {
    if (this.#isReloadDue) return;
    this.#isReloadDue = true;
    void this.#inTurn(async () => {
      this.#isReloadDue = false;
      // The subscription must come first, or records would be missing between it and the page.
      if (this.#feed.isSubscribed && this.#feed.followers.has(this)) await this.#reload();
    });
  }

  /** Runs `work` in turn, and shows it as loading from now on. */
  #load(kind: Loading, work: () => Promise<void>): Promise<void> {
    const load = this.#inTurn(async () => {
      try {
        await work();
      } finally {
        if (this.#loads.get(kind) === load) this.#loads.delete(kind);
      }
    });
    this.#loads.set(kind, load);
    this.#hub.changed();
    return load;
  }

  #inTurn(work: () => Promise<void>): Promise<void> {
    const result = this.#turn.then(work).catch((cause) => {
      const error = errorOf(cause);
      if (error.code === "closed") return;
      this.error = problemOf(error);
      throw error;
    });
    const end = () => {
      if (this.isLoaded || this.error) this.endWaits();
      this.#hub.changed();
    };
    this.#turn = result.then(end, end);
    return optional(result);
  }

  /** `#replay` then has the records that the answer may lack. */
  async #ask<Method extends "messages" | "history">(method: Method, args: Calls[Method][0]) {
    const generation = this.#generation;
    const check = () => {
      if (generation !== this.#generation) throw new ChatError("closed", "the page is no longer needed");
    };
    const before = (): undefined => {
      check();
      this.#heard = [];
    };
    const failed = ({ code }: Problem) => {
      this.#heard = undefined;
      // The link may be too slow for the whole page.
      if (code === "offline") args.limit = Math.ceil(args.limit / 4);
    };
    const answer = await this.#socket.call(method, args, { before, failed }).catch((cause) => {
      check();
      throw cause;
    });
    check();
    if ("messages" in answer)
      for (const message of answer.messages) this.#outbox.messageArrived(this.#channel, message);
    return answer;
  }

  /** Applies the records since the last page was asked for. */
  #replay(apply: (record: Publication) => void): void {
    for (const record of this.#heard ?? []) apply(record);
    this.#heard = undefined;
  }

  async #extend(timeline: Timeline, side: Side, limit: number): Promise<void> {
    const edge = () => (side === "older" ? timeline.from : timeline.to);
    while (timeline.has(side)) {
      const offset = edge();
      const window = side === "older" ? { before: offset } : { after: offset };
      try {
        const page = await this.#ask("messages", { channel: this.#channel, limit, ...window });
        // A full timeline has dropped messages meanwhile, so the page would leave a hole.
        if (offset !== edge()) continue;
        timeline.addPage(page, side);
        this.#replay((record) => timeline.apply(record, this.#socket.status.user));
        return;
      } finally {
        this.#heard = undefined;
      }
    }
  }

  async #reload(): Promise<void> {
    const oldest = this.#skipsToEnd ? undefined : this.timeline.messages[0];
    this.#skipsToEnd = false;
    if (!this.isLoaded) await this.#open();
    else await this.#replace(() => (oldest ? this.#loadAgain(oldest.offset) : this.#loadFirst({})));
    if (this.#wantsQuiet && this.hasHistory && this.isLoaded) await this.#loadQuiet();
  }

  async #open(): Promise<void> {
    const generation = this.#generation;
    const read = this.#around === "unread" ? await this.#markerBeforeUnread() : undefined;
    if (generation !== this.#generation) return;
    // The page can have jumped elsewhere meanwhile.
    const around = this.#around;
    await this.#replace(async () => {
      if (around !== "unread") return this.#loadFirst({ around });
      if (read === undefined) return this.#loadFirst({});
      const next = await this.#loadFirst({ around: read + 1 });
      const me = this.#socket.status.user;
      this.firstUnread = next.messages.find(({ offset, user }) => offset > read && user !== me)?.offset;
      return next;
    });
  }

  /** Returns `undefined` if nothing is unread. Asks the cluster, because the list's row can be from before a time offline. */
  async #markerBeforeUnread(): Promise<number | undefined> {
    const channel = this.#channel;
    const row = (await this.#socket.call("conversation", { channel }).catch(tolerate))?.conversation;
    return row?.unread ? Math.max(row.read, this.#rows.get(channel)?.read ?? 0) : undefined;
  }

  /** Begins a new timeline. If `window` has no message, it has the newest ones. */
  async #loadFirst(window: Window, limit = PAGE_MESSAGES): Promise<Timeline> {
    const page = await this.#ask("messages", { channel: this.#channel, limit, ...window });
    const isMissed = page.more_after || (window.after !== undefined && page.more_before);
    if (page.messages.length === 0 && isMissed) return this.#loadFirst({});
    const next = new Timeline();
    next.addPage(page);
    next.isLookingBack = window.around !== undefined;
    this.#replay((record) => next.apply(record, this.#socket.status.user));
    this.#next = next;
    return next;
  }

  /** Loads the same part of the chat again, from its `oldest` message on, so that the reader keeps their place. */
  async #loadAgain(oldest: number): Promise<Timeline> {
    const shown = this.timeline;
    const count = shown.messages.length;
    const followsEnd = !shown.hasNewer && !shown.isLookingBack;
    const most = shown.hasNewer ? count : MAX_MESSAGES;
    const next = await this.#loadFirst({ after: oldest - 1 }, Math.min(most, MAX_PAGE_MESSAGES));
    const { from } = next;
    while (next.to < shown.to) {
      const room = followsEnd ? MAX_PAGE_MESSAGES : most - next.messages.length;
      if (room <= 0 || (!followsEnd && next.from !== from)) break;
      await this.#extend(next, "newer", Math.min(room, MAX_PAGE_MESSAGES));
    }
    // Messages have gone, or earlier ones have become visible.
    const missing = Math.min(shown.hasOlder ? count : Infinity, PAGE_MESSAGES) - next.messages.length;
    if (missing > 0) await this.#extend(next, "older", missing);
    next.isLookingBack = shown.isLookingBack;
    return next;
  }

  /** Replaces the timeline by the one that `load` returns. */
  async #replace(load: () => Promise<Timeline>): Promise<void> {
    try {
      this.timeline = await load();
      this.hasHistory = true;
    } catch (cause) {
      if (errorOf(cause).code !== "denied") throw cause;
      if (this.hasHistory) this.timeline = new Timeline();
      this.hasHistory = false;
      this.#replay((record) => this.timeline.apply(record, this.#socket.status.user));
    } finally {
      this.#next = undefined;
      this.#heard = undefined;
    }
    this.isLoaded = true;
    this.error = undefined;
    this.#hub.changed();
  }

  #applyQuiet(record: Publication): void {
    this.quiet.apply(record, this.#socket.status.user);
    this.quiet.dropBelow(this.quiet.end - QUIET_OFFSETS + 1);
  }

  /** Asks only for the offsets at which the timeline has no message. */
  async #loadQuiet(): Promise<void> {
    const { messages, end } = this.timeline;
    const ordinary = new Set(messages.map((message) => message.offset));
    const newest = Array.from({ length: QUIET_OFFSETS }, (_, at) => end - at);
    const gaps = newest.filter((offset) => offset >= this.#feed.start && !ordinary.has(offset));
    const before = (gaps[0] ?? 0) + 1;
    const limit = before - (gaps.at(-1) ?? before);
    try {
      const page = limit > 0 ? await this.#ask("history", { channel: this.#channel, before, limit }) : undefined;
      this.quiet = new Timeline("quiet");
      this.quiet.end = end;
      for (const record of page?.publications ?? []) this.#applyQuiet(record);
      this.#replay((record) => this.#applyQuiet(record));
    } finally {
      this.#heard = undefined;
    }
  }
}
