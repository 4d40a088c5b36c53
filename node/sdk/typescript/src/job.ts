/** A job as its handler sees it. */

import { type Fields, JOB_NAME, type JobOptions, Message, type MessageOptions, StoredRecord } from "./message.js";
import { Queue } from "./queue.js";

/** @internal What a job needs of its attempt. */
export interface Run {
  readonly signal: AbortSignal;
  readonly stopping: boolean;
  readonly isLastAttempt: boolean;
  add(message: Message): void;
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

  /** Adds the job from `task.message` or `queue.message` when the handler returns, in one commit with the end of this one. */
  enqueue(message: Message): void;
  /** Adds a further job when the handler returns, in one commit with the end of this one. It can have the same unique name. */
  enqueue<Next>(queue: Queue<Next> | string, data: Next, options?: JobOptions): void;
  enqueue(to: Message | Queue | string, data?: unknown, options?: JobOptions): void {
    if (!(to instanceof Message)) this.#run.add((typeof to === "string" ? new Queue(to) : to).message(data, options));
    else if (data === undefined && options === undefined) this.#run.add(to);
    else throw new TypeError("a message takes no further data or options; give them to the call that makes it");
  }

  /** Like `enqueue`, for a message to a topic. */
  publish(topic: string, data?: unknown, options?: MessageOptions): void {
    this.#run.add(new Message(topic, data, options));
  }
}

/** @internal Names a job in the log. */
export function titleOf({ id, name, topic }: Job): string {
  return `the job ${id}${name ? ` (${name})` : ""} of ${topic}`;
}
