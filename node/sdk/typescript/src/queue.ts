/** Queues: their settings, their jobs, lanes and schedules. */

import { type Client, defaultClient } from "./client.js";
import { NO_OLDER_FORM } from "./cluster.js";
import * as compat from "./compat.js";
import { codeOf, milliseconds, Refused, WiberError } from "./errors.js";
import { JobHandle } from "./handle.js";
import { escaped, GROUP, line, refuseOthers, required, settings, word } from "./line.js";
import { type JobOptions, Message } from "./message.js";
import { camelCased, filterOptions, type JobFilter, type JobState, type JobSummary, type Steered } from "./records.js";
import { type Schedule, type ScheduleOptions, Schedules } from "./schedules.js";
import { pieces, type Stored, store } from "./store.js";

const MAX_PAGE = 1_000;

/** The settings that are left out stay as they are. A rate is a text such as `10/s` or `500/15m`; "none" removes a limit. */
export interface QueueOptions {
  client?: Client;
  /** With "key", the jobs of a key run one after the other. */
  order?: "key" | "none";
  /** The attempts before a job becomes a dead letter; 10 in a new queue. */
  maxDeliveries?: number;
  /** The delays after the first and further failures. The last one repeats. */
  backoffMs?: number[];
  jitter?: number;
  ackTimeoutMs?: number;
  onExhausted?: "dead_letter" | "hold";
  /** So many dot-separated parts of a key name its lane. The lanes share the workers. */
  lanes?: number;
  rate?: string;
  maxRunning?: number | "none";
  laneRate?: string;
  laneMaxRunning?: number | "none";
  keepDoneMs?: number;
  /** Each result is kept so long, by default an hour. With 0, the jobs of this object store none. */
  keepResultMs?: number;
}

export interface LaneSettings {
  weight?: number;
  rate?: string;
  maxRunning?: number | "none";
  paused?: boolean;
}

export interface Lane {
  lane: string;
  waiting: number;
  running: number;
  retrying: number;
  /** Why its jobs wait. */
  why: string | null;
  weight: number;
  paused: boolean;
}

export interface ListedJob {
  offset: number;
  state: JobState;
  id: string | null;
  key: string | null;
  attempt: number;
  error: string | null;
  worker: string | null;
}

/** A delayed job has no offset yet. */
export type DelayedJob = Omit<ListedJob, "offset"> & { offset: null };

/** The answer to one step of a search. */
interface Step extends Steered {
  jobs: object[];
  next?: string | null;
}

/** A job queue. Its first use creates it, or changes the settings that are given. */
export class Queue<Data = unknown, Result = unknown> {
  readonly name: string;
  /** @internal */
  readonly declaration: string;
  readonly #client: Client | undefined;
  readonly #keepResultMs: number;

  constructor(name: string, options: QueueOptions = {}) {
    const {
      client,
      keepResultMs = 3_600_000,
      backoffMs,
      ackTimeoutMs,
      keepDoneMs,
      order,
      maxDeliveries,
      ...rest
    } = options;
    const { jitter, onExhausted, lanes, rate, maxRunning, laneRate, laneMaxRunning, ...others } = rest;
    refuseOthers(others, "a queue");
    [this.name, this.#client, this.#keepResultMs] = [
      word(name, "the name of a queue"),
      client,
      milliseconds(keepResultMs),
    ];
    const times = {
      backoff: backoffMs && (backoffMs.map(milliseconds).join() || 0),
      ackTimeout: milliseconds(ackTimeoutMs),
      keepDone: milliseconds(keepDoneMs),
    };
    const limits = { lanes, rate, maxRunning, laneRate, laneMaxRunning };
    this.declaration = line(
      ["QUEUE", this.name],
      settings({ order, maxDeliveries, jitter, onExhausted, ...times, ...limits }),
    );
  }

  get client(): Client {
    return this.#client ?? defaultClient();
  }

  /** Creates or changes the queue now, instead of at its first use. */
  async declare(): Promise<void> {
    this.client.cluster.declarations.forget(this.declaration);
    await this.client.cluster.declarations.ensure(this.declaration);
  }

