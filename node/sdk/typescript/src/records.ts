/** The records of jobs, and the filters that select them. */

import { escaped, refuseOthers, unix, word } from "./line.js";
import { decoded } from "./message.js";

export type JobState = "delayed" | "waiting" | "running" | "retrying" | "dead" | "done" | "cancelled" | "lost";

/** One run of a job. Times are milliseconds since the Unix epoch. */
export interface Attempt {
  attempt: number;
  worker: string;
  workerVersion?: string;
  startedMs: number;
  /** `null` while the attempt runs, like `outcome`. */
  endedMs: number | null;
  outcome: "done" | "failed" | "rejected" | "deferred" | "timed_out" | "worker_lost" | "stopped" | null;
  error: string | null;
  errorKind?: string;
}

interface JobFacts {
  id: string;
  name: string | null;
  /** `null` once the job's data has gone, like `text`. */
  key: string | null;
  text: string | null;
  state: JobState;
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
}

/** A job in a list. `text`, `result` and `error` are cut to 200 characters, and the attempts lack their errors. */
export interface JobSummary extends JobFacts {
  result: string | null;
}

/** All that the cluster knows of a job. Times are milliseconds since the Unix epoch. */
export interface JobRecord<Result = unknown> extends JobFacts {
  /** The value that was enqueued. */
  data: unknown;
  /** The value that the handler has returned. */
  result: Result | null;
}

/** A job must meet all conditions. */
export interface JobFilter {
  state?: JobState;
  name?: string;
  key?: string | number;
  /** The job's id, name, key, data, result or an error contains this text. */
  find?: string;
  /** The job was enqueued at this date or later. */
  since?: Date;
}

/** How many jobs were retried or cancelled. A dead job is `skipped` if another job has its unique name. */
export interface Steered {
  count: number;
  skipped: number;
}

/** @internal A job's record in the line protocol. */
export interface JobFields {
  state?: JobState;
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
}

/** @internal Names a job. Its serial and its offset hold only in `cluster`. */
export interface JobRef {
  queue: string;
  id: string;
  cluster: string;
  serial: number | undefined;
  offset: number | undefined;
}

/** @internal Returns the words that name a job in a command for this cluster. */
export function wordsOf({ queue, id, cluster, serial, offset }: JobRef, current: string): string {
  // A handle from before log format 5 has only an offset. A node takes twice the offset as a serial.
  const known = serial ?? (offset && 2 * offset);
  return known && cluster === current ? `${queue} ${id} --serial ${known}` : `${queue} ${id}`;
}

/** @internal Renames the keys of a document, and of the documents in its lists. */
export function camelCased<T>(document: object): T {
  const entries = Object.entries(document).map(([name, value]) => [
    name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()),
    Array.isArray(value) ? value.map((item) => (item && typeof item === "object" ? camelCased(item) : item)) : value,
  ]);
  return Object.fromEntries(entries);
}

/** @internal */
export function recordOf<Result>({ base64, result_base64, ...job }: JobFields): JobRecord<Result> {
  const value = (...[type, text, bytes]: Parameters<typeof decoded>) => {
    try {
      return decoded(type, text, bytes);
    } catch {
      // A job that has failed for its broken JSON must still be shown.
      return text;
    }
  };
  const data = value(job.content_type, job.text, base64);
  return { ...camelCased(job), data, result: value(job.result_type, job.result, result_base64) as Result };
}

/** @internal Says how far a job is, for the message of a timeout. */
export function progressOf({ state, error }: JobFields): string {
  return `it is ${state ?? "not stored"}${error ? ` after ${error}` : ""}`;
}

/** @internal */
export function filterOptions({ state, name, key, find, since, ...others }: JobFilter): Record<string, unknown> {
  refuseOthers(others, "a filter");
  return {
    state: state === undefined ? undefined : word(state, "a state"),
    name: escaped(name, "a name"),
    key: escaped(key, "a key"),
    find: escaped(find, "the text to find"),
    sinceMs: unix(since) && Math.max(Number(since), 0),
  };
}
