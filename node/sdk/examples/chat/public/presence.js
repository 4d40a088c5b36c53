// Who types in a channel, and whether the other person of a conversation has it open. Wiber stores neither.

/** @import { Subscription } from "centrifuge" */
import { client, me, report, retried } from "./connection.js";

const TYPING_EVERY_MS = 2000;
const TYPING_SHOWN_MS = 3000;

export class Presence {
  isOtherHere = false;
  /** @type {string | undefined} */
  typist;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #typedAt = 0;
  #channel;
  #onChange;

  /**
   * @param {Subscription} subscription
   * @param {string | undefined} other
   * @param {() => void} onChange
   */
  constructor(subscription, other, onChange) {
    this.#channel = subscription.channel;
    this.#onChange = onChange;
    subscription.on("publication", ({ info, tags }) => {
      if (tags?.event === "typing" && info?.user !== me) this.#showTypist(info?.user);
      else if (info?.user === this.typist) this.#showTypist(undefined);
    });
    if (other === undefined) return;
    const look = () => this.#lookFor(other);
    subscription.on("subscribed", look).on("join", look).on("leave", look);
  }

  /** Tells the others that the user types. */
  type() {
    if (Date.now() - this.#typedAt < TYPING_EVERY_MS) return;
    this.#typedAt = Date.now();
    client.rpc("typing", { channel: this.#channel }).catch(console.debug); // a repeat would come too late
  }

  /** @param {string | undefined} user */
  #showTypist(user) {
    this.typist = user;
    clearTimeout(this.#timer);
    if (user !== undefined) this.#timer = setTimeout(() => this.#showTypist(undefined), TYPING_SHOWN_MS);
    this.#onChange();
  }

  /** @param {string} other */
  async #lookFor(other) {
    const answer = await retried(() => client.presence(this.#channel)).catch(report);
    this.isOtherHere = Object.values(answer?.clients ?? {}).some(({ user }) => user === other);
    this.#onChange();
  }
}
