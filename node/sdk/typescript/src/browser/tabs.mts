/** How the tabs of one user share the saved changes, and hear of a sign-out. */

import type { Change } from "./change.mjs";
import { newId } from "./json.mjs";
import { page } from "./page.mjs";
import type { MessageStorage } from "./types.mjs";

/** A gateway ends a call sooner than this. */
const CLAIM_MS = 5_000;
/** Other tabs see a write to the storage sooner than this. */
const SETTLE_MS = 100;

/** A late repeat of these changes could undo a later one. A repeat of any other does no harm. */
const UNDOING = ["react", "set", "leave", "block", "unblock"];

/**
 * Lets one tab at a time send a change that could undo another. The storage has no lock, so this is Fischer's protocol:
 * a tab saves its claim, waits, and goes on if no other claim has replaced it.
 */
export class Claims {
  readonly #tab = newId();
  /** The changes for which this tab has waited once. A hidden tab's timers can take longer than a claim holds. */
  readonly #awaited = new WeakSet<Change>();

  /** Makes a claim that holds at once. That is safe for a new change, and for one that this tab has claimed already. */
  hold(change: Change): void {
    if (UNDOING.includes(change.method)) change.claim = { tab: this.#tab, time: Date.now() - SETTLE_MS };
  }

  /** Tries to claim a change. Returns how long to wait before the next try, or 0 if this tab may send it now. */
  take(change: Change, save: () => boolean): number {
    if (!UNDOING.includes(change.method)) return 0;
    const { tab, time = -Infinity } = change.claim ?? {};
    // The clock can be set back.
    const ageMs = Math.abs(Date.now() - time);
    if (ageMs <= CLAIM_MS && (tab !== this.#tab || ageMs < SETTLE_MS)) return SETTLE_MS;
    if (ageMs > CLAIM_MS && !this.#awaited.has(change)) {
      this.#awaited.add(change);
      change.claim = { tab: this.#tab, time: Date.now() };
      // If the claim cannot be saved, waiting would gain nothing.
      if (save()) return SETTLE_MS;
    }
    this.#awaited.delete(change);
    this.hold(change);
    return 0;
  }
}

const storageNames = new WeakMap<MessageStorage, string>();

/** Returns the channel between the tabs of one address. Outside a page, chats are tabs of one device if they share a storage. */
export function channelOf(storage: MessageStorage | null | undefined, url: string) {
  if (!page.BroadcastChannel || !(page.window || storage)) return undefined;
  if (storage && !storageNames.has(storage)) storageNames.set(storage, newId());
  const device = page.window ? "" : storageNames.get(storage as MessageStorage);
  const channel = new page.BroadcastChannel(JSON.stringify(["wiber", device, url]));
  channel.unref?.();
  return channel;
}
