/** The details of jobs, and the filters that select them. */

import { JobCancelled, JobFailed, JobLost, ResultMissing } from "../forms/errors.js";
import { escaped, refuseOthers, unixSeconds, word } from "../forms/line.js";
import { decoded, type Encoded } from "../forms/message.js";

/** The state of a job. This type reports a sleeping job as "retrying". `JobStatus` has a separate "sleeping" state. */
export type JobState = "delayed" | "waiting" | "running" | "retrying" | "dead" | "done" | "cancelled" | "lost";

/**
 * The state in a job's details. A sleeping job waits for a signal, a time or its children, and does not occupy a
 * worker.
 */
export type JobStatus = JobState | "sleeping";

export interface JobProgress {
  /** From 0 to 1. */
  fraction: number;
  text: string | null;
}

/** How many of the child jobs of a `job.join` are in each state. `open` counts those that have not ended. */
export type ChildCounts = Record<"total" | "open" | "done" | "dead" | "cancelled" | "lost", number>;

/**
 * A step of a job, a wait for a signal, or a wait for child jobs (a join). Times are milliseconds since the Unix
 * epoch.
 */
export interface JobStep {
  name: string;
  kind: "step" | "wait" | "join";
  /**
   * "open" means that the handler has reached this `job.wait` or `job.join`, but has not continued past it. "early"
   * means that a signal arrived before the handler began to wait for it.
   */
  state: "done" | "timed_out" | "open" | "early";
  startedMs: number;
  endedMs: number | null;
  children?: ChildCounts;
}

/** One run of a job. Times are milliseconds since the Unix epoch. */
export interface Attempt {
  attempt: number;
  worker: string;
  workerVersion?: string;
  workerHost?: string;
  startedMs: number;
  /** `endedMs` and `outcome` are `null` while the attempt runs. */
  endedMs: number | null;
  outcome:
    | "done"
    | "failed"
    | "rejected"
    | "deferred"
    | "timed_out"
    | "worker_lost"
    | "stopped"
    | "slept"
    | "other_children"
    | null;
  error: string | null;
  errorKind?: string;
}

interface JobFacts {
  id: string;
  name: string | null;
  /** `key` and `text` are `null` after the job's data was deleted. */
  key: string | null;
  text: string | null;
  state: JobStatus;
  /** The first attempt and the last ten, oldest first. */
  attempts: Attempt[];
  /** Why a done job lacks its result. */
  resultMissing?: string;
  /** The last error of a job that is not done. */
  error: string | null;
  errorKind?: string;
  /** The id of the job that has replaced this one. */
  successor?: string;
  offset?: number;
  priority?: number;
  maxDeliveries?: number;
  unique?: string;
  user?: string;
  enqueuedMs?: number;
  dueMs?: number;
  endedMs?: number;
  progress?: JobProgress;
  /** The call of `job.wait` or `job.join` in which the job is sleeping. */
  sleepsIn?: JobStep;
}

/**
 * A job as it appears in a list. `text`, `result` and `error` are truncated to 200 characters, and `attempts` omits
 * the errors.
 */
export interface JobSummary extends JobFacts {
  result: string | null;
}

/** The full details of a job. Times are milliseconds since the Unix epoch. */
export interface JobRecord<Result = unknown> extends JobFacts {
  /** The value that was enqueued. */
  data: unknown;
  /** The value that the handler has returned. */
  result: Result | null;
  /** The job's steps without their values. `handle.steps()` also returns the values. */
  steps: JobStep[];
  /**
   * Set if a parent job started this job with `job.join`: the parent, the name of that join, and this job's
   * position among its children.
   */
  parent?: { queue: string; id: string; join: string; position: number };
  /** Why a job with steps makes no progress, for example because the queue of its children has no worker. */
  heldUp?: string;
}

export interface ListedJob {
  offset: number;
  state: JobState;
  id: string | null;
  key: string | null;
  attempt: number;
  error: string | null;
  worker: string | null;
  /**
   * True if the job is only waiting, for example for its child jobs. Its state is then "retrying", although it has
   * not failed.
   */
  sleeping?: boolean;
}

/** A job must meet all conditions. */
export interface JobFilter {
  state?: JobStatus;
  name?: string;
  key?: string | number;
  /**
   * Matches jobs whose `unique` name is exactly this. Dead and ended jobs match only if you also ask for their
   * `state`.
   */
  unique?: string | number;
  /** The job's id, name, key, data, result or an error contains this text. */
  find?: string;
  /** The job was enqueued at this date or later. */
  since?: Date;
}

/**
 * The outcome of `retryMatching` or `cancelMatching`. `count` is the number of jobs that were retried or cancelled.
 * `skipped` counts the dead jobs that were not retried because another job now has their unique name.
 */
export interface Steered {
  count: number;
  skipped: number;
}

/** @internal A job's details in the line protocol. */
export interface JobFields {
  state?: JobStatus;
  serial?: number;
  offset?: number;
  text?: string | null;
  base64?: string;
  content_type?: string;
  result?: string | null;
  result_base64?: string;
  result_type?: string;
  result_missing?: string;
  error?: string | null;
  error_kind?: string;
  successor?: string;
  sleeps_in?: ListedStep;
  held_up?: string;
}

/** @internal The outcome of a step in the line protocol. */
export type StepFields = Pick<JobStep, "state" | "children"> & Pick<JobFields, "text" | "base64" | "content_type">;

