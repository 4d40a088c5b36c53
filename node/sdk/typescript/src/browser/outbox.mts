/**
 * The user's changes that the cluster has not confirmed yet. They are also saved, so they survive the tab.
 *
 * Any tab may send any saved change, and all do so in the same order. Only a change that could undo another needs a claim.
 */

import type { Change, Request } from "./change.mjs";
import { deliver } from "./deliver.mjs";
import { ChatError, errorOf, optional, type Problem, problemOf, SIGNED_OUT } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import { newId } from "./json.mjs";
import type { Saved } from "./saved.mjs";
import type { Attempts, Socket } from "./socket.mjs";
import { Claims } from "./tabs.mjs";
import type { Position, Publication } from "./wire.mjs";

const MAX_CHANGES = 2_000;
const MAX_CHARACTERS = 8 << 20;
/** A confirmed change shows for at most this long, while its news or its record is on the way. */
const AWAIT_NEWS_MS = 2_000;
const AWAIT_RECORD_MS = 30_000;
/** An idle tab leaves another tab's change alone for this long. */
const TAKE_OVER_MS = 2_000;
/** At most this many refused changes stay, besides messages. The user's next change drops older ones. */
const MAX_REFUSED = 20;
const NO_STORAGE: Problem = { code: "storage", message: "there is no storage, or the user is not known yet" };

