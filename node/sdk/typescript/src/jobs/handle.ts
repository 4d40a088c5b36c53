/**
 * The producer's handle for a job. It reads the job's details, result and steps, sends signals, and retries or
 * cancels the job.
 */

import { refuseWhileCapturing } from "../connection/capture.js";
import type { Cluster } from "../connection/cluster.js";
import { codeOf, milliseconds, Refused, WiberError } from "../forms/errors.js";
import { line, newId, refuseOthers, required, stepName } from "../forms/line.js";
import { encodedLossless } from "../forms/message.js";
import type { Stored } from "../messages/store.js";
import { Children, type ReadChildren } from "./children.js";
import {
  allSteps,
  type JobFields,
  type JobRecord,
  type JobRef,
  type JobState,
  type JobStep,
  jobArguments,
  outcomeOf,
  recordOf,
  stepOf,
} from "./records.js";
import { Waits } from "./waits.js";

declare module "../forms/job-types.js" {
  interface JobTypes {
    handle: JobHandle;
  }
}

const MAX_SIGNAL_BYTES = 256 << 10;

export interface WaitOptions {
  /** After this time, the wait throws `TimedOut`. The job itself continues. The default is no limit. */
  timeoutMs?: number;
  /**
   * With `true`, keeps waiting if the job is not stored yet. By default, an unknown id throws `ResultMissing` at
   * once, unless the job was enqueued with `tx`.
   */
  ahead?: boolean;
}

/** Refers to a job. Another program can get a handle for the same job with `Queue.job(id)`. */
export class JobHandle<Result = unknown> {
  readonly queue: string;
  readonly id: string;
  /**
   * Whether the enqueue was skipped because a job with the same id or unique name already existed. The handle then
   * refers to that existing job.
   */
  readonly duplicate: boolean;
  readonly #home: Cluster;
  readonly #step: Stored["step"];
  readonly #job: JobRef;
  readonly #isAhead: boolean;

  /** @internal */
  constructor(cluster: Cluster, queue: string, { id, duplicate, serial, offset, step, isAhead = false }: Stored) {
    this.queue = queue;
    this.id = id;
    this.duplicate = duplicate;
    this.#home = cluster;
    this.#step = step;
    this.#isAhead = isAhead;
    this.#job = { queue, id, cluster: cluster.id, serial, offset };
  }

  /**
   * The cluster for this handle's requests. Throws if the job was enqueued inside a step that is not stored yet,
   * because the job does not exist until then.
   */
  get #cluster(): Cluster {
    if (!this.#step || this.#step.state === "stored") return this.#home;
    const problem = `the job ${this.id} does not exist until the step ${this.#step.name} is stored`;
    throw new WiberError(`${problem}; return its id from the step, or wait for it with job.join`);
  }

  /** Returns the job's details, or `undefined` if the cluster does not know the job or has deleted it. */
  async get(): Promise<JobRecord<Result> | undefined> {
    const job = await this.#ask("");
    return job ? recordOf(job) : undefined;
  }

