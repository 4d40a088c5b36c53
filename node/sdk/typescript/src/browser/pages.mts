/** Loads the messages of one thread, one page at a time, while the chat's records go on arriving. */

import { ChatError, errorOf, optional, type Problem, problemOf } from "./errors.mjs";
import type { Feed, Follower } from "./feed.mjs";
import type { Hub } from "./hub.mjs";
import type { Socket } from "./socket.mjs";
import { type Side, Timeline } from "./timeline.mjs";
import type { ThreadOptions } from "./types.mjs";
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
  /** False if the user may not read the history. The thread then has only what arrives while it is open. */
  #hasHistory = true;
  /** Takes the place of `timeline` once it is loaded. */
  #next: Timeline | undefined;
  /** The records that have arrived since a page was asked for. The timeout of a call bounds them. */
  #heard: Publication[] | undefined;
  #turn = Promise.resolve();
  #isReloadDue = false;
  readonly #awaitingLoad: (() => void)[] = [];
  /** Rises when running loads become useless. */
  #generation = 0;
  #around: number | undefined;
  readonly #wantsQuiet: boolean;
  readonly #hub: Hub;
  readonly #socket: Socket;
  readonly #feed: Feed;
  readonly #channel: string;
  readonly #reloadSoon: () => void;

  constructor(parts: { hub: Hub; socket: Socket; feed: Feed }, channel: string, options: ThreadOptions) {
    this.#hub = parts.hub;
    this.#socket = parts.socket;
    this.#feed = parts.feed;
    this.#channel = channel;
    this.#around = offsetOf(options.around);
    this.#wantsQuiet = options.quiet === true;
    this.#reloadSoon = parts.hub.throttled(RELOAD_PAUSE_MS, () => this.#queueReload());
  }

  receive(record: Publication): void {
    const me = this.#socket.status.user;
    this.#heard?.push(record);
    this.#next?.apply(record, me);
    if (this.isLoaded) this.timeline.apply(record, me);
    if (this.#wantsQuiet) this.#applyQuiet(record);
  }

  refresh(cause?: "gap"): void {
    if (cause && !this.#hasHistory) this.timeline = new Timeline();
    this.timeline.dropBelow(this.#feed.start);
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
    this.endWaits();
  }

  /** Calls that come while a page is loading add one page each. */
  extend(side: Side): Promise<void> {
    return this.#inTurn(async () => {
      const { timeline } = this;
      timeline.isLookingBack = side === "older";
      await this.#extend(timeline, side, PAGE_MESSAGES);
    });
  }

  /** Without an offset, jumps to the newest messages. */
  jumpTo(offset?: number): Promise<void> {
    const around = offsetOf(offset);
    this.#around = around;
    this.timeline.isLookingBack = around !== undefined;
    const jump = () =>
      this.#inTurn(async () => {
        const { from, to, hasNewer } = this.timeline;
        const isElsewhere = around === undefined ? hasNewer : around < from || around > to;
        if (this.isLoaded ? isElsewhere : this.error) await this.#replace({ around }, []);
      });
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
    const before = () => {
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
    return answer;
  }

  /** Applies the records since the last page was asked for. */
  #replay(apply: (record: Publication) => void): void {
    for (const record of this.#heard ?? []) apply(record);
    this.#heard = undefined;
  }

  async #extend(timeline: Timeline, side: Side, limit: number): Promise<void> {
    const edge = () => (side === "older" ? timeline.from : timeline.to);
    while (side === "older" ? timeline.hasOlder : timeline.hasNewer) {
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

  /** Loads the same part of the chat again, so that the reader keeps their place. */
  async #reload(): Promise<void> {
    const { hasNewer, to, messages } = this.timeline;
    const opening = this.isLoaded || this.#around === undefined ? {} : { around: this.#around };
    await this.#replace(hasNewer ? { before: to + 1 } : opening, messages);
    if (this.#wantsQuiet && this.#hasHistory) await this.#loadQuiet();
  }

  async #replace(window: Window, shown: readonly { offset: number }[]): Promise<void> {
    const next = new Timeline();
    const oldest = shown[0]?.offset ?? Infinity;
    const limitFor = (count: number) => Math.min(Math.max(count, PAGE_MESSAGES), MAX_PAGE_MESSAGES);
    try {
      const page = await this.#ask("messages", { channel: this.#channel, limit: limitFor(shown.length), ...window });
      if (page.more_after && page.messages.length === 0) return await this.#replace({}, []);
      next.addPage(page);
      this.#replay((record) => next.apply(record, this.#socket.status.user));
      this.#next = next;
      // A reader who is at the oldest message must keep it, although newer ones have come.
      const most = this.timeline.isLookingBack ? shown.length + MAX_PAGE_MESSAGES : shown.length;
      for (let count = 0; next.hasOlder && next.from > oldest && next.messages.length > count;) {
        count = next.messages.length;
        if (count < most) await this.#extend(next, "older", limitFor(shown.length - count));
      }
      next.isLookingBack = this.timeline.isLookingBack || window.around !== undefined;
      this.timeline = next;
      this.#hasHistory = true;
    } catch (cause) {
      if (errorOf(cause).code !== "denied") throw cause;
      if (this.#hasHistory) this.timeline = new Timeline();
      this.#hasHistory = false;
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

  async #loadQuiet(): Promise<void> {
    try {
      const { publications, offset } = await this.#ask("history", { channel: this.#channel, limit: QUIET_OFFSETS });
      this.quiet = new Timeline("quiet");
      this.quiet.end = offset;
      for (const record of publications) this.#applyQuiet(record);
      this.#replay((record) => this.#applyQuiet(record));
    } finally {
      this.#heard = undefined;
    }
  }
}
