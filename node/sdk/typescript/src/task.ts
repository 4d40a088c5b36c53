/** Tasks: named functions of a queue, whose data and results have types. */

import { InvalidData, milliseconds } from "./errors.js";
import { validating } from "./finality.js";
import type { JobHandle } from "./handle.js";
import type { Job } from "./job.js";
import { changeIn, type JsonResult, lossIn } from "./json.js";
import { refuseOthers, word } from "./line.js";
import { log, printable } from "./log.js";
import { newJob } from "./made.js";
import { type JobOptions, JsonText, MESSAGE_AS_DATA, Message, NO_DATA } from "./message.js";
import type { DeadHook } from "./middleware.js";
import type { TxOption } from "./outbox/drivers.js";
import type { Queue } from "./queue.js";
import { checkHandler, checkHook, type Route } from "./routes.js";
import type { ScheduleOptions } from "./schedules.js";
import { checkSchema, type Schema, validate } from "./schema.js";

export interface TaskOptions<Data = unknown> {
  /** The attempts before a job of this task is dead. The default is the queue's limit, which a job of `cron` never exceeds. */
  maxDeliveries?: number;
  /** From -2 to 2, by default 0. Within a lane, higher priorities start first. A job of `cron` always has 0. */
  priority?: number;
  /**
   * A job that runs for this long has its `signal` aborted, and its attempt fails. The default is the worker's
   * `maxRunMs`.
   */
  maxRunMs?: number;
  /** Runs at a job's last failure, also if that was a crash. By default the failure is only logged. */
  onDead?: DeadHook<Data>;
  /** The task's worker sets a schedule with the task's name. Its jobs have no data, so the task must need none. The default is none. */
  cron?: undefined extends Data ? string : { "a cron calls its task without data": never };
  /** The time zone of `cron`, such as "Europe/Berlin". The default is UTC. */
  zone?: string;
}

/** The options of one job. They replace those of its task. */
export type TaskJobOptions = Omit<JobOptions, "name">;

/** A task of any type, as a worker takes it. */
export interface AnyTask {
  /** The name of its jobs. */
  readonly name: string;
  readonly queue: Queue;
  /** @internal */
  readonly route: Route;
}

// biome-ignore lint/suspicious/noConfusingVoidType: only `void` lets a call leave out the argument
type Omitted<Input> = undefined extends Input ? void : never;

/** A producer sends `Input`. The handler gets `Data`, which differs only if a schema converts, and returns `Result`. A wait gets `Stored`. */
export interface Task<Input = unknown, Result = unknown, Data = Input, Stored = JsonResult<Awaited<Result>>>
  extends AnyTask {
  /** Calls the handler here and now, without schema or middleware. The default `job` is a first attempt. */
  (data: Data | Omitted<Data>, job?: Job): Result;
  /** Adds a job. Throws `InvalidData` if the data does not fit the schema, or if JSON would change it. */
  enqueue(data: Input | Omitted<Input>, options?: TaskJobOptions & TxOption): Promise<JobHandle<Stored>>;
  /** Adds any number of jobs in their order, like `Queue.enqueueMany`. */
  enqueueMany(all: Iterable<Input>, options?: Omit<TaskJobOptions, "id"> & TxOption): Promise<JobHandle<Stored>[]>;
  /** Returns a job for `job.enqueue`, `job.join`, `Queue.enqueueMany` or `Client.batch`. */
  message(data: Input | Omitted<Input>, options?: TaskJobOptions): Message<Stored>;
  /** Returns a handle for the newest job with this id. */
  job(id: string | number): JobHandle<Stored>;
}

/** Warns if `arrived` lacks a class or a property of `sent`. Returns `arrived`. */
function warnOfLoss(task: string, sent: unknown, arrived: unknown): unknown {
  const loss = lossIn(sent, arrived);
  if (!loss) return arrived;
  const what = printable(`data${loss.path} arrives without ${loss.what}`.slice(0, 300));
  log.warnOnce(
    `in a job of the task ${task}, ${what}; if that matters, add it to the task's schema`,
    `a loss in ${task}`,
  );
  return arrived;
}

