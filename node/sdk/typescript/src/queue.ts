/** Queues: their settings, their jobs, lanes and schedules. */

import { type Client, defaultClient } from "./client.js";
import { codeOf, milliseconds, Refused } from "./errors.js";
import { JobHandle, type JobState, RESULT_TTL } from "./handle.js";
import { escaped, GROUP, headerOptions, line, refuseOthers, required, word } from "./line.js";
import { log } from "./log.js";
import { Message, type MessageOptions } from "./message.js";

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

/** It needs `cron` or `everyMs`. */
export interface ScheduleOptions<Data> {
  cron?: string;
  zone?: string;
  everyMs?: number;
  data?: Data;
  key?: string;
  overlap?: "allow" | "skip";
}

function settings(values: Record<string, unknown>): Record<string, string> {
  const given = Object.entries(values).filter(([, value]) => value !== undefined);
  return Object.fromEntries(given.map(([name, value]) => [name, word(String(value).replaceAll(" ", ""), name)]));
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
    this.client.cluster.forget(this.declaration);
    await this.client.cluster.declare(this.declaration);
  }

  /** Returns a job for `Client.batch`. */
  message(data: Data, options: MessageOptions = {}): Message {
    const headers = { ...(this.#keepResultMs > 0 && { [RESULT_TTL]: `${this.#keepResultMs}` }), ...options.headers };
    return Object.assign(new Message(this.name, data, { ...options, headers }), { declaration: this.declaration });
  }

  /** Adds a job. `data` is bytes, a string, or anything that `JSON.stringify` takes. */
  async enqueue(data: Data, options?: MessageOptions): Promise<JobHandle<Result>> {
    const { cluster } = this.client;
    const [stored] = await this.client.batch([this.message(data, options)]);
    return new JobHandle(cluster, this.name, stored?.id ?? "", stored?.offset);
  }

  /** Returns a handle for the newest job with this id, which any program may have enqueued. */
  job(id: string | number): JobHandle<Result> {
    return new JobHandle(this.client.cluster, this.name, word(id, "an id"), undefined);
  }

  /** Returns the number of jobs in each state. */
  async counts(): Promise<Record<JobState, number>> {
    const answer = await this.client.cluster.ask(line(["QUEUES"], { name: this.name }), { needs: [this.declaration] });
    const [queue] = answer.document<{ counts: Record<JobState, number>; scheduled: number }[]>();
    if (!queue) throw new Refused(`no_group: the queue ${this.name} was deleted`);
    return { ...queue.counts, delayed: queue.scheduled };
  }

  /** Lists up to `limit` jobs, by default 100, `after` an offset. */
  async jobs(
    query: { state?: Exclude<JobState, "delayed">; after?: number; limit?: number } = {},
  ): Promise<ListedJob[]> {
    return (await this.#ask<{ jobs: ListedJob[] }>("JOBS", false, settings(query))).jobs;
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

  /** Lets the cluster enqueue a job at regular times. Replaces a schedule of this name. */
  async schedule(
    name: string,
    { cron, zone, everyMs, data, key, overlap, ...others }: ScheduleOptions<Data>,
  ): Promise<void> {
    refuseOthers(others, "a schedule");
    const { body, headers } = new Message(this.name, data);
    const type = headers["content-type"] ?? "";
    if (type.endsWith("octet-stream")) throw new TypeError("the data of a schedule is text or JSON");
    const command = line(
      ["SCHEDULE", word(name, "the name of a schedule"), ...headerOptions({ "content-type": type })],
      {
        topic: this.name,
        cron: escaped(cron, "a cron expression"),
        key: escaped(key, "a key"),
        text: escaped(Buffer.from(body).toString() || undefined, "the data"),
        ...settings({ zone, every: milliseconds(everyMs), overlap }),
      },
    );
    const answer = await this.client.cluster.ask(command, { changes: true, needs: [this.declaration] });
    const { warning } = answer.document<{ warning?: string }>();
    if (warning) log.warn(`the schedule ${name}: ${warning}`);
  }

  /** Deletes a schedule, if it exists. */
  async unschedule(name: string): Promise<void> {
    const command = line(["SCHEDULE", word(name, "the name of a schedule")], { delete: true });
    await this.client.cluster.ask(command, { changes: true, final: ["no_schedule"] }).catch((error) => {
      if (codeOf(error) !== "no_schedule") throw error;
    });
  }

  async #ask<T>(verb: string, changes: boolean, options?: Record<string, unknown>): Promise<T> {
    const command = line([verb, this.name, GROUP], options);
    return (await this.client.cluster.ask(command, { changes, needs: [this.declaration] })).document();
  }
}
