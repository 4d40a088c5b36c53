/** Messages and records. */

import { inspect, types } from "./builtins.js";
import { shareClasses } from "./copies.js";
import { milliseconds, Refused } from "./errors.js";
import { asInvalid } from "./finality.js";
import { changeIn } from "./json.js";
import { escaped, headerOptions, label, option, refuseOthers, unixSeconds, word } from "./line.js";
import { log } from "./log.js";
import { traceHeaders } from "./tracing.js";

export interface MessageOptions {
  /**
   * The message's key. In a queue, it determines the job's order and its lane (sub-queue). In a topic, the message
   * becomes the key's new value. The default is no key.
   */
  key?: string | number;
  /**
   * Deduplicates the message: a second message with the same id is not stored. The cluster remembers the id for ten
   * minutes, and for as long as the first message is delayed. The default is a new id.
   */
  id?: string | number;
  /** The message enters its topic after this time. The default is 0. */
  delayMs?: number;
  /** The message enters its topic at this date. The default is now. */
  at?: Date;
  /** The record is deleted after this time, even if it is a job that has not run. By default it does not expire. */
  ttlMs?: number;
  /**
   * String metadata that is sent with the data. A header name has 1 to 64 characters from `A-Z a-z 0-9 . _ -`. The
   * default is none.
   */
  headers?: Record<string, string>;
  /** Stores the message only if the topic ends at this offset. The default is no condition. */
  expect?: number;
  /**
   * Stores the message only if the key's current value is at this offset. With 0, the key must have no value. The
   * default is no condition.
   */
  expectKey?: number;
  /** With `true`, the message deletes the value of its key. The default is `false`. */
  endsKey?: boolean;
}

export interface JobOptions extends MessageOptions {
  /**
   * The kind of job, such as "send-email". Handlers read it as `job.name`, and searches can filter by it. The
   * default is none.
   */
  name?: string;
  /**
   * A unique name for the job. Until this job has ended, any other job with the same unique name counts as a
   * duplicate. By default, a job has none.
   */
  unique?: string | number;
  /**
   * Decides what happens if another job has the same `unique` name. With "keep", the default, the new job is not
   * stored. With "replace", the new job cancels the old job, or runs after it if the old job has already started.
   */
  onDuplicate?: "keep" | "replace";
  /**
   * Limits how long `onDuplicate: "replace"` can postpone the work. However often the job is replaced, it is due at
   * most this long after the first job of the series. The default is no limit.
   */
  maxDelayMs?: number;
  /** From -2 to 2, by default 0. Among the jobs of one lane (sub-queue), those with a higher priority start first. */
  priority?: number;
  /** The maximum number of attempts. If they all fail, the job is dead. The default is the queue's limit. */
  maxDeliveries?: number;
}

/** @internal */
export const [MAX_BATCH, RESULT_TTL, JOB_NAME] = [1_000, "result-ttl-ms", "job-name"] as const;

/**
 * @internal Encoded commands. They are a string unless a body is binary, because strings are much cheaper to
 * concatenate.
 */
export type Commands = string | Buffer;

/** @internal */
export type Encoded = [type: string, body: string | Uint8Array];

/** @internal This header marks a task's job whose data is `undefined`, and not `null`. */
export const NO_DATA = "job-data";

/** @internal */
export const MESSAGE_AS_DATA = "a message is not data; give it to queue.enqueueMany, job.enqueue or client.batch";

/**
 * @internal A task's data, encoded as JSON and validated. If the schema is asynchronous, `checking` is the promise
 * of its validation.
 */
export class JsonText {
  constructor(
    readonly value: unknown,
    readonly text: string,
    readonly checking?: Promise<unknown>,
  ) {
    // Avoid an unhandled rejection. The call that stores the job awaits this promise, and throws its error.
    checking?.catch(() => {});
  }
}

/** @internal Returns the headers that say what kind of data a message has. */
export function headersOf(type: string, data: unknown): Record<string, string> {
  const isAbsent = data instanceof JsonText && data.value === undefined;
  return isAbsent ? { "content-type": type, [NO_DATA]: "none" } : { "content-type": type };
}

/**
 * @internal Like `encoded`, but logs a warning if JSON encoding changes the value. The warning calls the value
 * `root`.
 */
