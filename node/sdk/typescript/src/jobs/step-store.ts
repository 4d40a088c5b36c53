/** The interface between a run's steps and the place that stores them. */

import type { Cluster } from "../connection/cluster.js";
import type { Encoded, Message } from "../forms/message.js";
import type { Part } from "./batch.js";
import type { ReadChildren } from "./children.js";
import type { JobProgress, JobStep, StepFields } from "./records.js";

/**
 * The part of a `job.join`'s child jobs that is sent in one request. Sending the last part can put the parent job
 * to sleep, unless `isDetached` is set.
 */
export interface Piece {
  from: number;
  messages: Message[];
  hasMore: boolean;
  isDetached: boolean;
}

/** Keeps the steps of a job: in a cluster, or in memory for a test. `wait` and `list` can throw `Sleeping`. */
export interface StepStore {
  /** Names the job in the log. */
  readonly title: string;
  readonly maxMessageBytes: number;
  /**
   * If a concurrent step has just failed, the job waits this long before it goes to sleep. This gives the step's
   * error time to propagate out of the handler.
   */
  readonly failingMs: number;
  /**
   * The error that ended the run, set when `job.step`, `job.wait` or `job.join` first throws it. This error decides
   * the attempt's outcome, even if the handler catches it.
   */
  readonly over: Error | undefined;
  /** Throws if the run must not begin another step. */
  check(): void;
  holdsJobsOf(cluster: Cluster): boolean;
  /** Returns the steps that the job has begun. The map's keys come from `keyOf`. */
  load(): Promise<Map<string, StepFields>>;
  /** Stores a step. If the step was already stored, returns that earlier step. */
  save(name: string, value: Encoded, parts: Part[], ranMs: number): Promise<StepFields | undefined>;
  wait(name: string, timeoutMs: number | undefined): Promise<StepFields>;
  /**
   * Adds the child jobs in `piece` to those that the `job.join` called `name` waits for. Returns whether its list
   * of children is now complete.
   */
  list(name: string, piece: Piece): Promise<boolean>;
  children(name: string): ReadChildren;
  report(progress: JobProgress): void;
}

export function keyOf(kind: JobStep["kind"], name: string): string {
  return `${kind} ${name}`;
}
