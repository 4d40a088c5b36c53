/**
 * Collects the messages that are committed together with a job's completion or with one of its steps. The size
 * limits are checked as each message is added, so an oversized message fails only the call that adds it, not the
 * whole commit.
 */

import { TooLarge } from "../forms/errors.js";
import { asInvalid } from "../forms/finality.js";
import { MAX_BATCH, type Message } from "../forms/message.js";

/** The default of `limits.max_message`, and its highest value. */
export const [DEFAULT_MAX_MESSAGE_BYTES, LARGEST_MESSAGE_BYTES] = [1 << 20, 8 << 20];

/** A message, and the id that it is sent with. */
export interface Part {
  message: Message;
  id: string | undefined;
}

export function checkSize(what: string, bytes: number, maxBytes: number): void {
  if (bytes <= maxBytes) return;
  const problem = `${what} has ${bytes} bytes, and the limit is ${maxBytes}`;
  throw asInvalid(new TooLarge(`too_large: ${problem}; store the data elsewhere, and pass on its address`));
}

function bytesOf(parts: Part[]): number {
  return parts.reduce((sum, { message, id = "" }) => sum + message.contentBytes + Buffer.byteLength(id), 0);
}

export class Batch {
  parts: Part[] = [];
  #bytes = 0;

  /** `owner` is for error messages. It names what the messages are committed with: a job's completion, or a step. */
  constructor(
    private readonly owner: string,
    private readonly maxMessageBytes: number,
  ) {}

  get messages(): Message[] {
    return this.parts.map(({ message }) => message);
  }

  /** Adds all parts, or none. */
  add(parts: Part[]): void {
    for (const { message } of parts)
      checkSize(`a message to ${message.topic}`, message.bodyBytes, this.maxMessageBytes);
    if (this.parts.length + parts.length > MAX_BATCH) throw this.#tooLargeError(`${MAX_BATCH} messages`);
    this.#reserveBytes(bytesOf(parts));
    this.parts.push(...parts);
  }

  remove(parts: Part[]): void {
    this.parts = this.parts.filter((part) => !parts.includes(part));
    this.#bytes = bytesOf(this.parts);
  }

  addValue(bytes: number): void {
    checkSize(`the value of ${this.owner}`, bytes, this.maxMessageBytes);
    this.#reserveBytes(bytes);
  }

  #reserveBytes(bytes: number): void {
    const maxBytes = DEFAULT_MAX_MESSAGE_BYTES + Math.max(this.maxMessageBytes, DEFAULT_MAX_MESSAGE_BYTES);
    if (this.#bytes + bytes > maxBytes) throw this.#tooLargeError(`${maxBytes} bytes`);
    this.#bytes += bytes;
  }

  #tooLargeError(limit: string): unknown {
    const wayOut = "for more jobs, use job.join(name, messages, { wait: false })";
    return asInvalid(new TooLarge(`too_large: ${this.owner} stores at most ${limit}; ${wayOut}`));
  }
}