/** Encodes a task's data, and checks it as the worker will see it. */
function jsonOf(task: string, schema: Schema | undefined, data: unknown): JsonText {
  if (data instanceof Message) throw new TypeError(MESSAGE_AS_DATA);
  const change = changeIn(data, schema !== undefined);
  if (change) {
    const [path, wayOut] = [change.path.slice(0, 200), schema ? "" : ", or give the task a schema that rebuilds it"];
    throw new InvalidData(`in a job of the task ${task}, data${path} is ${change.what}; convert it${wayOut}`);
  }
  const text = JSON.stringify(data) ?? "null";
  const checking =
    schema &&
    validate(
      schema,
      `the task ${task}`,
      data === undefined ? data : JSON.parse(text),
      (arrived) => void warnOfLoss(task, data, arrived),
    );
  if (!schema) warnOfLoss(task, data, data);
  return new JsonText(data, text, checking);
}

function dataOf(job: Job): unknown {
  try {
    return NO_DATA in job.headers ? undefined : job.data;
  } catch (cause) {
    throw new InvalidData(`the data of the task ${job.name} is no JSON`, { cause });
  }
}

function checkCron(task: string, schema: Schema | undefined, priority: number | undefined): void {
  word(task, "the name of a task with a cron");
  if (priority) log.warn(`the cron of the task ${task} enqueues with the priority 0, and not ${priority}`);
  try {
    jsonOf(task, schema, undefined);
  } catch (cause) {
    throw new TypeError(`a cron calls ${task} without data, so give its schema a default`, { cause });
  }
}

/** @internal */
export function newTask(
  queue: Queue,
  name: string,
  handler: (data: unknown, job: Job) => unknown,
  options: TaskOptions & { schema?: Schema },
): Task {
  const { schema, maxDeliveries, priority, maxRunMs, onDead, cron, zone, ...others } = options;
  refuseOthers(others, "a task");
  if (typeof name !== "string") throw new TypeError('a task needs a name first: queue.task("send", handler)');
  checkHandler(handler);
  checkSchema(schema);
  if (zone !== undefined && !cron) throw new TypeError("a zone needs a cron");
  if (cron) checkCron(name, schema, priority);
  const optionsOf = (given: JobOptions = {}): JobOptions => {
    if (typeof given !== "object")
      throw new TypeError(`the task ${name} takes one value and then options; put several values into an object`);
    if (given.name !== undefined) throw new TypeError(`the jobs of the task ${name} cannot have another name`);
    return {
      ...given,
      name,
      maxDeliveries: given.maxDeliveries ?? maxDeliveries,
      priority: given.priority ?? priority,
    };
  };
  // Build a job and discard it, so that wrong options throw now, and not at the first job.
  queue.draft(null, optionsOf());
  const schedule: ScheduleOptions<unknown> = { cron, zone, jobName: name, data: new JsonText(undefined, "null") };
  const route: Route = {
    handler: schema
      ? (job) =>
          validate(
            schema,
            `the task ${name}`,
            dataOf(job),
            (data) => handler(warnOfLoss(name, dataOf(job), data), job),
            true,
          )
      : (job) => handler(dataOf(job), job),
    isTask: true,
    maxRunMs: milliseconds(maxRunMs),
    maxDeliveries,
    onDead: checkHook(onDead),
    schedule: cron ? schedule : undefined,
  };
  const textOf = (data: unknown) => validating(() => jsonOf(name, schema, data));
  const message = (data: unknown, given?: JobOptions) => queue.message(textOf(data), optionsOf(given));
  // For a direct call without a `job`, make up a job. Give that job `null` as its data if JSON would change the data,
  // which can happen because a schema's output need not be JSON.
  const call = (data: unknown, job?: Job) =>
    handler(data, job ?? newJob(changeIn(data, true) ? null : data, { queue: queue.name, name }, false));
  return Object.assign(Object.defineProperty(call, "name", { value: name }), {
    queue,
    route,
    message,
    job: (id: string | number) => queue.job(id),
    enqueue: async (data: unknown, given?: JobOptions) => queue.enqueue(textOf(data), optionsOf(given)),
    async enqueueMany(all: Iterable<unknown>, given?: JobOptions) {
      if (typeof all === "string") throw new TypeError("enqueueMany takes a list of jobs");
      const texts = [...all].map((data) => textOf(data));
      return queue.enqueueMany(texts, optionsOf(given));
    },
  });
}