/** @internal */
export type ListedStep = StepFields & Pick<JobStep, "name" | "kind">;

/** @internal Identifies a job. Its serial number and its offset are valid only in the cluster with the id `cluster`. */
export interface JobRef {
  queue: string;
  id: string;
  cluster: string;
  serial: number | undefined;
  offset: number | undefined;
}

/**
 * @internal Returns the command arguments that identify a job: its queue, its id, and its serial number
 * (`--serial`). A serial number is valid in one cluster only, so it is included only if the job belongs to the
 * cluster `current`.
 */
export function jobArguments({ queue, id, cluster, serial, offset }: JobRef, current: string, beforeId = ""): string {
  // The answer to `ENQUEUE --sole` has an offset but no serial number. For a job without a delay, the serial
  // number is twice the offset.
  const known = serial ?? (offset && 2 * offset);
  return `${queue} ${beforeId}${id}${known && cluster === current ? ` --serial ${known}` : ""}`;
}

/** @internal Converts an object's keys from snake case to camel case. Also converts the objects inside its arrays. */
export function camelCased<T>(document: object): T {
  const entries = Object.entries(document).map(([name, value]) => [
    name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()),
    Array.isArray(value) ? value.map((item) => (item && typeof item === "object" ? camelCased(item) : item)) : value,
  ]);
  return Object.fromEntries(entries);
}

/**
 * @internal Like `decoded`, but returns invalid JSON as text instead of throwing. A job that failed because of
 * invalid JSON can then still be shown.
 */
export function readable(...[type, text, base64]: Parameters<typeof decoded>): unknown {
  try {
    return decoded(type, text, base64);
  } catch {
    return text;
  }
}

/** @internal */
export function summaryOf(job: JobFields): JobSummary {
  return camelCased(job.sleeps_in ? { ...job, sleeps_in: camelCased(job.sleeps_in) } : job);
}

/** @internal */
export function recordOf<Result>({ base64, result_base64, ...job }: JobFields): JobRecord<Result> {
  const data = readable(job.content_type, job.text, base64);
  return { steps: [], ...summaryOf(job), data, result: readable(job.result_type, job.result, result_base64) as Result };
}

/** @internal Returns the result of a job, or throws an error that says why it has none. */
export function outcomeOf(name: string, job: JobFields): unknown {
  const { state, successor } = job;
  if (state === "done" && !job.result_missing) return decoded(job.result_type, job.result, job.result_base64);
  if (state === "done") throw new ResultMissing(`${name} is done, but has no result: ${job.result_missing}`);
  if (state === "dead") {
    const error = new JobFailed(`${name} is dead: ${job.error ?? "its workers have crashed or timed out"}`);
    throw Object.assign(error, { kind: job.error_kind });
  }
  if (state === "cancelled") {
    const error = new JobCancelled(`${name} was cancelled${successor ? `, and replaced by ${successor}` : ""}`);
    throw Object.assign(error, { successor });
  }
  if (state === "lost") throw new JobLost(`${name} was deleted before its end, by a limit or its time to live`);
  if (state) throw new ResultMissing(`${name} has no result yet: it is ${state}`);
  throw new ResultMissing(`${name} is unknown or has ended, and its result has expired or was not kept`);
}

/**
 * @internal Returns an encoded step value as it appears in a node's answer: `content_type`, plus `text` or
 * `base64`.
 */
export function fieldsOf([content_type, body]: Encoded): StepFields {
  const bytes = Buffer.from(body);
  const value = typeof body === "string" ? { text: bytes.toString() } : { base64: bytes.toString("base64") };
  return { state: "done", content_type, ...value };
}

/** @internal */
export function storedValue({ content_type, text, base64 }: StepFields): unknown {
  return readable(content_type, text, base64);
}

/** @internal */
export function stepOf(step: ListedStep): JobStep & { value: unknown } {
  const { content_type, text, base64, ...facts } = step;
  return { ...camelCased<JobStep>(facts), value: storedValue(step) };
}

/** @internal Reads all pages of a job's steps. */
export async function allSteps(
  read: (from: number) => Promise<{ steps: ListedStep[]; next: number | null } | null>,
): Promise<ListedStep[]> {
  const steps: ListedStep[] = [];
  for (let page = await read(0); page; page = page.next === null ? null : await read(page.next))
    steps.push(...page.steps);
  return steps;
}

/** @internal Describes a job's state for a timeout error, such as "it is sleeping in approval". */
export function describeState({ state, error, sleeps_in, held_up }: JobFields): string {
  const detail = sleeps_in ? ` in ${sleeps_in.name}` : error ? ` after ${error}` : "";
  return `it is ${state ?? "not stored"}${detail}${held_up ? `; ${held_up}` : ""}`;
}

/** @internal */
export function filterOptions({
  state,
  name,
  key,
  unique,
  find,
  since,
  ...others
}: JobFilter): Record<string, unknown> {
  refuseOthers(others, "a filter");
  return {
    state: state === undefined ? undefined : word(state, "a state"),
    name: escaped(name, "a name"),
    key: escaped(key, "a key"),
    unique: escaped(unique, "a unique name"),
    find: escaped(find, "the text to find"),
    sinceMs: unixSeconds(since) && Math.max(Number(since), 0),
  };
}
