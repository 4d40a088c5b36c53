/** A job as its handler sees it. */

import { validating } from "../forms/finality.js";
import type { JsonResult } from "../forms/json.js";
import { printable } from "../forms/log.js";
import {
  type Fields,
  JOB_NAME,
  type JobOptions,
  Message,
  type MessageOptions,
  StoredRecord,
} from "../forms/message.js";
import type { Children, ChildSource } from "./children.js";
import { progressFrom } from "./progress.js";
import { Queue } from "./queue.js";
import type { Schema } from "./schema.js";
import type { Steps } from "./steps.js";

/** @internal The interface that a `Job` uses to access its current attempt. */
export interface Run {
  readonly signal: AbortSignal;
  readonly stopping: boolean;
  readonly isLastAttempt: boolean;
  add(message: Message): void;
  steps(): Steps;
}

export interface SignalWaitOptions {
  /**
   * After this time, the wait returns `null`. The time starts when the handler first reaches the wait, and later
   * runs do not reset it. The default is no limit.
   */
  timeoutMs?: number;
}

export interface JoinOptions {
  /**
   * With `false`, the job continues without waiting for its children, and the children keep running after the job
   * ends. The default is `true`.
   */
  wait?: boolean;
}

type ResultOf<Of> = Of extends Message<infer Result> ? Result : never;

function optionsOf<Options>(given: Options): Options {
  if (typeof given === "object") return given;
  throw new TypeError("the options of a step, a wait or a join are an object, such as { timeoutMs: 5000 }");
}

/** A delivered job. It runs at least once, so make its effects idempotent, for example by its `id`. */
export class Job<Data = unknown> extends StoredRecord<Data> {
  /** The number of this attempt, from 1. */
  readonly attempt: number;
  readonly #run: Run;

  /** @internal */
  constructor(fields: Fields, run: Run) {
    super(fields);
    this.attempt = fields.delivery;
    this.#run = run;
  }

  /** The name that the job was enqueued with. */
  get name(): string | undefined {
    return this.headers[JOB_NAME];
  }

  /**
   * An `AbortSignal` that fires when the handler should stop. Its `reason` is `JobCancelled`, `JobLost`, `TimedOut`
   * or `WorkerStopped`.
   */
  get signal(): AbortSignal {
    return this.#run.signal;
  }

  /**
   * Whether the worker is shutting down. A long-running handler can then save its work and throw `new Defer(0)`,
   * which returns the job to the queue.
   */
  get stopping(): boolean {
    return this.#run.stopping;
  }

  /** Whether the job is dead if this attempt fails. */
  get isLastAttempt(): boolean {
    return this.#run.isLastAttempt;
  }

  /**
   * Enqueues a job built by `task.message` or `queue.message`. The new job is stored in the commit that finishes
   * the current job or, inside a step, in the commit that stores the step. Throws `TooLarge` if that commit would
   * exceed 1,000 messages or the size limit of a batch.
   */
  enqueue(message: Message): void;
  /**
   * Like the form above, but builds the job from `queue` and `data`. Outside a step, the new job can have the same
   * unique name as the current job.
   */
  enqueue<Next>(queue: Queue<Next> | string, data: Next, options?: JobOptions): void;
  enqueue(to: Message | Queue | string, data?: unknown, options?: JobOptions): void {
    if (!(to instanceof Message))
      this.#run.add((typeof to === "string" ? validating(() => new Queue(to)) : to).message(data, options));
    else if (data === undefined && options === undefined) this.#run.add(to);
    else throw new TypeError("a message takes no further data or options; give them to the call that makes it");
  }

  /** Like `enqueue`, for a message to a topic. */
  publish(topic: string, data?: unknown, options?: MessageOptions): void {
    this.#run.add(new Message(topic, data, options));
  }

  /**
   * Runs `work`, and stores its return value in one commit with the jobs that `work` enqueues. Later runs of the
   * handler skip `work` and return the stored value. Every run, including the first, receives the value after a
   * JSON round trip.
   *
   * If `work` throws, nothing is stored. If the worker crashes before the commit, `work` runs again.
   */
  step<Value>(name: string, work: () => Value): Promise<JsonResult<Awaited<Value>>>;
  /** Like `step`, with a Standard Schema that checks and rebuilds the value in each run. */
  step<Output>(name: string, work: () => unknown, options: { schema: Schema<unknown, Output> }): Promise<Output>;
  step(name: string, work: () => unknown, options = {}): Promise<unknown> {
    return this.#run.steps().step(name, work, optionsOf(options));
  }

  /** Like the plain `wait`, with a Standard Schema that checks and rebuilds the signal's data. */
  wait<Output>(name: string, options: SignalWaitOptions & { schema: Schema<unknown, Output> }): Promise<Output | null>;
  /**
   * Waits for `handle.signal(name, data)`, and returns `data`. Returns `true` for a signal without data, and `null`
   * after the timeout.
   *
   * If the signal has not arrived yet, this call throws `Sleeping` and the job sleeps. When the job wakes, the
   * handler runs again from the start. The type `Sent` is not checked at run time.
   */
  wait<Sent = unknown>(name: string, options?: SignalWaitOptions): Promise<JsonResult<Sent> | null>;
  wait(name: string, options = {}): Promise<unknown> {
    return this.#run.steps().wait(name, optionsOf(options));
  }

  /**
   * Enqueues up to a million child jobs, each only once. Then sleeps like `wait` until all children have ended,
   * successfully or not.
   *
   * Every run of the handler must list the same children in the same order, or the job fails for good (it becomes
   * dead).
   */
  join<Of extends Message>(
    name: string,
    children: ChildSource<Of>,
    options?: JoinOptions,
  ): Promise<Children<ResultOf<Of>>>;
  join(name: string, children: ChildSource, options = {}): Promise<Children> {
    return this.#run.steps().join(name, children, optionsOf(options));
  }

  /**
   * Reports the job's progress as a fraction from 0 to 1, which appears in the job's details. The worker sends the
   * newest report once a second, and truncates `text` to 256 bytes.
   */
  progress(fraction: number, text?: string): void {
    this.#run.steps().store.report(progressFrom(fraction, text));
  }
}

/** @internal Names a job in the log. */
export function titleOf({ id, name, topic }: Job): string {
  return printable(`the job ${id}${name ? ` (${name})` : ""} of ${topic}`);
}
