/**
 * Confirms to a node which jobs have reached a worker, so that the node can distinguish a blocked handler from a
 * frozen process.
 */

import type { Connection } from "../connection/connection.js";
import { performance } from "../forms/builtins.js";
import { GROUP, line } from "../forms/line.js";

/**
 * The minimum time between two confirmations that jobs have arrived. More frequent ones are unnecessary, because a
 * confirmation also covers every job that the node delivers within 5 ms of it.
 */
const CONFIRM_INTERVAL_MS = 4;
/**
 * A worker counts as stalled if its event loop has not run for this long. The value lies between two bounds: a
 * healthy loop runs at least every 0.5 s to send pings, and the node waits at least 2 s before it takes back an
 * unconfirmed job.
 */
export const STALL_MS = 1_500;

export type Moment = readonly [monotonicMs: number, dateMs: number];

export function moment(): Moment {
  return [performance.now(), Date.now()];
}

/**
 * Returns the milliseconds since a moment. Uses the larger of the monotonic and the wall-clock difference, because
 * the monotonic clock stops while the machine is suspended.
 */
export function ageMs([monotonicMs, dateMs]: Moment): number {
  return Math.max(performance.now() - monotonicMs, Date.now() - dateMs);
}

export class DeliveryConfirmer {
  #confirmedMs = Number.NEGATIVE_INFINITY;
  #stalledUntilMs = 0;
  #lastStallCheck = moment();

  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
  ) {}

  /**
   * Tells the node that the delivered jobs have arrived. Await the result before starting a handler, because the
   * handler could block the event loop.
   */
  confirm(): Promise<void> | undefined {
    const nowMs = performance.now();
    if (nowMs - this.#confirmedMs < CONFIRM_INTERVAL_MS) return undefined;
    this.#confirmedMs = nowMs;
    return this.connection.tell(line(["TAKEN", this.queue, GROUP]));
  }

  /**
   * Returns whether the worker was recently frozen or blocked. If so, the cluster could have reassigned a delivered
   * job to another worker.
   */
  hasStalled(): boolean {
    const nowMs = performance.now();
    if (ageMs(this.#lastStallCheck) > STALL_MS) this.#stalledUntilMs = nowMs + STALL_MS;
    this.#lastStallCheck = moment();
    return nowMs < this.#stalledUntilMs;
  }
}