  /** Returns a job for `enqueueMany` or `Client.batch`. */
  message(data: Data, options: JobOptions = {}): Message {
    return Message.job(this.name, this.declaration, this.#keepResultMs, data, options);
  }

  /** Adds a job. `data` is bytes, a string, or anything that `JSON.stringify` takes. */
  async enqueue(data: Data, options?: JobOptions): Promise<JobHandle<Result>> {
    const { cluster } = this.client;
    const stored = await store(cluster, [this.message(data, options)], false);
    return new JobHandle(cluster, this.name, stored[0] as Stored);
  }

  /**
   * Adds any number of jobs in their order. Each is its data, which gets `options`, or comes from `message`. A duplicate
   * does not refuse the others. Many jobs take several commits, so an error lists those that were `enqueued` before it.
   */
  async enqueueMany(
    jobs: Iterable<Data | Message>,
    options: Omit<JobOptions, "id"> = {},
  ): Promise<JobHandle<Result>[]> {
    if (typeof jobs === "string" || ArrayBuffer.isView(jobs)) throw new TypeError("enqueueMany takes a list of jobs");
    if ("id" in options) throw new TypeError("jobs cannot share an id; give each its own with queue.message");
    const messages = [...jobs].map((job) => {
      if (!(job instanceof Message)) return this.message(job, options);
      if (job.declaration && job.topic === this.name && Object.keys(options).length === 0) return job;
      throw new TypeError(`a message must come from the queue ${this.name}, and takes no further options`);
    });
    const [{ cluster }, enqueued] = [this.client, [] as JobHandle<Result>[]];
    const add = async (piece: Message[]) => {
      try {
        for (const stored of await store(cluster, piece, false))
          enqueued.push(new JobHandle(cluster, this.name, stored));
      } catch (error) {
        // Before log format 5, a duplicate refuses its batch.
        if (codeOf(error) === "already_stored" && piece.length > 1) {
          for (const half of [piece.splice(0, piece.length >> 1), piece]) await add(half);
          return;
        }
        if (error instanceof Refused && (error.index !== undefined || piece.length === 1))
          error.index = enqueued.length + (error.index ?? 0);
        throw error instanceof WiberError ? Object.assign(error, { enqueued }) : error;
      }
    };
    for (const piece of pieces(messages)) await add(piece);
    return enqueued;
  }

  /** Returns a handle for the newest job with this id, which any program may have enqueued. */
  job(id: string | number): JobHandle<Result> {
    return new JobHandle(this.client.cluster, this.name, { id: word(id, "an id"), duplicate: false });
  }

  /** Returns the number of jobs in each state. */
  async counts(): Promise<Record<JobState, number>> {
    const answer = await this.client.cluster.ask(line(["QUEUES"], { name: this.name }), { needs: [this.declaration] });
    const [queue] = answer.document<{ counts: Record<JobState, number>; scheduled: number }[]>();
    if (!queue) throw new Refused(`no_group: the queue ${this.name} was deleted`);
    return { ...queue.counts, delayed: queue.scheduled };
  }

  /** Lists up to `limit` jobs, by default 100, `after` an offset. Delayed jobs are listed only by their state. */
  jobs(query: { state: "delayed"; limit?: number }): Promise<DelayedJob[]>;
  jobs(query?: { state?: Exclude<JobState, "delayed">; after?: number; limit?: number }): Promise<ListedJob[]>;
  async jobs(query: { state?: JobState; after?: number; limit?: number } = {}): Promise<(ListedJob | DelayedJob)[]> {
    const [{ state, limit = 100, after = 0, ...others }, { cluster }] = [query, this.client];
    if (state !== "delayed") return (await this.#ask<{ jobs: ListedJob[] }>("JOBS", false, settings(query))).jobs;
    refuseOthers(others, "a list of jobs");
    if (after !== 0) throw new RangeError("a delayed job has no offset to list after; raise the limit instead");
    const found = (await cluster.hasRecords())
      ? await this.search({ state, limit })
      : await compat.delayed(cluster, this.name, Number(limit));
    return found.map(({ id, key }) => ({ offset: null, state, id, key, attempt: 0, error: null, worker: null }));
  }

  /** Returns the newest jobs that meet a filter, delayed ones included. `limit` is 100 by default, and can be `Infinity`. */
  async search({ limit = 100, ...filter }: JobFilter & { limit?: number } = {}): Promise<JobSummary[]> {
    if (!(limit >= 1 && Math.floor(limit) === limit))
      throw new RangeError(`a limit is a whole number from 1 up, not ${limit}`);
    const found: JobSummary[] = [];
    for await (const { jobs } of this.#steps({ ...filterOptions(filter), limit: Math.min(limit, MAX_PAGE) }, false))
      if (found.push(...jobs.map(camelCased<JobSummary>)) >= limit) break;
    return found.slice(0, limit);
  }

  /** Runs the delayed and retrying jobs that meet a filter now, and the dead ones again. */
  retryMatching(filter: JobFilter): Promise<Steered> {
    return this.#steer("retry", filter);
  }

  /** Cancels the jobs that meet a filter. */
  cancelMatching(filter: JobFilter): Promise<Steered> {
    return this.#steer("cancel", filter);
  }

  async #steer(steering: string, filter: JobFilter = {}): Promise<Steered> {
    const [conditions, total] = [Object.values(filter), { count: 0, skipped: 0 }];
    // A variable that is undefined by mistake must not select every job.
    if (conditions.length === 0 || conditions.some((value) => value === undefined || value === null))
      throw new RangeError(`to ${steering} jobs, give at least one condition, and a value for each`);
    for await (const { count, skipped } of this.#steps({ ...filterOptions(filter), [steering]: true }, true)) {
      total.count += count;
      total.skipped += skipped;
    }
    return total;
  }

  /** Yields the steps of a search. A queue that does not exist yet has none. */
  async *#steps(options: object, changes: boolean): AsyncGenerator<Step> {
    const { cluster } = this.client;
    const asking = { changes, reads: !changes, older: NO_OLDER_FORM, cluster: "" };
    try {
      for (let next: Step["next"]; next !== null; ) {
        const step = (await cluster.ask(line(["SEARCH", this.name], { ...options, next }), asking)).document<Step>();
        [next, asking.cluster] = [step.next ?? null, cluster.id];
        yield step;
      }
    } catch (error) {
      if (codeOf(error) !== "no_group") throw error;
    }
  }

  /** Cancels all jobs of a key, except the delayed ones. */
  async cancelKey(key: string | number): Promise<void> {
    await this.#ask("CANCEL", true, { key: required(key, "a key") });
  }

  async pause(): Promise<void> {
    await this.#ask("PAUSE", true);
  }

  async resume(): Promise<void> {
    await this.#ask("RESUME", true);
  }

  async lanes(): Promise<Lane[]> {
    const all: Lane[] = [];
    let page: { lanes: Lane[]; next_after: string | null } | undefined;
    do {
      page = await this.#ask<NonNullable<typeof page>>("LANES", false, { after: escaped(page?.next_after, "a lane") });
      all.push(...page.lanes);
    } while (page.next_after !== null);
    return all;
  }

  /** Changes the given settings of one lane. */
  async setLane(lane: string, { weight, rate, maxRunning, paused, ...others }: LaneSettings): Promise<void> {
    refuseOthers(others, "a lane");
    const flag = paused === undefined ? undefined : paused ? "yes" : "no";
    await this.#ask("LANE", true, {
      lane: escaped(lane, "a lane"),
      ...settings({ weight, rate, maxRunning, paused: flag }),
    });
  }

  /** Lets the cluster enqueue a job at regular times. Replaces this queue's schedule of the same name. */
  async schedule(name: string, options: ScheduleOptions<Data>): Promise<void> {
    await this.#schedules.set(name, options);
  }

  /** Deletes a schedule of this queue, if it exists. */
  async unschedule(name: string): Promise<void> {
    await this.#schedules.delete(name);
  }

  /** Lists this queue's schedules, each with its last runs. */
  async schedules(): Promise<Schedule[]> {
    return this.#schedules.list();
  }

  /** Leaves out the runs of a schedule until it is resumed. Declaring it again does not resume it. */
  async pauseSchedule(name: string): Promise<void> {
    await this.#schedules.steer(name, { pause: true });
  }

  async resumeSchedule(name: string): Promise<void> {
    await this.#schedules.steer(name, { resume: true });
  }

  /** Enqueues the job of a schedule now, also if that is paused. */
  async runSchedule(name: string): Promise<JobHandle<Result>> {
    return new JobHandle(this.client.cluster, this.name, await this.#schedules.run(name));
  }

  get #schedules(): Schedules {
    return new Schedules(this.client.cluster, this.name, this.declaration);
  }

  async #ask<T>(verb: string, changes: boolean, options?: Record<string, unknown>): Promise<T> {
    const command = line([verb, this.name, GROUP], options);
    return (await this.client.cluster.ask(command, { changes, needs: [this.declaration] })).document();
  }
}