interface Entry {
  change: Change;
  size: number;
  isSaved: boolean;
  isWrittenHere?: boolean;
  settle?: (error?: ChatError) => void;
}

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
  readonly #claims = new Claims();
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
    const id = key && this.#saved?.idOf(key);
    if (id) this.#readSaved(id);
    else if (key === null) this.dropAll(new ChatError("closed", "the storage was cleared"), (entry) => entry.isSaved);
    else return;
    this.#hub.after(TAKE_OVER_MS, () => this.#pump());
  }

  add(request: Request & Pick<Change, "tries">): Promise<void> {
    if (this.#hub.isClosed) return optional(Promise.reject(new ChatError("closed", "the chat is closed")));
    if (request.method === "read") {
      this.#dropPassedMarkers(request);
    } else {
      this.#readStorage();
      this.refusal = undefined;
      this.#dropRefusals(request);
      // The storage may have room again.
      for (const entry of this.#entries.values())
        if (!entry.isSaved && !entry.change.error && !this.#save(entry)) break;
    }
    this.#lastTime = Math.max(Date.now(), this.#lastTime + 1);
    const change: Change = { ...request, id: "id" in request.args ? request.args.id : newId(), time: this.#lastTime };
    const entry: Entry = { change, size: JSON.stringify(request).length, isSaved: false };
    const outcome = new Promise<void>((resolve, reject) => {
      entry.settle = (error) => (error ? reject(error) : resolve());
    });
    const noRoom = this.#roomError(entry);
    if (noRoom) {
      this.#takeBack(entry, noRoom);
    } else {
      this.#entries.set(change.id, entry);
      if (this.#socket.status.state === "connected") this.#claims.hold(change);
      const tooLarge = this.#socket.sizeError(change.args);
      if (tooLarge) this.#refuse(entry, tooLarge);
      if (!tooLarge || change.method === "send") this.#save(entry);
      else change.unsaved = change.error;
    }
    this.#pump();
    return optional(outcome);
  }

  /** Keeps the id, so that an earlier copy is still recognised. */
  retry(id: string, position: Position): Promise<void> {
    const change = this.#entries.get(id)?.change;
    if (change?.method !== "send" || !change.error || this.#hub.isClosed) return Promise.resolve();
    this.discard(id);
    const { channel, args, tries } = change;
    if (change.isOld) return this.add({ channel, method: "send", args, tries });
    return this.add({ channel, method: "send", args: { ...args, ...position } });
  }

  discard(id: string): void {
    const entry = this.#entries.get(id);
    if (entry) this.#remove(entry, new ChatError("closed", "the change was discarded"));
  }

  dropAll(error: ChatError, isMeant: (entry: { isSaved: boolean }) => boolean = () => true): void {
    for (const entry of this.#entries.values()) if (isMeant(entry)) this.#takeBack(entry, error);
  }

  /** A stored message confirms its change, too. On a slow link, the answer can come too late. */
  messageArrived(channel: string, { offset, user, id = "" }: { offset: number; user?: string | null; id?: string }) {
    const entry = user === this.#socket.status.user ? this.#entries.get(id) : undefined;
    if (entry?.change.method === "send" && entry.change.channel === channel) this.#confirm(entry, offset);
  }

  recordArrived(channel: string, { offset = 0, info, tags }: Publication): void {
    this.messageArrived(channel, { offset, user: info?.user, id: tags?.id });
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

  /** Drops all changes. This tab may have saved one after another tab has cleared the storage. */
  signOut(): void {
    for (const entry of this.#entries.values())
      if (entry.isWrittenHere || entry.change.unsaved) this.#remove(entry, SIGNED_OUT);
    this.#entries.clear();
    this.#done.clear();
  }

  #roomError(added: Entry): ChatError | undefined {
    const { state, user } = this.#socket.status;
    if (state === "disconnected" && user === undefined) return SIGNED_OUT;
    let size = added.size;
    for (const entry of this.#entries.values()) size += entry.size;
    if (this.#entries.size < MAX_CHANGES && size <= MAX_CHARACTERS) return undefined;
    if (added.size > MAX_CHARACTERS) return new ChatError("limit", "the message is too large");
    return new ChatError("limit", "the outbox is full: wait until it is sent, or discard messages");
  }

  /** Drops the oldest refused changes, and the refused edits that `request` replaces. */
  #dropRefusals({ method, channel, args }: Request): void {
    const target = method === "edit" || method === "delete" ? args.offset : undefined;
    const refused = this.changes.filter((change) => change.error && change.method !== "send");
    for (const [at, change] of refused.entries()) {
      const isReplaced = change.method === "edit" && change.channel === channel && change.args.offset === target;
      if (isReplaced || at < refused.length - MAX_REFUSED) this.discard(change.id);
    }
  }

  /** Only the furthest read marker of a chat must leave. */
  #dropPassedMarkers(request: Request & { method: "read" }): void {
    const lane = laneOf(request);
    for (const entry of this.#entries.values()) {
      const { change } = entry;
      const isPassed = change.method === "read" && change.args.offset <= request.args.offset;
      if (isPassed && laneOf(change) === lane && change !== this.#running.get(lane)) this.#remove(entry);
    }
  }

  /** Returns whether the storage has the change as it is now. */
  #save(entry: Entry): boolean {
    const failure = this.#saved ? this.#saved.put(entry.change) : NO_STORAGE;
    entry.isSaved ||= !failure;
    entry.isWrittenHere = true;
    entry.change.unsaved = entry.isSaved ? undefined : failure;
    return !failure;
  }

  #remove(entry: Entry, error?: ChatError): void {
    if (this.#isOpen(entry)) {
      this.#entries.delete(entry.change.id);
      if (entry.change.error === this.refusal?.problem) this.refusal = undefined;
      if (entry.isSaved) this.#saved?.remove(entry.change.id);
    }
    entry.settle?.(error);
    this.#hub.changed();
  }

  #isOpen(entry: Entry): boolean {
    return this.#entries.get(entry.change.id) === entry;
  }

  /** Learns which changes other tabs have added or ended. */
  #readStorage(): void {
    const ids = this.#saved?.ids();
    if (!ids) return;
    const known = [...this.#entries.values()].filter((entry) => entry.isSaved).map((entry) => entry.change.id);
    const differing = new Set(ids);
    for (const id of known) if (!differing.delete(id)) differing.add(id);
    for (const id of differing) this.#readSaved(id);
  }

  /** Learns what other tabs have done with a change. */
  #readSaved(id: string): void {
    const entry = this.#entries.get(id);
    const saved = entry?.isSaved === false ? undefined : this.#saved?.get(id);
    if (saved === null && entry) {
      if (entry.change.method === "send" || entry.change.error) this.#remove(entry);
      else this.#confirm(entry, undefined);
    }
    if (!saved) return;
    this.#lastTime = Math.max(this.#lastTime, saved.time);
    if (!entry) {
      this.#entries.set(id, { change: saved, size: JSON.stringify(saved).length, isSaved: true });
    } else if (saved.time > entry.change.time) {
      entry.change = saved;
    } else {
      entry.change.tries = Math.max(entry.change.tries ?? 0, saved.tries ?? 0);
      entry.change.claim = saved.claim;
      if (saved.error && !entry.change.error) this.#refuse(entry, new ChatError(saved.error.code, saved.error.message));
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
      const waitMs = entry.isSaved && this.#claims.take(change, () => this.#save(entry));
      if (waitMs) return waitMs;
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

  /** A refused change stays until the user decides, so that no text is lost, and a later tab can tell of it. */
  #refuse(entry: Entry, error: ChatError): void {
    const { method, channel } = entry.change;
    if (method === "read") {
      this.#remove(entry, error);
      return;
    }
    const problem = problemOf(error);
    Object.assign(entry.change, { waiting: undefined, error: problem });
    if (method !== "send") this.refusal = { channel, problem };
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
