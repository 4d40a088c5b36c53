/** Sends a job's newest progress in the background, at most once a second. */

import { inspect, TextEncoder } from "../forms/builtins.js";
import { codeOf } from "../forms/errors.js";
import { escaped, option } from "../forms/line.js";
import { log } from "../forms/log.js";
import { Latch } from "../forms/time.js";
import type { JobProgress } from "./records.js";

const PERIOD_MS = 1_000;
const textBytes = new Uint8Array(256);
const encoder = new TextEncoder();

/**
 * Validates a progress report, rounds the fraction to six decimals, and truncates the text to 256 bytes, as the
 * cluster would.
 */
export function progressFrom(given: number, text: string | undefined): JobProgress {
  const fraction = Math.round(given * 1e6) / 1e6;
  if (!(typeof given === "number" && fraction >= 0 && fraction <= 1))
    throw new RangeError(`progress is a number from 0 to 1, not ${inspect(given)}`);
  const whole = `${text ?? ""}`;
  return { fraction, text: whole.slice(0, encoder.encodeInto(whole, textBytes).read) || null };
}

/** Sends a `STEP` command with `options` appended, and returns the node's answer. */
type Send = (options: string) => Promise<string>;

export class Reporter {
  readonly ended = new Latch();
  #newest: JobProgress | undefined;
  #stored: JobProgress | undefined;
  #isRepeating = false;

  constructor(private readonly send: Send) {}

  report(progress: JobProgress): void {
    if (progress.fraction === this.#newest?.fraction && progress.text === this.#newest.text) return;
    this.#newest = progress;
    if (!this.#isRepeating) void this.#repeat();
  }

  /**
   * Attaches the newest progress report to another command, so that the report needs no commit of its own. `send`
   * receives the report as command options, or an empty string if there is nothing new to store.
   */
  async along(send: Send): Promise<string> {
    const sent = this.#newest;
    if (!sent || sent === this.#stored) return send("");
    const answer = await send(option("progress", sent.fraction) + option("text", escaped(sent.text, "a text")));
    if (answer === "stored" || answer === "sleeping") this.#stored = sent;
    return answer;
  }

  /** Stores the last report of the run. */
  async flush(): Promise<void> {
    this.ended.set();
    if (this.#newest !== this.#stored) await this.#store(" --last");
  }

  async #repeat(): Promise<void> {
    this.#isRepeating = true;
    for (let pauseMs = 0; !(await this.ended.wait(pauseMs)) && this.#newest !== this.#stored; pauseMs = PERIOD_MS)
      await this.#store("");
    this.#isRepeating = false;
  }

  async #store(flag: string): Promise<void> {
    try {
      await this.along((options) => this.send(options + flag));
    } catch (error) {
      // Log an outage or a lost job only at the info level, because the lease already warns of both.
      const isKnown = ["", "receipt_expired", "cancelled", "no_group"].includes(codeOf(error));
      (isKnown ? log.info : log.warnOnce)(`the progress of a job is not stored: ${error}`);
    }
  }
}
