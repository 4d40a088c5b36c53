/** One user's changes at one address, in the storage. Each has its own key, so two tabs never overwrite each other's. */

import type { Change } from "./change.mjs";
import type { Problem } from "./errors.mjs";
import { page } from "./page.mjs";
import type { MessageStorage } from "./types.mjs";

const FROM_OLD_PAGE: Problem = { code: "uncertain", message: "an earlier version of this page may not have sent it" };

/** A browser can lack the storage, forbid it, or have it full. The changes then stay in memory. */
function warn(cause: unknown): undefined {
  console.warn("wiber: cannot use the storage for unsent changes:", cause);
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
  readonly #prefix: string;
  /** Pages of 0.6.0 save their messages here, and send all that they find. */
  readonly #oldPrefix: string;
  readonly #storage: MessageStorage;

  constructor(storage: MessageStorage, url: string, user: string) {
    this.#storage = storage;
    this.#prefix = `wiber:changes:${JSON.stringify([url, user])}:`;
    this.#oldPrefix = `wiber:unsent:${JSON.stringify(user)}:`;
  }

  /** Returns the id of the change that has this key, if it is one of this user. */
  idOf(key: string): string | undefined {
    const prefix = [this.#prefix, this.#oldPrefix].find((each) => key.startsWith(each));
    return prefix && key.slice(prefix.length);
  }

  /** Returns `undefined` if the storage cannot be read. */
  ids(): string[] | undefined {
    try {
      return this.#keys().map((key) => this.idOf(key) as string);
    } catch (cause) {
      return warn(cause);
    }
  }

  /** Returns `null` if the change is gone, and `undefined` if it cannot be read. */
  get(id: string): Change | null | undefined {
    try {
      const json = this.#storage.getItem(this.#prefix + id) || this.#storage.getItem(this.#oldPrefix + id);
      if (!json) return null;
      const saved = JSON.parse(json);
      const change = { id, method: "send", channel: saved.args.channel, ...saved };
      if (typeof change.time !== "number" || typeof change.channel !== "string")
        throw new TypeError(`${id} is damaged`);
      return saved.method || saved.error ? change : { ...change, isOld: true, error: FROM_OLD_PAGE };
    } catch (cause) {
      return warn(cause);
    }
  }

  /** Saves a change. Returns the problem if the storage refuses it. */
  put({ id, method, channel, time, args, tries, claim, error }: Change): Problem | undefined {
    try {
      this.#storage.setItem(this.#prefix + id, JSON.stringify({ method, channel, time, args, tries, claim, error }));
    } catch (cause) {
      warn(cause);
      return { code: "storage", message: `${cause}` };
    }
  }

  remove(id: string): void {
    try {
      for (const prefix of [this.#prefix, this.#oldPrefix]) this.#storage.removeItem(prefix + id);
    } catch (cause) {
      warn(cause);
    }
  }

  /** Throws if the storage does. */
  clear(): void {
    for (const key of this.#keys()) this.#storage.removeItem(key);
  }

  #keys(): string[] {
    const keys = Array.from({ length: this.#storage.length }, (_, at) => this.#storage.key(at) ?? "");
    return keys.filter((key) => this.idOf(key) !== undefined);
  }
}
