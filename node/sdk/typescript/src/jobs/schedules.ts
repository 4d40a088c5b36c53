/** The schedules of a queue. */

import type { Asker } from "../connection/asker.js";
import { crypto } from "../forms/builtins.js";
import { codeOf, milliseconds, Refused } from "../forms/errors.js";
import { escaped, headerOptions, label, line, refuseOthers, settings, word } from "../forms/line.js";
import { log } from "../forms/log.js";
import { encodedFor, headersOf } from "../forms/message.js";
import type { Stored } from "../messages/store.js";
import { camelCased, type JobStatus } from "./records.js";

/** It needs `cron` or `everyMs`. */
export interface ScheduleOptions<Data> {
  /** A cron expression, such as "0 3 * * *" for each day at 03:00. */
  cron?: string;
  /** The time zone of `cron`, such as "Europe/Berlin". The default is UTC. */
  zone?: string;
  /** The time between two runs. */
  everyMs?: number;
  /** The data of each run's job: text or JSON. The default is `null`. */
  data?: Data;
  /** The key of each run's job. The default is none. */
  key?: string;
  /** With "skip", a run is skipped if the previous run's job has not ended yet. The default is "allow". */
  overlap?: "allow" | "skip";
  /**
   * The name given to the job of each run. It selects the task that handles the job. By default, the job has no
   * name.
   */
  jobName?: string;
}

export interface ScheduleRun {
  atMs: number;
  outcome: "stored" | "skipped" | "refused";
  jobId: string | null;
  state: JobStatus | null;
  /** Why the run was refused. */
  error: string | null;
}

/** A schedule of a queue. Times are milliseconds since the Unix epoch. */
export interface Schedule {
  name: string;
  cron: string | null;
  zone: string | null;
  everyMs: number | null;
  text: string | null;
  key: string | null;
  overlap: "allow" | "skip";
  jobName: string | null;
  paused: boolean;
  /**
   * `declared` is true if a worker has declared the schedule. `abandoned` is true if no connected worker declares
   * it any more.
   */
  declared: boolean;
  abandoned: boolean;
  nextRunMs: number;
  /** The last ten, newest first. */
  runs: ScheduleRun[];
}

interface Page {
  schedules: object[];
  next_after: string | null;
}

function named(name: string): string {
  return word(name, "the name of a schedule");
}

/** @internal */
export class Schedules {
  constructor(
    private readonly cluster: Asker,
    private readonly queue: string,
    private readonly declaration: string,
  ) {}

  /** Creates or replaces a schedule. `declared` is true if a worker sets it from a `cron` option. */
  async set(name: string, options: ScheduleOptions<unknown>, declared = false): Promise<void> {
    const [{ cluster, queue }, { cron, zone, everyMs, data, key, overlap, jobName: job, ...others }] = [this, options];
    refuseOthers(others, "a schedule");
    const [type, body] = encodedFor(queue, "data", data);
    if (typeof body !== "string") throw new TypeError("the data of a schedule is text or JSON");
    const words = ["SCHEDULE", `${named(name)}${headerOptions(headersOf(type, data))}`];
    const jobName = escaped(label(job, "the name of a job"), "a name");
    const command = line(words, {
      cron: escaped(cron, "a cron expression"),
      key: escaped(key, "a key"),
      text: escaped(body || undefined, "the data"),
      ...settings({ zone, every: milliseconds(everyMs), overlap }),
      queue,
      jobName,
      declared,
    });
    const answer = await cluster
      .ask(command, { changes: true, needs: [this.declaration], stores: true })
      .catch((error) => {
        if (codeOf(error) !== "bad_schedule") throw error;
        throw new Refused(`${error.message} (in the schedule ${name} of ${queue})`);
      });
    const { warning } = answer.document<{ warning?: string }>();
    if (warning) log.warn(`the schedule ${name}: ${warning}`);
  }

  async delete(name: string): Promise<void> {
    const command = line(["SCHEDULE", named(name)], { queue: this.queue, delete: true });
    const final = ["no_schedule", "no_group"];
    try {
      await this.cluster.ask(command, { changes: true, final });
    } catch (error) {
      if (!final.includes(codeOf(error))) throw error;
    }
  }

  async list(): Promise<Schedule[]> {
    const all: object[] = [];
    try {
      for (let after: string | null | undefined; after !== null;) {
        const answer = await this.cluster.ask(line(["SCHEDULES"], { queue: this.queue, after }));
        const page = answer.document<Page>();
        all.push(...page.schedules);
        after = page.next_after;
      }
    } catch (error) {
      if (codeOf(error) !== "no_group") throw error;
    }
    return all.map(camelCased<Schedule>);
  }

  async steer<T>(name: string, options: object): Promise<T> {
    const command = line(["SCHEDULE", named(name)], { queue: this.queue, ...options });
    return (await this.cluster.ask(command, { changes: true })).document();
  }

  /** Enqueues a run of the schedule now. A random token ensures that a retried request makes only one run. */
  async run(name: string): Promise<Stored> {
    return {
      ...(await this.steer<Stored>(name, { run: true, token: crypto.randomInt(1, 2 ** 48) })),
      duplicate: false,
    };
  }
}
