/** Logs a persistent problem at most once a minute. */

import { performance } from "../../forms/builtins.js";
import { log } from "../../forms/log.js";

const QUIET_MS = 60_000;

export class ThrottledLog {
  readonly #quietUntilMs = new Map<string, number>();

  say(subject: string, text: string, level: "warn" | "error" = "warn"): void {
    for (const [other, untilMs] of this.#quietUntilMs)
      if (untilMs <= performance.now()) this.#quietUntilMs.delete(other);
    if (this.#quietUntilMs.has(subject)) return;
    this.#quietUntilMs.set(subject, performance.now() + QUIET_MS);
    log[level](text);
  }
}
