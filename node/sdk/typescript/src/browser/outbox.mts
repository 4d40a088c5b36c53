/**
 * The user's changes that the cluster has not confirmed yet. Messages are also saved, so they survive the tab.
 *
 * Any tab may send any saved message, and all do so in the same order. That needs no lock, because the cluster recognises
 * a repeat. Other changes stay with their tab, because a late repeat of one could undo a later one.
 */

import type { Change, Request } from "./change.mjs";
import { deliver } from "./deliver.mjs";
import { ChatError, errorOf, optional, type Problem, problemOf } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import type { Saved } from "./saved.mjs";
import type { Attempts, Socket } from "./socket.mjs";
import type { Position, Publication } from "./wire.mjs";

const MAX_CHANGES = 2_000;
const MAX_CHARACTERS = 8 << 20;
/** A confirmed change shows for at most this long, while its news or its record is on the way. */
const AWAIT_NEWS_MS = 2_000;
const AWAIT_RECORD_MS = 30_000;
/** An idle tab leaves another tab's message alone for this long. */
const TAKE_OVER_MS = 2_000;

interface Entry {
  change: Change;
  size: number;
  isSaved: boolean;
  settle?: (error?: ChatError) => void;
}

export const newId = () => crypto.getRandomValues(new Uint32Array(3)).join("-");

/** The changes of one lane leave in order. So do all changes of a chat, but one that the cluster lets wait holds up
 * only its lane, and so no block or deletion. */
const laneOf = ({ method, channel }: Request) => `${method === "unblock" ? "block" : method} ${channel}`;

export class Outbox {
  /** The last change that was taken back, until the user makes the next one. */
  refusal: { channel: string; problem: Problem } | undefined;
  #saved: Saved | undefined;
  #lastTime = 0;
  readonly #entries = new Map<string, Entry>();
  /** Confirmed changes. They count towards no limit. */
  readonly #done = new Set<Change>();
  readonly #running = new Map<string, Change>();
  readonly #hub: Hub;
  readonly #socket: Socket;

  constructor(hub: Hub, socket: Socket) {
    this.#hub = hub;
    this.#socket = socket;
  }

