/** The subscription to one chat. The SDK allows only one, so all threads of the chat share it. */

import type { SubscribedContext, Subscription } from "centrifuge";
import { type Problem, problemOf } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import { byteLength } from "./json.mjs";
import type { Outbox } from "./outbox.mjs";
import { People } from "./people.mjs";
import type { Rows } from "./rows.mjs";
import type { Socket } from "./socket.mjs";
import type { News, Publication } from "./wire.mjs";

const MAX_CHANNEL_BYTES = 249;
/** After more missed records than this, threads load their messages anew instead. */
const MAX_RECOVERED = 300;
const DENIED = 103;
const RIGHT_LOST = 2000;

export interface Follower {
  /** False if the user may not read the history. The thread then has only what arrives while it is open. */
  readonly hasHistory: boolean;
  receive(record: Publication): void;
  /** Messages may have gone without a record. After a `gap`, records may be missing, too. */
  refresh(cause?: "gap"): void;
  /** What was loaded is of another history, or the user may no longer see it. */
  clear(): void;
  /** No first page will come, because the chat is closed. */
  endWaits(): void;
}

export class Feed {
  readonly followers = new Set<Follower>();
  readonly people: People;
  /** Why the user has no access. */
  denial: Problem | undefined;
  isBlocked = false;
  /** The first offset that the user may see. */
  start = 1;
  epoch: string | undefined;
  /** The chat's newest offset when the subscription began. */
  newest = 0;
  #end = 0;
  #subscription: Subscription | undefined;
  #hasPresence = false;
  /** Whether the user's rights may have grown since the subscription was asked for. */
  #mayHaveRights = false;
  readonly #hub: Hub;
  readonly #socket: Socket;
  readonly #outbox: Outbox;
  readonly #channel: string;

  constructor(
    { hub, socket, outbox, rows }: { hub: Hub; socket: Socket; outbox: Outbox; rows: Rows },
    channel: string,
  ) {
    this.#outbox = outbox;
    this.#hub = hub;
    this.#socket = socket;
    this.#channel = channel;
    this.people = new People(hub, socket, channel, () => rows.get(channel, []));
    this.#subscribe({ withPresence: true });
  }

  get isSubscribed(): boolean {
    return this.#subscription?.state === "subscribed";
  }

  close(): void {
    const subscription = this.#subscription ?? null;
    this.#subscription = undefined;
    this.#socket.client.removeSubscription(subscription?.removeAllListeners().on("error", console.debug) ?? null);
    this.people.forgetPresence();
  }

  hear(news: News): void {
    const { type, user } = news;
    if (type === "blocked" || type === "unblocked") this.isBlocked = type === "blocked";
    if (type === "joined" && user === this.#socket.status.user) this.catchUp();
    else if (type === "deleted" || news.shrunk) this.#refresh(type === "deleted" ? "gap" : undefined);
    this.people.hear(news);
  }

  /** The user's rights have changed, or news were missed. */
  catchUp(): void {
    this.#mayHaveRights = true;
    if (this.denial || (this.isSubscribed && !this.#hasPresence)) {
      this.#subscribe({ withPresence: true });
    } else if (this.isSubscribed) {
      this.#refresh();
      this.people.loadParticipants();
    }
  }

  #refresh(cause?: "gap"): void {
    for (const follower of this.followers) follower.refresh(cause);
  }

  #clear(): void {
    for (const follower of this.followers) follower.clear();
  }

  #subscribe({ withPresence }: { withPresence: boolean }): void {
    const channel = this.#channel;
    // The name can come from a page's address, and the gateway closes a socket for some texts.
    if (!/^[^#\p{Cs}]\P{Cs}*$/u.test(channel) || byteLength(channel) > MAX_CHANNEL_BYTES) {
      this.denial = { code: "invalid", message: "this is not the name of a conversation or a room" };
      return;
    }
    const since = this.epoch === undefined || this.denial ? undefined : { epoch: this.epoch, offset: this.#end };
    this.close();
    this.#hasPresence = withPresence;
    this.#mayHaveRights &&= !withPresence;
    this.#subscription = this.#socket.client
      .newSubscription(channel, { since, joinLeave: withPresence, maxResubscribeDelay: 5_000 })
      .on("subscribed", (context) => this.#subscribed(context))
      .on("subscribing", () => this.people.forgetPresence())
      .on("unsubscribed", ({ code, reason }) => this.#refused(code, reason))
      .on("publication", (record) => this.#receive(record))
      .on("join", ({ info }) => this.people.move(info.client, info.user))
      .on("leave", ({ info }) => this.people.move(info.client));
    this.#subscription.subscribe();
  }

  #subscribed({ recovered, data, streamPosition }: SubscribedContext): void {
    const { epoch, offset = 0 } = streamPosition ?? {};
    if (!recovered && this.epoch !== undefined && (epoch !== this.epoch || offset < this.#end)) this.#clear();
    this.epoch = epoch;
    this.#end = offset;
    this.newest = Math.max(offset, data?.end ?? 0);
    if (this.newest - offset > MAX_RECOVERED && [...this.followers].every((follower) => follower.hasHistory)) {
      this.#end = this.newest;
      this.#subscribe({ withPresence: this.#hasPresence });
      return;
    }
    this.start = data?.start ?? 1;
    this.isBlocked = data?.blocked === true;
    this.denial = undefined;
    // Also after a recovery, because a message that has expired meanwhile has left no record.
    this.#refresh(recovered ? undefined : "gap");
    if (this.#hasPresence) void this.people.loadPresence();
    if (!this.#socket.awaitsNews) this.people.loadParticipants();
    this.#hub.changed();
  }

  #receive(record: Publication): void {
    this.people.receive(record);
    if (record.offset) {
      this.#end = record.offset;
      for (const follower of this.followers) follower.receive(record);
      this.#outbox.recordArrived(this.#channel, record);
    }
    this.#hub.changed();
  }

  /** A user who has lost the right may have it again by now, or may lack only the right to see who is there. */
  #refused(code: number, message: string): void {
    if (code === DENIED && this.#hasPresence) {
      this.#subscribe({ withPresence: false });
    } else if (code === RIGHT_LOST || this.#mayHaveRights) {
      this.#subscribe({ withPresence: true });
    } else {
      this.close();
      this.denial = problemOf({ code, message });
      this.#clear();
    }
    this.#hub.changed();
  }
}
