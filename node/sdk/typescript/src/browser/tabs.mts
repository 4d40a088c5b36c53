/** How the tabs of one user share the saved changes, and hear of a sign-out. */

import type { Change } from "./change.mjs";
import { newId } from "./json.mjs";
import { page } from "./page.mjs";
import type { MessageStorage } from "./types.mjs";

/** A gateway ends a call sooner than this. */
const CLAIM_MS = 5_000;
/** Other tabs see a write to the storage sooner than this. */
export const SETTLE_MS = 100;

/**
 * A late repeat of these changes could undo a later one. The cluster recognises a repeat of any other, or that repeat does
 * nothing.
 */
const UNDOING = ["react", "set", "leave", "block", "unblock"];

/**
 * Lets one tab at a time send a change that could undo another. The storage has no lock, so this is Fischer's protocol:
 * a tab saves its claim, waits, and goes on if no other claim has replaced it.
 */
export class Claims {
  readonly #tab = newId();
  /** The changes that this tab has just claimed. The timers of a hidden tab can wait for longer than a claim holds. */
  readonly #settling = new WeakSet<Change>();

  /** No other tab knows a new change, so its claim holds at once. */
  claimNew(change: Change): void {
    if (UNDOING.includes(change.method)) change.claim = { tab: this.#tab, time: Date.now() - SETTLE_MS };
  }

  /** Returns whether this tab must not send the change yet. A claim that it cannot `save` holds up nothing. */
  mustWait(change: Change, save: () => boolean): boolean {
    if (!UNDOING.includes(change.method)) return false;
    const { tab, time = -Infinity } = change.claim ?? {};
    // The clock can be set back.
    const ageMs = Math.abs(Date.now() - time);
    if (tab === this.#tab && (ageMs <= CLAIM_MS || this.#settling.has(change))) {
      if (ageMs < SETTLE_MS) return true;
      this.#settling.delete(change);
      this.claimNew(change);
      return false;
    }
    if (ageMs <= CLAIM_MS) return true;
    change.claim = { tab: this.#tab, time: Date.now() };
    this.#settling.add(change);
    return save();
  }
}

const storageNames = new WeakMap<MessageStorage, string>();

/** Returns the channel between a user's tabs. Outside a page, chats are tabs of one device if they share a storage. */
export function channelOf(storage: MessageStorage | null | undefined, url: string, user: string) {
  if (!page.BroadcastChannel || !(page.window || storage)) return undefined;
  if (storage && !storageNames.has(storage)) storageNames.set(storage, newId());
  const device = page.window ? "" : storageNames.get(storage as MessageStorage);
  const channel = new page.BroadcastChannel(JSON.stringify(["wiber", device, url, user]));
  channel.unref?.();
  return channel;
}
