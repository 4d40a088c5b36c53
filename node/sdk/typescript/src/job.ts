/** A job as its handler sees it. */

import { type Fields, JOB_NAME, type JobOptions, Message, type MessageOptions, StoredRecord } from "./message.js";
import { Queue } from "./queue.js";

/** A delivered job. It runs at least once, so make its effects idempotent, for example by its `id`. */
export class Job<Data = unknown> extends StoredRecord<Data> {
  /** The number of this attempt, from 1. */
  readonly attempt: number;
  readonly #stop: AbortController;
  readonly #messages: Message[];

  /** @internal */
  constructor(fields: Fields, stop: AbortController, messages: Message[]) {
    super(fields);
    this.attempt = fields.delivery;
    this.#stop = stop;
    this.#messages = messages;
  }

  /** The name that the job was enqueued with. */
  get name(): string | undefined {
    return this.headers[JOB_NAME];
  }

  /** It aborts when the handler should stop. Its reason is `JobCancelled`, `JobLost` or `TimedOut`. */
  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  /** Adds a further job when the handler returns, in one commit with the end of this one. It can have the same unique name. */
  enqueue<Next>(queue: Queue<Next> | string, data: Next, options?: JobOptions): void {
    this.#messages.push((typeof queue === "string" ? new Queue(queue) : queue).message(data, options));
  }

  /** Like `enqueue`, for a message to a topic. */
  publish(topic: string, data?: unknown, options?: MessageOptions): void {
    this.#messages.push(new Message(topic, data, options));
  }
}
