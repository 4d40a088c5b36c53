/** A job as its producer sees it: its record, its result, its retry and its cancellation. */

import { performance } from "./builtins.js";
import { refuseWhileCapturing } from "./capture.js";
import { type Cluster, NO_OLDER_FORM } from "./cluster.js";
import * as compat from "./compat.js";
import { codeOf, JobCancelled, JobFailed, JobLost, milliseconds, ResultMissing } from "./errors.js";
import { refuseOthers } from "./line.js";
import { decoded } from "./message.js";
import { type JobFields, type JobRecord, type JobRef, type JobState, recordOf, wordsOf } from "./records.js";
import type { Stored } from "./store.js";
import { Waits } from "./waits.js";

export interface WaitOptions {
  /** After this time the wait throws `TimedOut`, and the job goes on. The default is no limit. */
  timeoutMs?: number;
  /** With `true`, the job need not be stored yet. By default an unknown id throws `ResultMissing` at once, unless it was enqueued with `tx`. */
  ahead?: boolean;
}

/** Names a job. Another program gets the same with `Queue.job(id)`. */
export class JobHandle<Result = unknown> {
  readonly queue: string;
  readonly id: string;
  /** Whether the enqueue has stored nothing, because this job already had the id or the unique name. */
  readonly duplicate: boolean;
  readonly #cluster: Cluster;
  readonly #job: JobRef;
  readonly #isAhead: boolean;

  /** @internal */
  constructor(cluster: Cluster, queue: string, { id, duplicate, serial, offset, isAhead = false }: Stored) {
    this.queue = queue;
    this.id = id;
    this.duplicate = duplicate;
    this.#cluster = cluster;
    this.#isAhead = isAhead;
    this.#job = { queue, id, cluster: cluster.id, serial, offset };
  }

  /** Returns the job's record, or `undefined` for a job that the cluster does not know, or no longer. */
  async get(): Promise<JobRecord<Result> | undefined> {
    const job = await this.#ask("");
    return job ? recordOf(job) : undefined;
  }

  /** Returns `undefined` for a job that the cluster does not know, or no longer. */
  async state(): Promise<JobState | undefined> {
    if (!(await this.#cluster.hasRecords())) return (await compat.look(this.#cluster, this.#job)).state;
    return (await this.#ask(""))?.state;
  }

  /**
   * Waits for the job's end, and returns the value of its handler. Throws `JobFailed`, `JobCancelled`, `JobLost` or
   * `ResultMissing`, and after `timeoutMs`, `TimedOut`.
   */
  async result(options: WaitOptions | number = {}): Promise<Result> {
    const isUnseen = this.#isAhead && this.#job.serial === undefined;
    const { timeoutMs, ahead = isUnseen, ...others } = typeof options === "number" ? { timeoutMs: options } : options;
    refuseOthers(others, "a wait");
    refuseWhileCapturing();
    const cluster = this.#cluster;
    const untilMs = timeoutMs === undefined ? undefined : performance.now() + milliseconds(timeoutMs);
    const leftMs = () => untilMs && Math.max(Math.ceil(untilMs - performance.now()), 0);
    for (;;) {
      try {
        if (!cluster.isOlder) return this.#outcome((await Waits.of(cluster).ended(this.#job, ahead, leftMs())) ?? {});
      } catch (error) {
        if (!["unknown", "needs_upgrade"].includes(codeOf(error))) throw error;
      }
      const job = await compat.poll(cluster, this.#job, ahead, leftMs());
      if (job) return this.#outcome(job);
    }
  }

  /** Runs a delayed or retrying job now, and a dead one again. Returns whether it has done so. */
  async retry(): Promise<boolean> {
    if (!(await this.#cluster.hasRecords(true))) return compat.retry(this.#cluster, this.#job);
    return Boolean((await this.#ask(" --retry"))?.count);
  }

  /** Ends the job, also if it is delayed or runs. Returns whether it is cancelled now. */
  async cancel(): Promise<boolean> {
    if (!(await this.#cluster.hasRecords(true))) return compat.cancel(this.#cluster, this.#job);
    try {
      const steered = await this.#ask(" --cancel");
      return Boolean(steered?.count) || steered?.state === "cancelled";
    } catch (error) {
      if (codeOf(error) !== "forbidden") throw error;
      // With the older verbs, `publish` and `subscribe` are enough to cancel anybody's delayed job.
      return compat.cancel(this.#cluster, { ...this.#job }).catch((other) => {
        throw codeOf(other) === "forbidden" ? error : other;
      });
    }
  }

  async #ask(steering: string): Promise<(JobFields & { count?: number }) | null> {
    try {
      const command = (cluster: string) => `JOB ${wordsOf(this.#job, cluster)}${steering}\n`;
      const asking = { changes: steering !== "", reads: steering === "", older: NO_OLDER_FORM };
      const job = (await this.#cluster.ask(command, asking)).document<JobFields | null>();
      if (job) this.#keepTo(job);
      return job;
    } catch (error) {
      if (codeOf(error) !== "no_group") throw error;
      return null;
    }
  }

  /** Makes the handle name this job, also when its id is used again. */
  #keepTo({ serial, offset }: JobFields): void {
    if (serial !== undefined && (serial !== this.#job.serial || this.#job.cluster !== this.#cluster.id))
      Object.assign(this.#job, { cluster: this.#cluster.id, serial, offset });
  }

  #outcome(job: JobFields): Result {
    this.#keepTo(job);
    const { state, successor } = job;
    if (state === "done" && !job.result_missing)
      return decoded(job.result_type, job.result, job.result_base64) as Result;
    const name = `the job ${this.id} of ${this.queue}`;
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
    throw new ResultMissing(`${name} is unknown or has ended, and its result has expired or was not kept`);
  }
}
