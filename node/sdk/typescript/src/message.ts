/** Messages and records. */

import { milliseconds, Refused } from "./errors.js";
import { escaped, headerOptions, line, refuseOthers, unix, word } from "./line.js";
import { traceHeaders } from "./tracing.js";

export interface MessageOptions {
  /** Orders the job and names its lane. In a topic, the message is the key's new value. */
  key?: string | number;
  /** Within ten minutes, and for as long as it is delayed, a message with the same id is stored once. */
  id?: string | number;
  /** The message enters its topic after this time. */
  delayMs?: number;
  /** The message enters its topic at this date. */
  at?: Date;
  /** The record is deleted after this time, even if it is a job that has not run. */
  ttlMs?: number;
  headers?: Record<string, string>;
  /** It is stored only if the topic ends at this offset. */
  expect?: number;
  /** It is stored only if the key's value has this offset; 0 means that it has none. */
  expectKey?: number;
  /** It deletes the value of its key. */
  endsKey?: boolean;
}

const MAX_BATCH = 1_000;

function encoded(data: unknown): [type: string, body: Uint8Array] {
  if (data instanceof ArrayBuffer) return encoded(new Uint8Array(data));
  if (ArrayBuffer.isView(data)) {
    return ["application/octet-stream", new Uint8Array(data.buffer, data.byteOffset, data.byteLength).slice()];
  }
  if (typeof data === "string") return ["text/plain", Buffer.from(data)];
  if (typeof data === "function" || [Promise, Map, Set].some((Type) => data instanceof Type)) {
    throw new TypeError(`JSON would lose the content of a ${(data as object).constructor.name}; await or convert it`);
  }
  return ["application/json", Buffer.from(JSON.stringify(data) ?? "null")];
}

/** A message for a batch. `data` is bytes, a string, or anything that `JSON.stringify` takes. */
export class Message {
  readonly topic: string;
  readonly id: string | undefined;
  readonly headers: Record<string, string>;
  readonly body: Uint8Array;
  /** @internal The command that declares the message's queue, if it is a job. */
  declaration: string | undefined;
  readonly #words: (string | number)[];
  readonly #options: object;

  constructor(topic: string, data?: unknown, options: MessageOptions = {}) {
    const { key, id, delayMs, at, ttlMs, headers, expect, expectKey, endsKey, ...others } = options;
    refuseOthers(others, "a message");
    const [type, body] = encoded(data);
    this.topic = word(topic, "a topic");
    this.id = id === undefined ? undefined : word(id, "an id");
    this.headers = { "content-type": type, ...traceHeaders(), ...headers };
    this.body = body;
    this.#words = ["PUBLISH", this.topic, body.length, ...headerOptions(this.headers)];
    this.#options = {
      key: escaped(key, "a key"),
      endKey: Boolean(endsKey),
      delay: milliseconds(delayMs) || undefined,
      at: unix(at),
      ttl: milliseconds(ttlMs),
      expect: expect === undefined ? undefined : word(expect, "an offset"),
      expectKey: expectKey === undefined ? undefined : word(expectKey, "an offset"),
    };
  }

  /** @internal Returns `first`, followed by the commands of the messages. */
  static batch(first: string, messages: Message[], ids: (string | undefined)[]): Buffer {
    if (messages.length > MAX_BATCH) throw new Refused(`too_large: a batch has at most ${MAX_BATCH} messages`);
    const parts = messages.flatMap((of, at) => [line(of.#words, { id: ids[at], ...of.#options }), of.body, "\n"]);
    return Buffer.concat([first, ...parts].map((part) => (typeof part === "string" ? Buffer.from(part) : part)));
  }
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
}

/** A stored message. Nothing checks that its `data` has the type `Data`. */
export class StoredRecord<Data = unknown> {
  readonly topic: string;
  readonly id: string;
  readonly offset: number;
  /** It rises along the one log of all topics, so it is the position in a pattern. */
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
    this.text = fields.text;
    this.#base64 = fields.data;
  }

  get body(): Uint8Array {
    return this.#base64 === undefined ? Buffer.from(this.text) : Buffer.from(this.#base64, "base64");
  }

  /** The value that was sent. A message without a `content-type` is text, unless it is a JSON object or array. */
  get data(): Data {
    this.#decoded ??= [this.#decode()];
    return this.#decoded[0] as Data;
  }

  #decode(): unknown {
    const header = Object.entries(this.headers).find(([name]) => name.toLowerCase() === "content-type");
    const type = header?.[1].split(";")[0] ?? "";
    if (type.endsWith("json")) return JSON.parse(this.text);
    if (this.#base64 !== undefined || !(type === "" || type.startsWith("text/"))) return this.body;
    try {
      return type === "" && /^\s*[[{]/.test(this.text) ? JSON.parse(this.text) : this.text;
    } catch {
      return this.text;
    }
  }
}
