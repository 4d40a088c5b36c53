// Messages that Wiber has not confirmed yet. They are kept in localStorage, so they survive closing the tab.
//
// Each message has its own key, so two tabs never overwrite each other's messages. Every tab sends all messages, in
// the same order. That needs no lock, because Wiber recognises a repeat by its `id` and `seen`.

/** @import { Refusal, Send } from "./types.js" */
import { call, me } from "./connection.js";

/** @typedef {{ send: Send, time: number, refusal?: Refusal }} Entry */

const PREFIX = `outbox:${encodeURIComponent(me)}:`;

class Outbox extends EventTarget {
  /**
   * The channels that this tab is sending to, each with the last temporary refusal.
   * @type {Map<string, Refusal | undefined>}
   */
  sending = new Map();

  /** Sends what earlier tabs have left. From now on, sends the event `change` for changes by any tab. */
  start() {
    addEventListener("storage", () => this.#changed());
    this.#changed();
  }

  /**
   * Returns the entries in the order in which the user wrote them.
   * @returns {Entry[]}
   */
  entries() {
    return Object.entries(localStorage)
      .filter(([key]) => key.startsWith(PREFIX))
      .map(([, json]) => JSON.parse(json))
      .sort((a, b) => a.time - b.time || a.send.id.localeCompare(b.send.id));
  }

  /**
   * Throws if the browser's storage is full.
   * @param {Omit<Send, "id">} message
   */
  add(message) {
    const id = crypto.getRandomValues(new Uint32Array(3)).join("-");
    const time = Math.max(Date.now(), (this.entries().at(-1)?.time ?? 0) + 1);
    localStorage.setItem(PREFIX + id, JSON.stringify({ send: { ...message, id }, time }));
    this.#changed();
  }

  /** @param {string} id */
  remove(id) {
    localStorage.removeItem(PREFIX + id);
    this.#changed();
  }

  /** Sends one message of each channel at a time, so that a message that must wait holds up no other channel. */
  #changed() {
    for (const entry of this.entries()) {
      if (!entry.refusal && !this.sending.has(entry.send.channel)) this.#send(entry);
    }
    this.dispatchEvent(new Event("change"));
  }

  /** @param {Entry} entry */
  async #send(entry) {
    const { channel, id } = entry.send;
    this.sending.set(channel, undefined);
    try {
      await call("send", entry.send, (refusal) => {
        this.sending.set(channel, refusal);
        this.dispatchEvent(new Event("change"));
      });
      localStorage.removeItem(PREFIX + id);
    } catch (refusal) {
      // Keep the text until the user decides, unless another tab has had the message confirmed meanwhile.
      if (localStorage.getItem(PREFIX + id)) localStorage.setItem(PREFIX + id, JSON.stringify({ ...entry, refusal }));
    }
    this.sending.delete(channel);
    this.#changed();
  }
}

export const outbox = new Outbox();
