/** The settings and the state that a worker shares with the jobs that it runs. */

import type { Cluster } from "../connection/cluster.js";
import type { Latch, Semaphore } from "../forms/time.js";
import type { DeadHook } from "../jobs/middleware.js";
import type { Route } from "../jobs/task.js";

/** The interface that a lease uses to access its worker. */
export interface WorkerContext {
  cluster: Cluster;
  routeOf(name: string | undefined): Route;
  onDead: DeadHook | undefined;
  maxRunMs: number;
  maxMessageBytes: number;
  permits: Semaphore;
  /**
   * Frees the concurrency slot of a handler that cannot be stopped, so that the next job can start. Calls `giveUp`
   * when the worker ends.
   */
  replace(ended: Latch, giveUp: () => void): void;
  stopping: Latch;
  /**
   * Set during a shutdown, when the worker stops waiting for its handlers. By then the grace time is over, and the
   * handlers have had a short extra time to stop.
   */
  abandoning: Latch;
  /**
   * The shutdown stage after `abandoning`: the time for reporting the last job outcomes has run out too. From then
   * on, a report that fails is not retried.
   */
  givingUp: Latch;
}
