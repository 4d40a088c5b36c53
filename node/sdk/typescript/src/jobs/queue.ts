/** Queues: their settings, their jobs, lanes and schedules. */

import { codeOf, milliseconds, Refused, WiberError } from "../forms/errors.js";
import { validating } from "../forms/finality.js";
import type { ArrivesUnchanged, Json } from "../forms/json.js";
import { escaped, GROUP, line, refuseOthers, required, settings, word } from "../forms/line.js";
import { allReady, type JobOptions, JsonText, Message } from "../forms/message.js";
import { type Client, defaultClient } from "../messages/client.js";
import { pieces, type Stored, store } from "../messages/store.js";
import { JobHandle } from "./handle.js";
import type { Job } from "./job.js";
import { aroundEnqueue, watchesEnqueues } from "./middleware.js";
import type { TxOption } from "./outbox/drivers.js";
import { insert, usesOutbox } from "./outbox/writing.js";
import {
  filterOptions,
  type JobFilter,
  type JobState,
  type JobStatus,
  type JobSummary,
  type ListedJob,
  type Steered,
  summaryOf,
} from "./records.js";
import { type Schedule, type ScheduleOptions, Schedules } from "./schedules.js";
import type { Schema } from "./schema.js";
import { stepFor } from "./scope.js";
import { newTask, type Task, type TaskOptions } from "./task.js";

const MAX_PAGE = 1_000;
/**
 * True while `enqueue` calls the method `message`. That method then skips the middleware, because `enqueue` itself
 * runs the middleware around the commit.
 */
let isEnqueueing = false;

/**
 * An omitted setting keeps its current value. The defaults below apply only to a new queue. A rate is a string such
 * as `10/s` or `500/15m`. "none" removes a limit.
 */
export interface QueueOptions {
  /** The client of the queue's cluster. The default is `defaultClient()`, which reads `WIBER_ADDR`. */
  client?: Client;
  /** With "key", the jobs of a key run one after the other. The default is "none". */
  order?: "key" | "none";
  /** The maximum number of attempts. If they all fail, the job becomes a dead letter. The default is 10. */
  maxDeliveries?: number;
  /**
   * The retry delays after the first failure, the second failure, and so on. The last delay repeats. The default is
   * 1 s, 5 s, 30 s, 2 min, 10 min, 30 min, 1 h.
   */
  backoffMs?: number[];
  /** Lengthens each backoff delay by up to this fraction, from 0 to 1. The default is 0.25, which adds up to 25%. */
  jitter?: number;
  /**
   * If the cluster hears nothing from a job's worker for this long, it redelivers the job. This does not limit how
   * long a handler can run. The default is 30 s.
   */
  ackTimeoutMs?: number;
  /**
   * With "hold" and `order: "key"`, a dead job blocks the later jobs with the same key. The default is
   * "dead_letter".
   */
  onExhausted?: "dead_letter" | "hold";
  /**
   * How many dot-separated parts at the start of a key form the lane's name. With 1, the key `acme.42` is in the
   * lane `acme`. The lanes share the workers. The default is no lanes.
   */
  lanes?: number;
  /** The maximum rate of attempts across all workers, such as "10/s". The default is no limit. */
  rate?: string;
  /** How many jobs run at once, over all workers. The default is no limit. */
  maxRunning?: number | "none";
  /** Like `rate`, for each lane. It needs `lanes`. The default is no limit. */
  laneRate?: string;
  /** Like `maxRunning`, for each lane. It needs `lanes`. The default is no limit. */
  laneMaxRunning?: number | "none";
  /** How long the cluster keeps a job's data and attempts after the job has ended. The default is an hour. */
  keepDoneMs?: number;
  /**
   * How long the cluster keeps each job's result. The default is an hour. With 0, jobs enqueued through this
   * `Queue` object store no result.
   */
  keepResultMs?: number;
}

