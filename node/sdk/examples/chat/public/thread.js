// One open conversation or room: its subscription, its history and its read marker.

/** @import { SubscribedContext } from "centrifuge" */
/** @import { News, Publication } from "./types.js" */
import { call, client, me, report } from "./connection.js";
import { list } from "./list.js";
import { otherOf } from "./names.js";
import { outbox } from "./outbox.js";
import { Presence } from "./presence.js";
import { react, Timeline } from "./timeline.js";

const PAGE = 50;
/** A page can consist of reactions only. After this many such pages, the user must ask for older ones. */
const MAX_EMPTY_PAGES = 10;

/** Sends the event `change`, and the event `message` with each new publication as its `detail`. */
export class Thread extends EventTarget {
  timeline = new Timeline();
  /** Whether Wiber refuses the subscription, as it does after the user was kicked. */
  isRefused = false;
  /** Whether the user blocks the other person. */
  isBlocked = false;
  /** The first offset that the user may see. */
  #start = 1;
  /** @type {string | undefined} */
  #epoch;
  #marked = 0;
  #subscription;
  #closed = new AbortController();

  /** @param {string} channel */
  constructor(channel) {
    super();
    this.channel = channel;
    this.other = otherOf(channel, me);
    this.#subscription = client
      .newSubscription(channel, { joinLeave: this.other !== undefined })
      .on("subscribed", (context) => this.#subscribed(context))
      .on("publication", ({ offset, ...rest }) => offset && this.#receive({ offset, ...rest }))
      .on("unsubscribed", () => this.#refused());
    this.presence = new Presence(this.#subscription, this.other, () => this.#changed());
    this.#subscription.subscribe();

    const { signal } = this.#closed;
    list.addEventListener("news", (event) => this.#hear(/** @type {CustomEvent} */ (event).detail), { signal });
    list.addEventListener("change", () => this.#listChanged(), { signal });
    outbox.addEventListener("change", () => this.#changed(), { signal });
  }

  close() {
    this.#closed.abort();
    client.removeSubscription(this.#subscription);
  }

  get row() {
    return list.rows.get(this.channel);
  }

  /** Returns the stored messages, with the user's unsent reactions, and the user's unsent messages. */
  contents() {
    const [messages, stored] = [this.timeline.messages(), this.timeline.idsOf(me)];
    const unsent = outbox.entries().filter(({ send }) => send.channel === this.channel && !stored.has(send.id));
    for (const { send, refusal } of unsent) if (send.quiet && !refusal) react(messages, me, send.data);
    return { messages: [...messages.values()], unsent: unsent.filter(({ send, refusal }) => !send.quiet || refusal) };
  }

  /** @param {{ data: unknown, quiet?: boolean }} message */
  send({ data, quiet }) {
    const seen = Math.max(this.timeline.end, this.#start - 1, this.row?.read ?? 0);
    outbox.add({ channel: this.channel, data, quiet, seen, epoch: this.#epoch });
  }

  /**
   * @param {number} to The offset of a message.
   * @param {string} emoji
   * @param {boolean} on
   */
  react(to, emoji, on) {
    this.send({ data: { emoji, to, on }, quiet: true });
  }

  markRead() {
    const { end: offset, isLoaded } = this.timeline;
    if (!isLoaded || offset <= Math.max(this.#marked, this.row?.read ?? 0)) return;
    this.#marked = offset;
    call("read", { channel: this.channel, offset, epoch: this.#epoch }).catch(report);
  }

  /** Loads the newest page of the history, or the one before the loaded pages. */
  async load() {
    const { channel, timeline } = this;
    for (let page = 0; page < MAX_EMPTY_PAGES; page++) {
      const { publications, more } = await call("history", { channel, before: timeline.moreBefore, limit: PAGE });
      for (const publication of publications) timeline.add(publication);
      timeline.moreBefore = more ? publications[0]?.offset : undefined;
      if (!more || publications.some(({ tags }) => !tags?.quiet)) break;
    }
    timeline.isLoaded = true;
    this.#changed();
  }

  /** @param {SubscribedContext} context */
  #subscribed({ recovered, data, streamPosition }) {
    if (!recovered || data.start !== this.#start) this.#reload();
    this.#start = data.start;
    this.#epoch = streamPosition?.epoch;
    this.isRefused = false;
    this.isBlocked = data.blocked === true;
    this.#changed();
  }

  #reload() {
    this.timeline = new Timeline();
    this.#marked = 0;
    this.load().catch(report);
  }

  /** @param {Publication} publication */
  #receive(publication) {
    this.timeline.add(publication);
    this.dispatchEvent(new CustomEvent("message", { detail: publication }));
    this.#changed();
  }

  #refused() {
    this.isRefused = true;
    this.timeline = new Timeline();
    this.#start = 0; // so that a later subscription loads the history again
    this.#changed();
  }

  /** @param {News} news */
  #hear({ type, channel }) {
    if (channel !== this.channel) return;
    if (type === "blocked" || type === "unblocked") this.isBlocked = type === "blocked";
    if (type === "deleted") this.#reload(); // the whole topic is deleted
    this.#changed();
  }

  #listChanged() {
    if (this.isRefused && this.row) this.#subscription.subscribe(); // the user was added again
    this.#changed();
  }

  #changed() {
    if (!this.#closed.signal.aborted) this.dispatchEvent(new Event("change"));
  }
}