export function encodedFor(topic: string, root: string, data: unknown): Encoded {
  const result = encoded(data);
  const change = result[0] === "application/json" && !(data instanceof JsonText) && changeIn(data, false);
  if (change)
    log.warnOnce(`in ${topic}, ${root}${change.path} is ${change.what}; convert it first`, `${topic} ${change.what}`);
  return result;
}

/**
 * @internal Like `encoded`, but throws if JSON would lose a part of the value. If JSON merely converts a part,
 * there is no warning, because the TypeScript type already shows the conversion.
 */
export function encodedLossless(root: string, data: unknown): Encoded {
  const result = encoded(data);
  const loss = result[0] === "application/json" && changeIn(data, true);
  if (loss) throw new TypeError(`${root}${loss.path} is ${loss.what}`);
  return result;
}

/** @internal */
export function encoded(data: unknown): Encoded {
  if (typeof data === "string") return ["text/plain", data];
  if (data instanceof JsonText) return ["application/json", data.text];
  if ((data as ArrayBuffer | undefined)?.byteLength !== undefined && types.isArrayBuffer(data))
    return encoded(new Uint8Array(data));
  if (ArrayBuffer.isView(data)) {
    return ["application/octet-stream", new Uint8Array(data.buffer, data.byteOffset, data.byteLength).slice()];
  }
  if (typeof data === "function" || data instanceof Promise || data instanceof Map || data instanceof Set) {
    throw new TypeError(`JSON would lose the content of a ${(data as object).constructor.name}; await or convert it`);
  }
  return ["application/json", JSON.stringify(data) ?? "null"];
}

