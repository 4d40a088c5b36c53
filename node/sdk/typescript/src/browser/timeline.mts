/**
 * Consecutive messages of one chat, from pages and from the records that follow them. No I/O.
 *
 * Each message knows the offset at which it is true, and takes only later records. So a page may be ahead of the
 * subscription or behind it, and a record may be applied twice.
 */

import { compareBytes, textOf } from "./json.mjs";
import type { Message } from "./types.mjs";
import type { Page, Publication } from "./wire.mjs";

export const MAX_MESSAGES = 1_000;
const MAX_CHARACTERS = 8 << 20;

export type Side = "older" | "newer";

interface Item {
  message: Message;
  trueAt: number;
  size: number;
}

const itemOf = (message: Message, trueAt: number): Item => ({ message, trueAt, size: textOf(message.data).length });

export function withEdit(message: Message, edit: { data: unknown; time: number; isBytes?: boolean }): Message {
  const { encoding: _, ...rest } = message;
  return { ...rest, data: edit.data, edited: edit.time, ...(edit.isBytes && { encoding: "base64" }) };
}

export function withReaction(
  message: Message,
  { key, on, isMine }: { key: string; on: boolean; isMine: boolean },
): Message {
  const { reactions: earlier = [], ...rest } = message;
  const { count = 0, mine = false } = earlier.find((reaction) => reaction.key === key) ?? {};
  if (isMine && mine === on) return message;
  const changed = { key, count: count + (on ? 1 : -1), mine: isMine ? on : mine };
  const reactions = [...earlier.filter((reaction) => reaction.key !== key), changed]
    .filter((reaction) => reaction.count > 0)
    .sort((one, other) => compareBytes(one.key, other.key));
  return reactions.length > 0 ? { ...rest, reactions } : rest;
}

export class Timeline {
  /** The timeline has all messages between these two offsets. */
  from = 0;
  to = Infinity;
  hasOlder = false;
  /** The timeline shows the effects of all records up to this offset. */
  end = 0;
  /** While the user reads old messages, a full timeline drops its newest ones. */
  isLookingBack = false;
  #items: Item[] = [];
  /** A message up to this offset has been added, or was missing in a page. */
  #tail = 0;
  readonly #isQuiet: boolean;

  /** A timeline has either the ordinary messages or the quiet ones. */
  constructor(kind: "ordinary" | "quiet" = "ordinary") {
    this.#isQuiet = kind === "quiet";
  }

  get messages(): Message[] {
    return this.#items.map((item) => item.message);
  }

  get hasNewer(): boolean {
    return this.to !== Infinity;
  }

  /** Returns whether the chat has further messages on that side. */
  has(side: Side): boolean {
    return side === "older" ? this.hasOlder : this.hasNewer;
  }

  /** Without `side`, the page is the timeline's first. */
  addPage(page: Page, side?: Side): void {
    const items = page.messages.map((message) => itemOf(message, page.offset));
    if (!side) this.end = page.offset;
    if (side !== "newer") {
      this.from = page.messages[0]?.offset ?? this.from;
      this.hasOlder = page.more_before;
    }
    if (side !== "older") {
      this.to = page.more_after ? (page.messages.at(-1)?.offset ?? this.to) : Infinity;
      this.#tail = page.offset;
    }
    if (side === "older") this.#items = [...items, ...this.#items];
    else this.#items = [...(side ? this.#items : []), ...items];
    this.#trim(side === "older");
  }

  apply({ offset = 0, data, info, tags = {} }: Publication, me: string | undefined): void {
    const user = info?.user || null;
    const time = Number(tags.time);
    const isBytes = tags.encoding === "base64";
    this.end = Math.max(this.end, offset);
    if (tags.event) {
      const at = this.#items.findLastIndex((item) => item.message.offset === Number(tags.target));
      const item = this.#items[at];
      if (!item || item.trueAt >= offset) return;
      if (tags.event === "deleted") this.#items.splice(at, 1);
      if (tags.event === "edited") this.#items[at] = itemOf(withEdit(item.message, { data, time, isBytes }), offset);
      if (tags.event === "reacted") {
        const reaction = { ...(data as { key: string; on: boolean }), isMine: user === me };
        this.#items[at] = itemOf(withReaction(item.message, reaction), offset);
      }
    } else if (offset > this.#tail && !this.hasNewer && Boolean(tags.quiet) === this.#isQuiet) {
      const message: Message = { offset, id: tags.id ?? "", user, time, data, ...(isBytes && { encoding: "base64" }) };
      this.#tail = offset;
      this.#items.push(itemOf(message, offset));
    }
    this.#trim(this.isLookingBack);
  }

  /** Takes no further messages, because some before them are missing. */
  stop(): void {
    this.to = Math.min(this.to, this.#items.at(-1)?.message.offset ?? Infinity);
  }

  dropBelow(offset: number): void {
    this.#items = this.#items.filter((item) => item.message.offset >= offset);
  }

  #trim(keepsOld: boolean): void {
    let size = this.#items.reduce((sum, item) => sum + item.size, 0);
    while (this.#items.length > MAX_MESSAGES || (size > MAX_CHARACTERS && this.#items.length > 1)) {
      const dropped = (keepsOld ? this.#items.pop() : this.#items.shift()) as Item;
      size -= dropped.size;
      if (keepsOld) {
        this.to = dropped.message.offset - 1;
      } else {
        this.from = dropped.message.offset + 1;
        this.hasOlder = true;
      }
    }
  }
}