export interface LaneSettings {
  /** The lane's share of the workers, relative to other lanes. The default is 1. */
  weight?: number;
  /** The maximum rate of attempts in this lane, such as "10/s". The default is the queue's `laneRate`. */
  rate?: string;
  /** The maximum number of this lane's jobs that run at once. The default is the queue's `laneMaxRunning`. */
  maxRunning?: number | "none";
  /** With `true`, none of its jobs starts. The default is `false`. */
  paused?: boolean;
}

export interface Lane {
  lane: string;
  waiting: number;
  running: number;
  retrying: number;
  /** Why the lane's jobs wait. */
  why: string | null;
  weight: number;
  paused: boolean;
}

/** A delayed job has no offset yet. */
export type DelayedJob = Omit<ListedJob, "offset"> & { offset: null };

/** One page of a search's answer. */
interface Step extends Steered {
  jobs: object[];
  next?: string | null;
}

/**
 * A job queue. The cluster creates the queue on first use. If you change a setting in the code, the first enqueue,
 * worker or schedule applies the change.
 */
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

  /**
   * Creates the queue now. If it exists, applies all settings passed to the constructor, and so overwrites an
   * operator's changes to them.
   */
  async declare(): Promise<void> {
    await this.client.cluster.declarations.apply(this.declaration);
  }

  /**
   * Defines a task with a schema that validates and converts its data. `new Worker(queue, [task])` runs the task.
   * Stored jobs refer to their task by `name`, so keep `name` unchanged when you rename the function.
   */
  task<Input, Output, Returned>(
    name: string,
    handler: (data: Output, job: Job) => Returned,
    options: TaskOptions<Json<Input>> & {
      /**
       * Any Standard Schema. It validates the data after a JSON round trip, both at enqueue and in the worker. The
       * default is no check.
       */
      schema: Schema<Input, Output>;
    },
  ): Task<Input, Returned, Output>;
  /**
   * Defines a task whose data is plain JSON. `new Worker(queue, [task])` runs the task. Stored jobs refer to their
   * task by `name`, so keep `name` unchanged when you rename the function.
   */
  task<Input = void, Returned = unknown>(
    name: string,
    handler: ((data: Input, job: Job) => Returned) & ArrivesUnchanged<Input>,
    options?: TaskOptions<Input>,
  ): Task<Input, Returned>;
  task(name: string, handler: (data: unknown, job: Job) => unknown, options: TaskOptions = {}): Task {
    return newTask(this, name, handler, options);
  }

  /** @internal Creates a job's message without running the middleware. */
  draft(data: unknown, options: JobOptions): Message {
    return validating(() => Message.job(this.name, this.declaration, this.#keepResultMs, data, options));
  }

  /**
   * Creates a job's message without storing it. Pass it to `enqueueMany`, `job.enqueue`, `job.join` or
   * `Client.batch`.
   */
  message(data: Data, options: JobOptions = {}): Message<Result> {
    const message = this.draft(data, options) as Message<Result>;
    if (isEnqueueing || !watchesEnqueues()) return message;
    message.ready = Promise.all([message.ready, aroundEnqueue(message, "create", () => message)]);
    // Avoid an unhandled rejection. The call that stores the job awaits this promise, and throws its error.
    message.ready.catch(() => {});
    return message;
  }

  /**
   * Adds a job. `data` is bytes, a string, or anything that `JSON.stringify` accepts. Inside `job.step`, the job is
   * stored together with the step.
   */
  async enqueue(data: Data, { tx, ...options }: JobOptions & TxOption = {}): Promise<JobHandle<Result>> {
    const { client } = this;
    const { cluster } = client;
    const held = tx === undefined && stepFor(cluster)?.hold([this.message(data, options)]);
    if (held) return new JobHandle(cluster, this.name, (await held)[0] as Stored);
    // Call `this.message` and `Client.batch` instead of storing the job directly, because some programs override these
    // methods. A task's data is already encoded, so it skips `message`.
    let message: Message;
    try {
      isEnqueueing = true;
      message = data instanceof JsonText ? this.draft(data, options) : this.message(data, options);
    } finally {
      isEnqueueing = false;
    }
    const commit = async () => {
      message.enqueue = {};
      const [answer] = await (usesOutbox(tx) ? insert(tx, [message]) : client.batch([message]));
      return (message.enqueue.stored ?? { duplicate: false, ...answer }) as Stored;
    };
    const stored = await (watchesEnqueues() ? aroundEnqueue(message, "send", commit) : commit());
    return new JobHandle(cluster, this.name, stored);
  }

  /**
   * Adds any number of jobs, in order. Each item is either a job's data or a message from `queue.message`.
   * `options` applies to the data items, and cannot be combined with messages. If one job is a duplicate, the
   * others are still stored.
   *
   * A long list needs several commits. If one fails, the error's `enqueued` lists the jobs that were stored before
   * the failure.
   */
  async enqueueMany(
    jobs: Iterable<Data | Message>,
    { tx, ...options }: Omit<JobOptions, "id"> & TxOption = {},
  ): Promise<JobHandle<Result>[]> {
    if (typeof jobs === "string" || ArrayBuffer.isView(jobs)) throw new TypeError("enqueueMany takes a list of jobs");
    if ("id" in options) throw new TypeError("jobs cannot share an id; give each its own with queue.message");
    const messages = [...jobs].map((job) => {
      if (!(job instanceof Message)) return this.message(job, options);
      if (job.declaration && job.topic === this.name && Object.keys(options).length === 0) return job;
      throw new TypeError(`a message must come from the queue ${this.name}, and takes no further options`);
    });
    const [{ cluster }, enqueued] = [this.client, [] as JobHandle<Result>[]];
    const held = usesOutbox(tx) ? insert(tx, messages) : stepFor(cluster)?.hold(messages);
    if (held) return (await held).map((row) => new JobHandle(cluster, this.name, row));
    const add = async (piece: Message[]) => {
      try {
        for (const stored of await store(cluster, piece, false))
          enqueued.push(new JobHandle(cluster, this.name, stored));
      } catch (error) {
        if (error instanceof Refused && (error.index !== undefined || piece.length === 1))
          error.index = enqueued.length + (error.index ?? 0);
        throw error instanceof WiberError ? Object.assign(error, { enqueued }) : error;
      }
    };
    await allReady(messages);
    for (const piece of pieces(messages)) await add(piece);
    return enqueued;
  }

  /** Returns a handle for the newest job with this id, even if another program enqueued it. */
  job(id: string | number): JobHandle<Result> {
    return new JobHandle(this.client.cluster, this.name, { id: word(id, "an id"), duplicate: false });
  }

  /** Returns the number of jobs in each state. Sleeping jobs are counted separately from retrying jobs. */
  counts(options: { sleeping: true }): Promise<Record<JobStatus, number>>;
  /** Returns the number of jobs in each state. A sleeping job counts as retrying. */
  counts(): Promise<Record<JobState, number>>;
  async counts(options?: { sleeping: true }): Promise<Record<JobState, number>> {
    const answer = await this.client.cluster.ask(line(["QUEUES"], { name: this.name }), {
      needs: [this.client.cluster.declarations.forReader(this.declaration)],
    });
    const [queue] = answer.document<{ counts: Record<JobState, number>; scheduled: number; sleeping?: number }[]>();
    if (!queue) throw new Refused(`no_group: the queue ${this.name} was deleted`);
    const { counts, scheduled: delayed, sleeping = 0 } = queue;
    return { ...counts, delayed, ...(options?.sleeping && { sleeping, retrying: counts.retrying - sleeping }) };
  }

  /**
   * Lists up to `limit` jobs (by default 100), starting after the offset `after`. Delayed jobs are listed only with
   * `state: "delayed"`.
   */
  jobs(query: { state: "delayed"; limit?: number }): Promise<DelayedJob[]>;
  jobs(query?: { state?: Exclude<JobState, "delayed">; after?: number; limit?: number }): Promise<ListedJob[]>;
  async jobs(query: { state?: JobState; after?: number; limit?: number } = {}): Promise<(ListedJob | DelayedJob)[]> {
    const { state, limit = 100, after = 0, ...others } = query;
    if (state !== "delayed") return (await this.#ask<{ jobs: ListedJob[] }>("JOBS", false, settings(query))).jobs;
    refuseOthers(others, "a list of jobs");
    if (after !== 0) throw new RangeError("a delayed job has no offset to list after; raise the limit instead");
    const found = await this.search({ state, limit });
    return found.map(({ id, key }) => ({ offset: null, state, id, key, attempt: 0, error: null, worker: null }));
  }

  /** Returns the newest jobs that meet a filter, delayed ones included. `limit` is 100 by default, and can be `Infinity`. */
  async search({ limit = 100, ...filter }: JobFilter & { limit?: number } = {}): Promise<JobSummary[]> {
    if (!(limit >= 1 && Math.floor(limit) === limit))
      throw new RangeError(`a limit is a whole number from 1 up, not ${limit}`);
    const found: JobSummary[] = [];
    for await (const { jobs } of this.#steps({ ...filterOptions(filter), limit: Math.min(limit, MAX_PAGE) }, false))
      if (found.push(...jobs.map(summaryOf)) >= limit) break;
    return found.slice(0, limit);
  }

  /** Retries the jobs that match `filter`. Delayed and retrying jobs become due now, and dead jobs run again. */
  retryMatching(filter: JobFilter): Promise<Steered> {
    return this.#steer("retry", filter);
  }

  /** Cancels the jobs that meet a filter. */
  cancelMatching(filter: JobFilter): Promise<Steered> {
    return this.#steer("cancel", filter);
  }

  async #steer(steering: string, filter: JobFilter = {}): Promise<Steered> {
    const [conditions, total] = [Object.values(filter), { count: 0, skipped: 0 }];
    // Refuse an empty filter and missing values, so that a variable that is undefined by mistake does not select every
    // job.
    if (conditions.length === 0 || conditions.some((value) => value === undefined || value === null))
      throw new RangeError(`to ${steering} jobs, give at least one condition, and a value for each`);
    for await (const { count, skipped } of this.#steps({ ...filterOptions(filter), [steering]: true }, true)) {
      total.count += count;
      total.skipped += skipped;
    }
    return total;
  }

  /** Yields the pages of a search. Yields nothing if the queue does not exist yet. */
  async *#steps(options: object, changes: boolean): AsyncGenerator<Step> {
    const { cluster } = this.client;
    const asking = { changes, reads: !changes, cluster: "" };
    try {
      for (let next: Step["next"]; next !== null;) {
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

  /**
   * Creates a schedule, so that the cluster enqueues a job at regular times. If this queue already has a schedule
   * with this name, replaces it.
   */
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

  /**
   * Pauses a schedule: its runs are skipped until `resumeSchedule` is called. Declaring the schedule again does not
   * resume it.
   */
  async pauseSchedule(name: string): Promise<void> {
    await this.#schedules.steer(name, { pause: true });
  }

  async resumeSchedule(name: string): Promise<void> {
    await this.#schedules.steer(name, { resume: true });
  }

  /** Enqueues a schedule's job now, even if the schedule is paused. */
  async runSchedule(name: string): Promise<JobHandle<Result>> {
    return new JobHandle(this.client.cluster, this.name, await this.#schedules.run(name));
  }

  get #schedules(): Schedules {
    return new Schedules(this.client.cluster, this.name, this.declaration);
  }

  async #ask<T>(verb: string, changes: boolean, options?: Record<string, unknown>): Promise<T> {
    const command = line([verb, this.name, GROUP], options);
    // To change a lane, send all of the queue's declared settings first, because the lane's settings depend on them.
    const needs = [verb === "LANE" ? this.declaration : this.client.cluster.declarations.forReader(this.declaration)];
    return (await this.client.cluster.ask(command, { changes, needs })).document();
  }
}
