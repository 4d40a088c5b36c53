/** A job as its producer sees it: its state, its result and its cancellation. */

import type { Cluster } from "./cluster.js";
import {
  codeOf,
  JobCancelled,
  JobFailed,
  JobLost,
  milliseconds,
  ResultMissing,
  TimedOut,
  Unavailable,
} from "./errors.js";
import { escaped, GROUP, line, newId, refuseOthers } from "./line.js";
import { StoredRecord } from "./message.js";
import type { ListedJob } from "./queue.js";
import { Latch, Places } from "./time.js";

export type JobState = "delayed" | "waiting" | "running" | "retrying" | "dead" | "done" | "cancelled" | "lost";

/** @internal The headers of the convention for results. */
export const [RESULT_TTL, RESULT_GROUP, RESULT_OFFSET, RESULT_ERROR] = [
  "result-ttl-ms",
  "job-group",
  "job-offset",
  "result-error",
] as const;
const OPEN: unknown[] = ["delayed", "waiting", "running", "retrying"];
/** The waits of one client ask in turn, so that thousands of them do not delay its other requests. */
const turns = new WeakMap<Cluster, Places>();

/** Names a job. Another program gets the same with `Queue.job(id)`. */
export class JobHandle<Result = unknown> {
  readonly queue: string;
  readonly id: string;
  readonly #cluster: Cluster;
  #offset: number | undefined;
  /** The cluster in which the job has that offset. */
  #clusterId: string;

  /** @internal */
  constructor(cluster: Cluster, queue: string, id: string, offset: number | undefined) {
    [this.queue, this.id, this.#cluster, this.#offset, this.#clusterId] = [queue, id, cluster, offset, cluster.id];
  }

  /** Returns `undefined` for a job that the cluster does not know, or no longer. */
  async state(): Promise<JobState | undefined> {
    return (await this.#look()).state;
  }

  /**
   * Waits for the job's end, and returns the value of its handler. Throws `JobFailed`, `JobCancelled`, `JobLost` or
   * `ResultMissing`, and after `timeoutMs`, `TimedOut`.
   */
  async result(options: { timeoutMs?: number } | number = {}): Promise<Result> {
    const { timeoutMs, ...others } = typeof options === "number" ? { timeoutMs: options } : options;
    refuseOthers(others, "a wait");
    const [over, progress] = [new Latch(), { known: "no node has answered yet" }];
    const timeout = over.wait(milliseconds(timeoutMs)).then(() => {
      throw new TimedOut(`the job ${this.id} of ${this.queue} has no result yet: ${progress.known}`);
    });
    return Promise.race([this.#wait(over, progress), timeout]).finally(() => over.set()) as Promise<Result>;
  }

  /** Ends the job, also if it is delayed or runs. Returns whether it is cancelled now. */
  async cancel(): Promise<boolean> {
    let state = await this.state();
    if (state === "delayed") {
      try {
        await this.#cluster.ask(line(["CANCEL", this.queue, this.id], { id: newId() }), {
          changes: true,
          final: ["not_delayed"],
        });
        return true;
      } catch (error) {
        if (codeOf(error) !== "not_delayed") throw error;
      }
      state = await this.state();
    }
    if ((OPEN.includes(state) || state === "dead") && this.#offset) {
      const command = line(["CANCEL", this.queue, GROUP], { offsets: this.#offset });
      if ((await this.#cluster.ask(command, { changes: true, cluster: this.#clusterId })).document()) return true;
      state = await this.state();
    }
    return state === "cancelled";
  }

  async #wait(over: Latch, progress: { known: string }): Promise<unknown> {
    const [began, places] = [performance.now(), turns.get(this.#cluster) ?? new Places(4)];
    turns.set(this.#cluster, places);
    do {
      try {
        const job = await places.during(async () => (over.isSet ? { state: "waiting" as const } : this.#look()));
        // A job that is deleted while it runs can still be finished.
        if (!OPEN.includes(job.state) && !(job.state === "lost" && job.worker)) {
          return this.#outcome(job, await places.during(() => this.#storedResult()));
        }
        progress.known = `it is ${job.state}${"error" in job && job.error ? ` after ${job.error}` : ""}`;
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        progress.known = error.message;
      }
    } while (!(await over.wait(Math.min(500, 2 + (performance.now() - began) / 8))));
  }

  #outcome({ state, error }: Partial<ListedJob>, result: StoredRecord | undefined): unknown {
    const [name, problem] = [`the job ${this.id} of ${this.queue}`, result?.headers[RESULT_ERROR]];
    if (state === "dead") throw new JobFailed(`${name} is dead: ${error ?? "its workers have crashed or timed out"}`);
    if (state === "cancelled") throw new JobCancelled(`${name} was cancelled`);
    if (problem) throw new ResultMissing(`${name} is done, but its result could not be stored: ${problem}`);
    if (result) return result.data;
    if (state === "lost") throw new JobLost(`${name} was deleted before its end, by a limit or its time to live`);
    throw new ResultMissing(
      `${name} is ${state ?? "unknown or has ended"}, and its result has expired or was not kept`,
    );
  }

  async #storedResult(): Promise<StoredRecord | undefined> {
    const command = line(["READ", `results.${this.queue}`], { key: escaped(this.id, "an id"), last: 16 });
    const results = (await this.#cluster.ask(command)).records.map((fields) => new StoredRecord(fields));
    return results.findLast(({ headers, endsKey }) => {
      const isOfJob = !headers[RESULT_OFFSET] || !this.#offset || Number(headers[RESULT_OFFSET]) === this.#offset;
      const isDeletion = endsKey && !headers[RESULT_ERROR];
      return isOfJob && (headers[RESULT_GROUP] ?? GROUP) === GROUP && !isDeletion;
    });
  }

  /** Returns the job as the queue lists it, or nothing. */
  async #look(): Promise<Partial<ListedJob>> {
    const cluster = this.#cluster;
    for (let before: number | undefined; ; ) {
      if (this.#offset === undefined || this.#clusterId !== cluster.id) {
        const answer = await cluster.ask(line(["FIND", this.queue, this.id], { before }));
        const { is, offset } = answer.document<{ is: "stored" | "earlier" | "unknown" | JobState; offset?: number }>();
        [this.#offset, this.#clusterId] = [is === "stored" ? offset : undefined, cluster.id];
        if (is !== "stored" && is !== "earlier") return is === "unknown" ? {} : { state: is };
        before = is === "earlier" ? offset : undefined;
      } else {
        const answer = await cluster.ask(line(["JOBS", this.queue, GROUP], { offset: this.#offset }));
        const { jobs } = answer.document<{ jobs: ListedJob[] }>();
        if (this.#clusterId === cluster.id) return jobs.find((job) => (job.id ?? this.id) === this.id) ?? {};
      }
    }
  }
}
