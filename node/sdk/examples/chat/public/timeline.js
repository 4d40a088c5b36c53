// Turns a channel's records into the messages to show.
//
// The result depends only on the records, and not on whether they came live, by recovery or as history. So a device
// that returns shows the same as a new one.

/** @import { Publication } from "./types.js" */
import { ASSISTANT } from "./names.js";

export const EMOJIS = ["❤️", "👍", "😂", "😮", "😢"];

/**
 * @typedef {object} Message
 * @property {number} offset
 * @property {string} user
 * @property {string} text
 * @property {number} time
 * @property {Record<string, string[]>} reactions The users who have chosen each emoji.
 * @property {boolean} [isDraft] Whether the assistant is still writing this message.
 */

/** A stranger can send any JSON value, and some values throw an error when they are used as text. */
const asText = (/** @type {unknown} */ data) => (typeof data === "string" ? data : JSON.stringify(data ?? null));

/** @returns {Record<string, unknown>} */
const fieldsOf = (/** @type {unknown} */ data) => Object(data);

/**
 * Applies a reaction, and ignores any other data.
 * @param {Map<unknown, Message>} messages
 * @param {string} user
 * @param {unknown} data
 */
export function react(messages, user, data) {
  const { emoji, to, on } = fieldsOf(data);
  const reactions = messages.get(to)?.reactions;
  if (!reactions || typeof emoji !== "string" || !EMOJIS.includes(emoji)) return;
  const others = (reactions[emoji] ?? []).filter((each) => each !== user);
  reactions[emoji] = on ? [...others, user] : others;
}

export class Timeline {
  /** @type {Map<number, Publication>} */
  #records = new Map();
  /** @type {Set<number>} */
  #deleted = new Set();
  /** The newest offset, also of a quiet record. */
  end = 0;
  /** Whether the newest page of the history has arrived. */
  isLoaded = false;
  /**
   * The offset before which the history has more pages.
   * @type {number | undefined}
   */
  moreBefore;

  /** @param {Publication} record */
  add(record) {
    this.end = Math.max(this.end, record.offset);
    if (record.tags?.event === "deleted") {
      const target = Number(record.tags.target);
      this.#deleted.add(target); // a page of history with the target may still be on its way
      this.#records.delete(target);
    } else if (!this.#deleted.has(record.offset)) {
      this.#records.set(record.offset, record);
    }
  }

  /** Returns the ids of a user's records. */
  idsOf(/** @type {string} */ user) {
    return new Set([...this.#records.values()].filter(({ info }) => info?.user === user).map(({ tags }) => tags?.id));
  }

  /** Returns the messages by their offsets, oldest first. */
  messages() {
    /** @type {Map<number, Message>} */
    const messages = new Map();
    /** @type {Message | undefined} */
    let draft;
    for (const { offset, data, info, tags } of [...this.#records.values()].sort((a, b) => a.offset - b.offset)) {
      const message = { offset, user: info?.user ?? "", time: Number(tags?.time), text: asText(data), reactions: {} };
      if (message.user === ASSISTANT) draft = tags?.quiet ? { ...message, isDraft: true } : undefined;
      if (tags?.quiet) react(messages, message.user, data);
      else messages.set(offset, message);
    }
    return draft ? messages.set(draft.offset, draft) : messages;
  }
}
