/** Tells a node which jobs have reached a worker, so that it can tell a blocked handler from a frozen process. */

import { performance } from "./builtins.js";
import type { Connection } from "./connection.js";
import { GROUP, line } from "./line.js";

/** For 5 ms after a confirmation, the node takes further jobs for confirmed. */
const CONFIRMED_MS = 4;
/** The node gives back a job that has not reached its worker after 2 s or more. A worker pings twice a second. */
export const STALL_MS = 1_500;

export type Moment = readonly [monotonicMs: number, dateMs: number];

export function moment(): Moment {
  return [performance.now(), Date.now()];
}

/** Only the wall clock goes on while the machine is suspended. */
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

  /** Await it before a handler can block the event loop. The refusal of an older node does no harm. */
  confirm(): Promise<void> | undefined {
    const nowMs = performance.now();
    if (nowMs - this.#confirmedMs < CONFIRMED_MS) return undefined;
    this.#confirmedMs = nowMs;
    return this.connection.tell(line(["TAKEN", this.queue, GROUP]));
  }

  /** Returns whether the worker has just been frozen or blocked, so that a job may have gone to another one. */
  hasStalled(): boolean {
    const nowMs = performance.now();
    if (ageMs(this.#ran) > STALL_MS) this.#doubtsUntilMs = nowMs + STALL_MS;
    this.#ran = moment();
    return nowMs < this.#doubtsUntilMs;
  }
}