  /** Returns the changes in the order in which the user has made them. */
  get changes(): Change[] {
    const open = Array.from(this.#entries.values(), (entry) => entry.change);
    return [...this.#done, ...open].sort((one, other) => one.time - other.time || (one.id < other.id ? -1 : 1));
  }

  /** Takes over what earlier tabs have left, and saves what the user has written before their name was known. */
  attach(saved: Saved): void {
    this.#saved = saved;
    for (const entry of this.#entries.values()) this.#save(entry);
    this.#readStorage();
    this.#pump();
  }

  /** Another tab has changed a key of the storage, or all keys. */
  storageChanged(key: string | null): void {
    const prefix = this.#saved?.prefix;
    if (!prefix || key?.startsWith(prefix) === false) return;
    if (key) this.#readSaved(key.slice(prefix.length));
    else this.dropAll(new ChatError("closed", "the storage was cleared"), (entry) => entry.isSaved);
    this.#hub.after(TAKE_OVER_MS, () => this.#pump());
  }

  add(request: Request): Promise<void> {
    if (request.method === "send") this.#readStorage();
    // Only the newest read marker of a chat must leave.
    if (request.method === "read") this.#dropWaiting(laneOf(request));
    else this.refusal = undefined;
    this.#lastTime = Math.max(Date.now(), this.#lastTime + 1);
    const change = { ...request, id: "id" in request.args ? request.args.id : newId(), time: this.#lastTime };
    const entry: Entry = { change, size: JSON.stringify(request).length, isSaved: false };
    const outcome = new Promise<void>((resolve, reject) => {
      entry.settle = (error) => (error ? reject(error) : resolve());
    });
    const noRoom = this.#roomError(entry);
    if (noRoom) {
      this.#takeBack(entry, noRoom);
    } else {
      this.#entries.set(change.id, entry);
      const tooLarge = this.#socket.sizeError(change.args);
      if (tooLarge) this.#refuse(entry, tooLarge);
      else this.#save(entry);
    }
    this.#pump();
    return optional(outcome);
  }

  /** Keeps the id, so that an earlier copy is still recognised. */
  retry(id: string, position: Position): Promise<void> {
    const change = this.#entries.get(id)?.change;
    if (change?.method !== "send" || !change.error) return Promise.resolve();
    this.discard(id);
    return this.add({ channel: change.channel, method: "send", args: { ...change.args, ...position } });
  }

  discard(id: string): void {
    const entry = this.#entries.get(id);
    if (entry) this.#remove(entry, new ChatError("closed", "the message was discarded"));
  }

  dropAll(error: ChatError, isMeant: (entry: { isSaved: boolean }) => boolean = () => true): void {
    for (const entry of this.#entries.values()) if (isMeant(entry)) this.#takeBack(entry, error);
  }

  /** A message's record confirms it, too. On a slow link, its answer can come too late. */
  recordArrived(channel: string, { offset = 0, info, tags }: Publication): void {
    const entry = info?.user === this.#socket.status.user ? this.#entries.get(tags?.id ?? "") : undefined;
    if (entry?.change.method === "send" && entry.change.channel === channel) this.#confirm(entry, offset);
    for (const change of this.#done) {
      if (change.channel === channel && (change.storedAt ?? Infinity) < offset) this.#done.delete(change);
    }
  }

  /** News have brought the row, so confirmed changes need no longer be applied to it. */
  rowArrived(channel: string): void {
    for (const change of this.#done) {
      if (change.channel === channel && change.storedAt === undefined && change.method !== "delete")
        this.#done.delete(change);
    }
  }

  close(): void {
    for (const entry of this.#entries.values()) entry.settle?.(new ChatError("closed", "the chat is closed"));
  }

  #roomError(added: Entry): ChatError | undefined {
    if (this.#hub.isClosed) return new ChatError("closed", "the chat is closed");
    const { state, user } = this.#socket.status;
    if (state === "disconnected" && user === undefined) return new ChatError("signed_out", "nobody is signed in");
    let size = added.size;
    for (const entry of this.#entries.values()) size += entry.size;
    if (this.#entries.size < MAX_CHANGES && size <= MAX_CHARACTERS) return undefined;
    if (added.size > MAX_CHARACTERS) return new ChatError("limit", "the message is too large");
    return new ChatError("limit", "the outbox is full: wait until it is sent, or discard messages");
  }

  #dropWaiting(lane: string): void {
    for (const entry of this.#entries.values()) {
      if (laneOf(entry.change) === lane && entry.change !== this.#running.get(lane)) this.#remove(entry);
    }
  }

  #save(entry: Entry): void {
    if (entry.change.method === "send" && this.#saved?.put(entry.change)) entry.isSaved = true;
  }

  #remove(entry: Entry, error?: ChatError): void {
    if (this.#isOpen(entry)) {
      this.#entries.delete(entry.change.id);
      if (entry.isSaved) this.#saved?.remove(entry.change.id);
    }
    entry.settle?.(error);
    this.#hub.changed();
  }

  #isOpen(entry: Entry): boolean {
    return this.#entries.get(entry.change.id) === entry;
  }

  #readStorage(): void {
    const known = [...this.#entries.values()].filter((entry) => entry.isSaved).map((entry) => entry.change.id);
    for (const id of new Set([...known, ...(this.#saved?.ids() ?? [])])) this.#readSaved(id);
  }

  /** Learns what other tabs have done with a message. */
  #readSaved(id: string): void {
    const entry = this.#entries.get(id);
    const saved = entry?.isSaved === false ? undefined : this.#saved?.get(id);
    if (saved === null && entry) this.#remove(entry);
    if (!saved) return;
    this.#lastTime = Math.max(this.#lastTime, saved.time);
    if (!entry) {
      this.#entries.set(id, { change: saved, size: JSON.stringify(saved).length, isSaved: true });
    } else if (saved.time > entry.change.time) {
      entry.change = saved;
    } else {
      entry.change.tries = Math.max(entry.change.tries ?? 0, saved.tries ?? 0);
      entry.change.error ??= saved.error;
      if (saved.error) entry.settle?.(new ChatError(saved.error.code, saved.error.message));
    }
    this.#hub.changed();
  }

  #pump(): void {
    this.#hub.changed();
    if (this.#hub.isClosed) return;
    const held = new Set<string>();
    for (const change of this.changes) {
      const entry = this.#entries.get(change.id);
      if (entry?.change !== change || change.error) continue;
      const lane = laneOf(change);
      const isBehind = this.#running.has(lane) && this.#running.get(lane) !== change;
      if (!this.#running.has(lane) && !held.has(change.channel)) void this.#run(entry);
      if (!change.waiting && !isBehind) held.add(change.channel);
    }
  }

  async #run(entry: Entry): Promise<void> {
    const { change } = entry;
    this.#running.set(laneOf(change), change);
    const isWanted = () => {
      if (entry.isSaved) this.#readSaved(change.id);
      return this.#isOpen(entry) && entry.change === change && !change.error && !this.#hub.isClosed;
    };
    const before = () => {
      if (!isWanted()) throw new ChatError("closed", "the change has ended otherwise");
      change.tries = (change.tries ?? 0) + 1;
      this.#save(entry);
    };
    const failed = (problem: Problem) => {
      change.waiting = problem.code === "busy" ? problem : undefined;
      this.#pump();
    };
    try {
      const offset = await this.#call(change, { before, failed });
      this.#confirm(entry, offset);
    } catch (cause) {
      if (isWanted()) this.#refuse(entry, errorOf(cause));
    }
    this.#running.delete(laneOf(change));
    this.#pump();
  }

  /** Returns the offset of the change's record, if it is of a kind that has one. */
  async #call(change: Change, attempts: Attempts): Promise<number | null | undefined> {
    if (change.method === "send") return deliver(this.#socket, change, attempts);
    const result = await this.#socket.call(change.method, change.args, attempts);
    return "offset" in result ? (result.offset as number | null) : undefined;
  }

  #confirm(entry: Entry, offset: number | null | undefined): void {
    const done = { ...entry.change, isDone: true, waiting: undefined, storedAt: offset === null ? 0 : offset };
    if (!this.#isOpen(entry)) return;
    this.#remove(entry);
    this.#done.add(done);
    this.#hub.after(offset ? AWAIT_RECORD_MS : AWAIT_NEWS_MS, () => {
      if (this.#done.delete(done)) this.#hub.changed();
    });
  }

  /** A message keeps its text until the user decides. */
  #refuse(entry: Entry, error: ChatError): void {
    if (entry.change.method !== "send") {
      this.#takeBack(entry, error);
      return;
    }
    Object.assign(entry.change, { waiting: undefined, error: problemOf(error) });
    if (entry.isSaved) this.#save(entry);
    entry.settle?.(error);
  }

  /** A user who has lost a chat needs no word about its read marker. */
  #takeBack(entry: Entry, error: ChatError): void {
    const { method, channel } = entry.change;
    if (method !== "read") this.refusal = { channel, problem: problemOf(error) };
    this.#remove(entry, error);
  }
}
