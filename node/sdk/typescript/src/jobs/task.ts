/** Tasks: named functions of a queue, whose data and results have types. */

import { InvalidData, milliseconds } from "../forms/errors.js";
import { validating } from "../forms/finality.js";
import { changeIn, type JsonResult, lossIn } from "../forms/json.js";
import { refuseOthers, word } from "../forms/line.js";
import { log, printable } from "../forms/log.js";
import { type JobOptions, JsonText, MESSAGE_AS_DATA, Message, NO_DATA } from "../forms/message.js";
import type { JobHandle } from "./handle.js";
import type { Job } from "./job.js";
import { newJob } from "./made.js";
import type { DeadHook } from "./middleware.js";
import type { TxOption } from "./outbox/drivers.js";
import type { Queue } from "./queue.js";
import type { ScheduleOptions } from "./schedules.js";
import { checkSchema, type Schema, validate } from "./schema.js";

export interface TaskOptions<Data = unknown> {
  /**
   * The maximum number of attempts for this task's jobs. The default is the queue's limit. For jobs that `cron`
   * enqueues, this option cannot raise that limit.
   */
  maxDeliveries?: number;
  /**
   * From -2 to 2, by default 0. Within a lane, higher priorities start first. Jobs that `cron` enqueues always have
   * priority 0.
   */
  priority?: number;
  /**
   * A job that runs for this long has its `signal` aborted, and its attempt fails. The default is the worker's
   * `maxRunMs`.
   */
  maxRunMs?: number;
  /**
   * Runs when a job fails for the last time, even if the failure was a crash. By default the failure is only
   * logged.
   */
  onDead?: DeadHook<Data>;
  /**
   * A cron expression for running the task regularly. The task's worker creates a schedule that is named after the
   * task. The scheduled jobs have no data, so the task must not require any. The default is none.
   */
  cron?: undefined extends Data ? string : { "a cron calls its task without data": never };
  /** The time zone of `cron`, such as "Europe/Berlin". The default is UTC. */
  zone?: string;
}

/** The options of a single job. They override the task's options. */
export type TaskJobOptions = Omit<JobOptions, "name">;

/** A handler and its settings, as a worker runs them. */
export interface Route {
  handler(job: Job): unknown;
  /**
   * Whether the handler is a task. Tasks are checked more strictly. For example, a result that JSON would damage is
   * an error for a task, but only a warning for a plain handler.
   */
  isTask: boolean;
  maxRunMs?: number;
  maxDeliveries?: number;
  onDead?: DeadHook;
  schedule?: ScheduleOptions<unknown>;
}

/** A task with any data and result types. `Worker` accepts a list of these. */
export interface AnyTask {
  /** The name of its jobs. */
  readonly name: string;
  readonly queue: Queue;
  /** @internal */
  readonly route: Route;
}

// biome-ignore lint/suspicious/noConfusingVoidType: only `void` lets a call leave out the argument
type Omitted<Input> = undefined extends Input ? void : never;

/**
 * A typed task. `Input` is the data that a producer enqueues. `Data` is the data that the handler receives, and
 * differs from `Input` only if a schema converts it. `Result` is the handler's return value. `Stored` is that value
 * after JSON encoding, as returned to code that waits for the job.
 */
export interface Task<Input = unknown, Result = unknown, Data = Input, Stored = JsonResult<Awaited<Result>>>
  extends AnyTask {
  /**
   * Calls the handler directly, skipping the schema and the middleware. By default, `job` is an in-memory job on
   * its first attempt.
   */
  (data: Data | Omitted<Data>, job?: Job): Result;
  /** Adds a job. Throws `InvalidData` if the data does not fit the schema, or if JSON would change it. */
  enqueue(data: Input | Omitted<Input>, options?: TaskJobOptions & TxOption): Promise<JobHandle<Stored>>;
  /** Adds any number of jobs in their order, like `Queue.enqueueMany`. */
  enqueueMany(all: Iterable<Input>, options?: Omit<TaskJobOptions, "id"> & TxOption): Promise<JobHandle<Stored>[]>;
  /**
   * Creates a job's message without storing it. Pass it to `job.enqueue`, `job.join`, `Queue.enqueueMany` or
   * `Client.batch`.
   */
  message(data: Input | Omitted<Input>, options?: TaskJobOptions): Message<Stored>;
  /** Returns a handle for the newest job with this id. */
  job(id: string | number): JobHandle<Stored>;
}

/**
 * Warns if a class or a property of `sent` is missing from `arrived`, the data as the handler receives it. Returns
 * `arrived`.
 */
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

/** @internal */
export function checkHandler(handler: unknown): void {
  if (typeof handler !== "function" || /Generator/.test(handler.constructor.name))
    throw new TypeError("a handler is a function that returns");
}

/** @internal */
export function checkHook(hook: unknown): DeadHook | undefined {
  if (hook !== undefined && typeof hook !== "function") throw new TypeError("onDead is a function");
  return hook as DeadHook | undefined;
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
  // A direct call without a `job` gets an in-memory job. That job's data is `null` if JSON would change `data`. This
  // can happen because `data` is the schema's output, which need not be JSON.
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
