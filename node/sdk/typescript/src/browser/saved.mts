/** One user's unsent messages in the storage. Each has its own key, so two tabs never overwrite each other's. */

import type { Send } from "./change.mjs";
import { page } from "./page.mjs";
import type { MessageStorage } from "./types.mjs";

/** A browser can lack the storage, forbid it, or have it full. The messages then stay in memory. */
function warn(cause: unknown): undefined {
  console.warn("wiber: cannot use the storage for unsent messages:", cause);
}

/** In Node, `localStorage` would be shared by all users of a server. */
export function defaultStorage(): MessageStorage | undefined {
  try {
    return page.window ? page.localStorage : undefined;
  } catch (cause) {
    return warn(cause);
  }
}

export class Saved {
  readonly prefix: string;
  readonly #storage: MessageStorage;

  constructor(storage: MessageStorage, user: string) {
    this.#storage = storage;
    this.prefix = `wiber:unsent:${JSON.stringify(user)}:`;
  }

  ids(): string[] {
    try {
      const keys = Array.from({ length: this.#storage.length }, (_, at) => this.#storage.key(at) ?? "");
      return keys.filter((key) => key.startsWith(this.prefix)).map((key) => key.slice(this.prefix.length));
    } catch (cause) {
      warn(cause);
      return [];
    }
  }

  /** Returns `null` if the message is gone, and `undefined` if it cannot be read. */
  get(id: string): Send | null | undefined {
    try {
      const json = this.#storage.getItem(this.prefix + id);
      if (!json) return null;
      const { time, args, tries, error } = JSON.parse(json);
      if (typeof time !== "number" || typeof args.channel !== "string") throw new TypeError(`${id} is damaged`);
      return { id, time, channel: args.channel, method: "send", args, tries, error };
    } catch (cause) {
      return warn(cause);
    }
  }

  /** Returns false if that has failed. */
  put({ id, time, args, tries, error }: Send): boolean {
    try {
      this.#storage.setItem(this.prefix + id, JSON.stringify({ time, args, tries, error }));
      return true;
    } catch (cause) {
      warn(cause);
      return false;
    }
  }

  remove(id: string): void {
    try {
      this.#storage.removeItem(this.prefix + id);
    } catch (cause) {
      warn(cause);
    }
  }
}