  /**
   * Returns the job's state, or `undefined` if the job is unknown or was deleted. A sleeping job is reported as
   * retrying. Use `get` to distinguish the two states.
   */
  async state(): Promise<JobState | undefined> {
    const state = (await this.#ask(""))?.state;
    return state === "sleeping" ? "retrying" : state;
  }

  /**
   * Waits for the job to end, and returns its handler's return value. If there is no result, throws `JobFailed`,
   * `JobCancelled`, `JobLost` or `ResultMissing`. Throws `TimedOut` after `timeoutMs`.
   */
  async result(options: WaitOptions | number = {}): Promise<Result> {
    const isUnseen = this.#isAhead && this.#job.serial === undefined;
    const { timeoutMs, ahead = isUnseen, ...others } = typeof options === "number" ? { timeoutMs: options } : options;
    refuseOthers(others, "a wait");
    refuseWhileCapturing();
    const job = await Waits.of(this.#cluster).ended(this.#job, ahead, milliseconds(timeoutMs));
    return this.#outcome(job ?? {});
  }

  /** Makes a delayed or retrying job run now, or reruns a dead job. Returns whether the job was retried. */
  async retry(): Promise<boolean> {
    return Boolean((await this.#ask(" --retry"))?.count);
  }

  /** Cancels the job, even if it is delayed or running. Returns whether the job is now cancelled. */
  cancel(): Promise<boolean>;
  /**
   * With `kill`, the process that runs the job is killed, even if the job was already cancelled. This works only
   * with a Python worker that uses `--processes`.
   */
  cancel(options: { kill?: boolean }): Promise<boolean>;
  async cancel(options?: { kill?: boolean }): Promise<boolean> {
    if (options?.kill === true) return (await this.#ask(" --cancel --kill"))?.state === "cancelled";
    try {
      const steered = await this.#ask(" --cancel");
      return Boolean(steered?.count) || steered?.state === "cancelled";
    } catch (error) {
      if (codeOf(error) !== "forbidden") throw error;
      // The user may not cancel this job. But the right `publish` is enough to cancel a plain delayed message.
      try {
        if (await this.#cancelDelayedMessage()) return true;
        const state = (await this.#ask(""))?.state;
        if ([undefined, "done", "lost", "cancelled"].includes(state)) return state === "cancelled";
      } catch (other) {
        if (codeOf(other) !== "forbidden") throw other;
      }
      throw error;
    }
  }

  async #cancelDelayedMessage(): Promise<boolean> {
    // A job with an offset is not delayed, so a delayed message with its id is another job.
    if (this.#job.offset && this.#job.cluster === this.#cluster.id) return false;
    try {
      const command = line(["CANCEL", this.queue, this.id], { id: newId() });
      await this.#cluster.ask(command, { changes: true, final: ["not_delayed"] });
      return true;
    } catch (error) {
      if (codeOf(error) !== "not_delayed") throw error;
      return false;
    }
  }

  /**
   * Sends a signal that completes the job's `wait` with the same name. The signal can be sent before the job
   * reaches that wait. `data` can be up to 256 KiB.
   *
   * Throws `Refused` with the code `signal_refused` if the job is unknown or has ended, if the wait has timed out,
   * or if this signal was already sent with different data.
   */
  async signal(name: string, data?: unknown): Promise<void> {
    const [type, body] = encodedLossless("data", data);
    if (Buffer.byteLength(body) > MAX_SIGNAL_BYTES)
      throw new Refused("too_large: a signal has at most 256 KiB; store the data elsewhere, and send its address");
    const bytes = Buffer.from(body).toString("hex").replace(/../g, "%$&") || undefined;
    if (!(await this.#askSteps("SIGNAL", { name: required(stepName(name), "a name"), type, data: bytes })))
      throw new Refused(`signal_refused: the queue ${this.queue} has no job ${this.id}, or no longer`);
  }

  /** Returns the job's steps with their values, and its signals with their data. An unknown job has none. */
  async steps(): Promise<(JobStep & { value: unknown })[]> {
    return (await allSteps((from) => this.#askSteps("STEPS", { from }))).map(stepOf);
  }

  /**
   * Returns the child jobs that this job started in a `join` call, given that call's name. Returns `undefined` if
   * the job is unknown or has not made the call yet.
   */
  async children(join: string): Promise<Children | undefined> {
    const name = required(stepName(join), "a name");
    const read: ReadChildren = (query) => this.#askSteps("CHILDREN", { join: name, ...query });
    const page = await read({ limit: 1 });
    return page ? new Children(join, page.counts, read) : undefined;
  }

  #askSteps<T>(verb: string, options: Record<string, unknown>): Promise<T | null> {
    return this.#send((cluster) => line([verb, jobArguments(this.#job, cluster, "--id ")], options), verb === "SIGNAL");
  }

  async #ask(steering: string): Promise<(JobFields & { count?: number }) | null> {
    const command = (cluster: string) => `JOB ${jobArguments(this.#job, cluster)}${steering}\n`;
    const job = await this.#send<JobFields>(command, steering !== "");
    if (job) this.#pinToSerial(job);
    return job;
  }

  async #send<T>(command: (cluster: string) => string, changes: boolean): Promise<T | null> {
    try {
      return (await this.#cluster.ask(command, { changes, reads: !changes })).document();
    } catch (error) {
      if (codeOf(error) !== "no_group") throw error;
      return null;
    }
  }

  /**
   * Remembers the job's unique serial number and its offset, so that the handle still refers to this job if a later
   * job reuses the id.
   */
  #pinToSerial({ serial, offset }: JobFields): void {
    if (serial !== undefined && (serial !== this.#job.serial || this.#job.cluster !== this.#cluster.id))
      Object.assign(this.#job, { cluster: this.#cluster.id, serial, offset });
  }

  #outcome(job: JobFields): Result {
    this.#pinToSerial(job);
    return outcomeOf(`the job ${this.id} of ${this.queue}`, job) as Result;
  }
}
