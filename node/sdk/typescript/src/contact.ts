/**
 * Confirms to a node which jobs have reached a worker, so that the node can distinguish a blocked handler from a
 * frozen process.
 */

import { performance } from "./builtins.js";
import type { Connection } from "./connection.js";
import { GROUP, line } from "./line.js";

/**
 * The minimum time between two confirmations. More frequent ones are unnecessary: for 5 ms after a confirmation,
 * the node treats further jobs as confirmed.
 */
const CONFIRMED_MS = 4;
/**
 * A worker that has not run for this long counts as stalled. A healthy worker runs at least twice a second, for its
 * pings. The limit is below the 2 s or more after which the node takes back a job that has not reached its worker.
 */
export const STALL_MS = 1_500;

export type Moment = readonly [monotonicMs: number, dateMs: number];

export function moment(): Moment {
  return [performance.now(), Date.now()];
}

/**
 * Returns the milliseconds since a moment. Takes the larger of the monotonic and the wall-clock time, because only
 * the wall clock runs while the machine is suspended.
 */
export function ageMs([monotonicMs, dateMs]: Moment): number {
  return Math.max(performance.now() - monotonicMs, Date.now() - dateMs);
}

export class Contact {
  #confirmedMs = Number.NEGATIVE_INFINITY;
  #doubtsUntilMs = 0;
  #ran = moment();

  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
  ) {}

  /**
   * Confirms the received jobs to the node. Await it before a handler can block the event loop. An older node
   * refuses the command, which does no harm.
   */
  confirm(): Promise<void> | undefined {
    const nowMs = performance.now();
    if (nowMs - this.#confirmedMs < CONFIRMED_MS) return undefined;
    this.#confirmedMs = nowMs;
    return this.connection.tell(line(["TAKEN", this.queue, GROUP]));
  }

  /** Returns whether the worker has just been frozen or blocked, so that a job may have gone to another worker. */
  hasStalled(): boolean {
    const nowMs = performance.now();
    if (ageMs(this.#ran) > STALL_MS) this.#doubtsUntilMs = nowMs + STALL_MS;
    this.#ran = moment();
    return nowMs < this.#doubtsUntilMs;
  }
}