/** @internal Decodes a body according to its content type. Returns `null` if there is no body. */
export function decoded(contentType = "", text?: string | null, base64?: string): unknown {
  const type = contentType.includes(";") ? contentType.slice(0, contentType.indexOf(";")) : contentType;
  const whole = base64 && /^$|^text\/|json$/.test(type) && textIn(base64);
  if (whole) return decoded(type, whole);
  if (typeof text === "string" && type.endsWith("json")) return JSON.parse(text);
  if (base64 !== undefined) return Buffer.from(base64, "base64");
  if (typeof text !== "string") return null;
  if (!(type === "" || type.startsWith("text/"))) return Buffer.from(text);
  try {
    return type === "" && /^\s*[[{]/.test(text) ? JSON.parse(text) : text;
  } catch {
    return text;
  }
}

/** @internal */
export function typeOf(headers: Record<string, string>): string | undefined {
  for (const name in headers) if (name.toLowerCase() === "content-type") return headers[name];
  return undefined;
}

/** @internal Returns a command with its body. */
export function framed(command: string, body: string | Uint8Array): Commands {
  if (typeof body === "string") return `${command}\n${body}\n`;
  return Buffer.concat([Buffer.from(`${command}\n`), body, Buffer.from("\n")]);
}

/** @internal Returns `first`, followed by the commands of a batch's messages. */
export function joined(first: Commands, parts: Commands[]): Commands {
  if (parts.length > MAX_BATCH) throw new Refused(`too_large: a batch has at most ${MAX_BATCH} messages`);
  if (typeof first === "string" && parts.every((part) => typeof part === "string")) return first + parts.join("");
  return Buffer.concat([first, ...parts].map((part) => (typeof part === "string" ? Buffer.from(part) : part)));
}

/** Returns the options that `ENQUEUE` has and `PUBLISH` lacks. */
function termsOf({ unique, onDuplicate = "keep", maxDelayMs, priority = 0, maxDeliveries }: JobOptions): string {
  const [name, replaces] = [escaped(unique, "a unique name"), onDuplicate === "replace"];
  if (!replaces && onDuplicate !== "keep") throw new RangeError(`onDuplicate is keep or replace, not ${onDuplicate}`);
  if (replaces && !name) throw new RangeError("onDuplicate needs a unique name");
  if (maxDelayMs !== undefined && !replaces) throw new RangeError('maxDelayMs needs onDuplicate: "replace"');
  if (!(Number.isInteger(priority) && Math.abs(priority) <= 2))
    throw new RangeError(`a priority is a whole number from -2 to 2, not ${inspect(priority)}`);
  if (maxDeliveries !== undefined && !(Number.isSafeInteger(maxDeliveries) && maxDeliveries >= 1))
    throw new RangeError(`maxDeliveries is a whole number from 1 up, not ${inspect(maxDeliveries)}`);
  return (
    option("unique", name) +
    (replaces ? " --on-duplicate replace" : "") +
    option("max-delay", milliseconds(maxDelayMs)) +
    option("priority", priority || undefined) +
    option("max-deliveries", maxDeliveries)
  );
}

declare const RESULT: unique symbol;

/** A message for a batch. `data` is bytes, a string, or anything that `JSON.stringify` takes. */
export class Message<Result = unknown> {
  /**
   * @internal If set, `Client.batch` stores the job as `Queue.enqueue` would. It then puts the node's full answer
   * into `enqueue.stored`.
   */
  enqueue?: { stored?: object };
  /** Exists only for the type checker, which uses it to infer the result types when a job waits for its child jobs. */
  declare readonly [RESULT]?: Result;
  readonly topic: string;
  readonly id: string | undefined;
  readonly headers: Record<string, string>;
  /** @internal The command that declares the message's queue, if it is a job. */
  declaration: string | undefined;
  /** @internal The options that only a job has. */
  terms = "";
  /**
   * @internal Set if middleware or an asynchronous schema processes the message. Await it before calling `encode`.
   * It rejects if the middleware or the schema throws.
   */
  ready: Promise<unknown> | undefined;
  /** @internal The data and the options that the caller passed. */
  readonly given: { data: unknown; options: JobOptions };
  readonly #body: string | Uint8Array;
  readonly #options: string;
  #headerOptions: string;

  constructor(topic: string, data?: unknown, options: MessageOptions = {}) {
    try {
      const { key, id, delayMs, at, ttlMs, headers, expect, expectKey, endsKey, ...others } = options;
      refuseOthers(others, "a message");
      const [type, body] = encodedFor(topic, "data", data);
      this.topic = word(topic, "a topic");
      this.id = id === undefined ? undefined : word(id, "an id");
      this.headers = Object.assign(headersOf(type, data), traceHeaders(), headers);
      this.given = { data: data instanceof JsonText ? data.value : data, options };
      this.ready = data instanceof JsonText ? data.checking : undefined;
      this.#headerOptions = headerOptions(this.headers);
      this.#body = body;
      this.#options =
        option("key", escaped(key, "a key")) +
        (endsKey ? " --end-key" : "") +
        option("delay", milliseconds(delayMs) || undefined) +
        option("at", unixSeconds(at)) +
        option("ttl", milliseconds(ttlMs)) +
        option("expect", expect === undefined ? undefined : word(expect, "an offset")) +
        option("expect-key", expectKey === undefined ? undefined : word(expectKey, "an offset"));
    } catch (error) {
      throw asInvalid(error);
    }
  }

  /** @internal Creates the message for a job. */
  static job(queue: string, declaration: string, keepResultMs: number, data: unknown, options: JobOptions): Message {
    const { name, unique, onDuplicate, maxDelayMs, priority, maxDeliveries, ...rest } = options;
    // Passing a `Message` as a job's data is a mistake. Throw if the message has a job name. Otherwise only warn.
    if (data instanceof Message && data.given.options.name) throw new TypeError(MESSAGE_AS_DATA);
    const jobName = label(name, "the name of a job");
    rest.headers = Object.assign(keepResultMs > 0 ? { [RESULT_TTL]: `${keepResultMs}` } : {}, rest.headers);
    if (jobName) rest.headers[JOB_NAME] = jobName;
    const message = new Message(queue, data, rest);
    message.declaration = declaration;
    message.terms = termsOf(options);
    message.given.options = options;
    return message;
  }

  /** @internal Rebuilds the header options from `headers`. Call it after changing `headers`. */
  updateHeaders(): void {
    this.#headerOptions = headerOptions(this.headers);
  }

  get body(): Uint8Array {
    return typeof this.#body === "string" ? Buffer.from(this.#body) : this.#body;
  }

  /** @internal The options of the message's `PUBLISH` command, without `--id`. */
  get lineOptions(): string {
    return this.#headerOptions + this.#options;
  }

  /** @internal */
  get bodyBytes(): number {
    return Buffer.byteLength(this.#body);
  }

  /**
   * @internal The bytes that a node counts towards the size limit of a batch: the body, the key and the headers,
   * but not the id. This includes the header that the node adds for `maxDeliveries`.
   */
  get contentBytes(): number {
    const { key, maxDeliveries } = this.given.options;
    let texts = `${key ?? ""}${maxDeliveries ? `job-max-deliveries${maxDeliveries}` : ""}`;
    for (const name in this.headers) texts += name + this.headers[name];
    return this.bodyBytes + Buffer.byteLength(texts);
  }

  /** @internal The approximate size of the message in a batch, in bytes, without its id. */
  get size(): number {
    return Buffer.byteLength(this.#body) + this.#headerOptions.length + this.#options.length + this.terms.length;
  }

  /**
   * @internal Returns the command that stores the message: `ENQUEUE` for a job, and `PUBLISH` otherwise.
   *
   * With `isSole`, the cluster refuses the whole batch if the job is a duplicate.
   */
  encode(id: string | undefined, isSole = false): Commands {
    const words = `${this.topic} ${Buffer.byteLength(this.#body)}${option("id", id)}${this.#headerOptions}${this.#options}`;
    if (this.declaration === undefined) return framed(`PUBLISH ${words}`, this.#body);
    const terms = isSole ? `${this.terms} --sole` : this.terms;
    return framed(`ENQUEUE ${words}${terms}${RESULT_TTL in this.headers ? "" : " --keep-result 0"}`, this.#body);
  }
}

shareClasses({ Message });

/**
 * @internal Returns a promise that waits for the `ready` promises of all messages, or `undefined` if no message has
 * one.
 */
export function allReady(messages: Message[]): Promise<unknown> | undefined {
  return messages.some((of) => of.ready) ? Promise.all(messages.map((of) => of.ready)) : undefined;
}

/** @internal A record in the line protocol. */
export interface Fields {
  topic: string;
  id: string;
  offset: number;
  logical_time: number;
  log_index: number;
  corrected_ts: number;
  text: string;
  data?: string;
  key?: string;
  ends_key?: boolean;
  headers?: Record<string, string>;
  receipt: string;
  ack_timeout_ms: number;
  delivery: number;
  last?: boolean;
  steps?: boolean;
}

/** A stored message. Nothing checks that its `data` has the type `Data`. */
export class StoredRecord<Data = unknown> {
  readonly topic: string;
  readonly id: string;
  readonly offset: number;
  /**
   * The record's Lamport time. It increases across all topics, so it serves as the position in a pattern
   * subscription.
   */
  readonly logicalTime: number;
  readonly time: Date;
  readonly key: string | undefined;
  readonly endsKey: boolean;
  readonly headers: Record<string, string>;
  readonly text: string;
  readonly #base64: string | undefined;
  #decoded: [unknown] | undefined;

  /** @internal */
  constructor(fields: Fields) {
    this.topic = fields.topic;
    this.id = fields.id;
    this.offset = fields.offset;
    this.logicalTime = fields.logical_time;
    this.time = new Date(fields.corrected_ts * 1000);
    this.key = fields.key;
    this.endsKey = fields.ends_key ?? false;
    this.headers = fields.headers ?? {};
    this.text = fields.text || textIn(fields.data ?? "");
    this.#base64 = fields.data;
  }

  get body(): Uint8Array {
    return this.#base64 === undefined ? Buffer.from(this.text) : Buffer.from(this.#base64, "base64");
  }

  /**
   * The decoded value. A message without a `content-type` is returned as a string, unless its body is a JSON object
   * or array.
   */
  get data(): Data {
    this.#decoded ??= [decoded(typeOf(this.headers), this.text, this.#base64)];
    return this.#decoded[0] as Data;
  }
}

/**
 * Decodes a Base64 body as UTF-8 text, or returns "" if it is not valid UTF-8. A node sends even text as Base64 if
 * the text is large and has many control characters.
 */
function textIn(base64: string): string {
  const bytes = Buffer.from(base64, "base64");
  const text = bytes.toString();
  return bytes.equals(Buffer.from(text)) ? text : "";
}
