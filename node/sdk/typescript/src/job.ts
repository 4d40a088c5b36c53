/** A job as its handler sees it. */

import { type Fields, Message, type MessageOptions, StoredRecord } from "./message.js";
import { Queue } from "./queue.js";

/** A delivered job. It runs at least once, so make its effects idempotent, for example by its `id`. */
export class Job<Data = unknown> extends StoredRecord<Data> {
  /** The number of this attempt, from 1. */
  readonly attempt: number;
  /** It aborts when the handler should stop. Its reason is `JobCancelled`, `JobLost` or `TimedOut`. */
  readonly signal: AbortSignal;
  readonly #messages: Message[];

  /** @internal */
  constructor(fields: Fields, signal: AbortSignal, messages: Message[]) {
    super(fields);
    [this.attempt, this.signal, this.#messages] = [fields.delivery, signal, messages];
  }

  /** Adds a further job when the handler returns, in one commit with the end of this one. */
  enqueue<Next>(queue: Queue<Next> | string, data: Next, options?: MessageOptions): void {
    this.#messages.push((typeof queue === "string" ? new Queue(queue) : queue).message(data, options));
  }

  /** Like `enqueue`, for a message to a topic. */
  publish(topic: string, data?: unknown, options?: MessageOptions): void {
    this.#messages.push(new Message(topic, data, options));
  }
}
