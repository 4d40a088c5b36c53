/** A job as its handler sees it. */

import type { Children, ChildSource } from "./children.js";
import { validating } from "./finality.js";
import type { JsonResult } from "./json.js";
import { printable } from "./log.js";
import { type Fields, JOB_NAME, type JobOptions, Message, type MessageOptions, StoredRecord } from "./message.js";
import { progressFrom } from "./progress.js";
import { Queue } from "./queue.js";
import type { Schema } from "./schema.js";
import type { Steps } from "./steps.js";

/** @internal What a job needs of its attempt. */
export interface Run {
  readonly signal: AbortSignal;
  readonly stopping: boolean;
  readonly isLastAttempt: boolean;
  add(message: Message): void;
  steps(): Steps;
}

export interface SignalWaitOptions {
  /** After this time the wait returns `null`. It counts from the first run that reaches the wait. The default is no limit. */
  timeoutMs?: number;
}

export interface JoinOptions {
  /** With `false`, the job does not sleep, and its children outlive it. The default is `true`. */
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

  /** It aborts when the handler should stop. Its reason is `JobCancelled`, `JobLost`, `TimedOut` or `WorkerStopped`. */
  get signal(): AbortSignal {
    return this.#run.signal;
  }

  /** Whether the worker shuts down. A long handler can then save its work, and throw `new Defer(0)`. */
  get stopping(): boolean {
    return this.#run.stopping;
  }

  /** Whether the job is dead if this attempt fails. */
  get isLastAttempt(): boolean {
    return this.#run.isLastAttempt;
  }

  /**
   * Adds a job from `task.message` or `queue.message`. It is stored in the commit that ends the current job. Inside
   * a step, it is stored with that step. Throws `TooLarge` beyond 1,000 messages or the size of a batch.
   */
  enqueue(message: Message): void;
  /** Adds a further job in the same way. Outside a step, it can have the same unique name as this one. */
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
   * Runs `work`, and stores its value together with the jobs that it enqueues. Later runs of the handler skip it. Each run
   * gets the value as JSON carries it. If `work` throws, nothing is stored. A crash before the commit repeats it.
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
   * Returns the data of `handle.signal(name, data)`, `true` for a signal without data, or `null` after the timeout. Until
   * then the job sleeps: this call throws `Sleeping`, and the handler later runs again from its top. Nothing checks `Sent`.
   */
  wait<Sent = unknown>(name: string, options?: SignalWaitOptions): Promise<JsonResult<Sent> | null>;
  wait(name: string, options = {}): Promise<unknown> {
    return this.#run.steps().wait(name, optionsOf(options));
  }

  /**
   * Enqueues up to a million children, each once, and sleeps like `wait` until all have ended, in whatever way. Each run must
   * list the same children in the same order, or the job is dead.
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
   * Shows in the job's details how far it is, from 0 to 1. The newest report is sent once a second, with 256 bytes
   * of its text.
   */
  progress(fraction: number, text?: string): void {
    this.#run.steps().store.report(progressFrom(fraction, text));
  }
}

/** @internal Names a job in the log. */
export function titleOf({ id, name, topic }: Job): string {
  return printable(`the job ${id}${name ? ` (${name})` : ""} of ${topic}`);
}
