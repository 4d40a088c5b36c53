/** The client: topics, keys and batches. */

import { Access } from "../connection/access.js";
import { refuseWhileCapturing } from "../connection/capture.js";
import { Cluster } from "../connection/cluster.js";
import { shared } from "../forms/copies.js";
import { milliseconds } from "../forms/errors.js";
import { line, oneTopic, refuseOthers, required, word } from "../forms/line.js";
import { Message, type MessageOptions, StoredRecord } from "../forms/message.js";
import { store } from "./store.js";
import { type SubscribeOptions, Subscription } from "./subscription.js";

/** @internal */
export const VARIABLES = ["WIBER_ADDR", "WIBER_TLS_CA", "WIBER_USER", "WIBER_PASSWORD", "WIBER_PASSWORD_FILE"];
/**
 * @internal The cluster that a test has set up for itself. While it is set, every client connects to it instead of
 * to its own addresses.
 */
export const clusterOverride = shared<{ cluster?: Cluster }>("standIn", {});
const DEFAULT_ADDRESSES = "127.0.0.1:9101,127.0.0.1:9102,127.0.0.1:9103";

export interface ClientOptions {
  /**
   * The `host:port` addresses of one or more nodes, as an array or a comma-separated string. The default is
   * `WIBER_ADDR`, or else the addresses that `wiber up` listens on.
   */
  addresses?: string | string[];
  /**
   * Enables TLS. Pass the path of the cluster's CA certificate, the certificate's bytes, `true` to use the system's
   * CAs, or options for `tls.connect`. The default is `WIBER_TLS_CA`.
   */
  tls?: boolean | string | object;
  /** The default is `WIBER_USER`. */
  user?: string;
  /** The default is the content of `WIBER_PASSWORD_FILE`, or else `WIBER_PASSWORD`. */
  password?: string;
  /** How long a request keeps retrying at the nodes before it fails. The default is 10 seconds. */
  timeoutMs?: number;
}

/** A stored message. A delayed one has no offset yet. */
export interface Published {
  id: string;
  offset: number | undefined;
  /** Set if `Client.batch` skipped this job as a duplicate. `id` is then the id of the existing job. */
  duplicate?: true;
}

function addressOf(text: string): string {
  const [, host, port = "9101"] = /^(\[[\da-f:.]+\]|[\w.-]+)(?::(\d+))?$/i.exec(text.trim()) ?? [];
  if (host && Number(port) > 0 && Number(port) < 65_536) return `${host}:${port}`;
  throw new RangeError(`an address is host:port, such as 127.0.0.1:9101, not "${text}"`);
}

/** A client for one cluster. It connects on first use. An idle client does not keep the process alive. */
export class Client {
  readonly #own: Cluster;

  constructor(options: ClientOptions | string = {}) {
    const { env } = process;
    const given: ClientOptions = typeof options === "string" ? { addresses: options } : options;
    const { addresses, tls = env.WIBER_TLS_CA, user = env.WIBER_USER, password, timeoutMs = 10_000, ...others } = given;
    refuseOthers(others, "a client");
    const texts = (String(addresses ?? "") || env.WIBER_ADDR || DEFAULT_ADDRESSES).split(",");
    // The error does not quote the address, because it may contain a password.
    if (/[@?=]/.test(texts.join()))
      throw new RangeError("an address is host:port, without a login; pass `user` and `password` for that");
    const access = new Access(tls, user || "", password);
    this.#own = new Cluster([...new Set(texts.map(addressOf))], access, milliseconds(timeoutMs));
  }

  /** @internal */
  get cluster(): Cluster {
    return clusterOverride.cluster ?? this.#own;
  }

  /** Stores a message once, and resolves when a majority has it on disk. */
  async publish(topic: string, data?: unknown, options?: MessageOptions): Promise<Published> {
    const [published] = await this.batch([new Message(topic, data, options)]);
    return published as Published;
  }

  /**
   * Atomically stores up to 1,000 messages or jobs, which can belong to different topics. If one of them is a
   * duplicate, the cluster refuses the whole batch. The exception is a duplicate job with `unique`, `priority` or
   * `maxDeliveries`: the cluster skips that job and stores the others.
   */
  async batch(messages: Message[]): Promise<Published[]> {
    if (messages.length === 0) return [];
    const enqueue = messages.length === 1 ? messages[0]?.enqueue : undefined;
    const stored = await store(this.cluster, messages, !enqueue);
    if (enqueue) [enqueue.stored] = stored;
    return stored.map(({ id, offset, duplicate }, at) =>
      duplicate && messages[at]?.terms ? { id, offset, duplicate } : { id, offset },
    );
  }

  /**
   * Returns up to `limit` records, starting at the offset `start`. Without `start`, returns the newest records. A
   * page can be shorter than `limit` if the records are large. To page backwards, pass the `offset` of a page's
   * first record as `before`, and repeat until a page is empty.
   */
  async read<Data = unknown>(
    topic: string,
    { start, before, limit = 100, ...others }: { start?: number; before?: number | undefined; limit?: number } = {},
  ): Promise<StoredRecord<Data>[]> {
    refuseOthers(others, "a read");
    if (start !== undefined && before !== undefined) {
      throw new TypeError("a read goes forwards from `start` or backwards from `before`; pass only one");
    }
    const newest = { last: Number(limit), before: before === undefined ? undefined : Number(before) };
    const where = start === undefined ? newest : { from: Number(start), limit: Number(limit) };
    const { records } = await this.cluster.ask(line(["READ", oneTopic(topic)], where));
    return records.map((fields) => new StoredRecord(fields));
  }

  /** Returns the value of a key. */
  async get<Data = unknown>(topic: string, key: string | number): Promise<StoredRecord<Data> | undefined> {
    const command = line(["READ", oneTopic(topic)], { key: required(key, "a key") });
    const [fields] = (await this.cluster.ask(command)).records;
    return fields && new StoredRecord(fields);
  }

  /** Returns the values of all keys. */
  async table<Data = unknown>(topic: string): Promise<Map<string, StoredRecord<Data>>> {
    const values = new Map<string, StoredRecord<Data>>();
    for (let from: number | undefined, cluster = ""; ; cluster = this.cluster.id) {
      const page = await this.cluster.ask(line(["READ", oneTopic(topic)], { table: true, limit: 1_000, from }), {
        cluster,
      });
      for (const fields of page.records) {
        if (fields.key && fields.ends_key) values.delete(fields.key);
        else if (fields.key) values.set(fields.key, new StoredRecord(fields));
      }
      from = Number(page.word(5));
      if (from > Number(page.word(2))) return values;
    }
  }

  /** Follows a topic or a pattern, through failovers. It keeps the process alive until it is closed. */
  async subscribe<Data = unknown>(topic: string, options: SubscribeOptions = {}): Promise<Subscription<Data>> {
    refuseWhileCapturing();
    return new Subscription<Data>(this.cluster, word(topic, "a topic"), options).start();
  }

  /** Closes the connections and subscriptions. A program need not do that before it ends. */
  close(): void {
    for (const subscription of this.#own.subscriptions) subscription.close();
    this.#own.close();
  }
}

/**
 * The default clients, shared by all loaded copies of this library version, so that a hot reload opens no new
 * connections.
 */
const defaults = shared("clients.0.7.0", new Map<string, Client>());

/** Returns the client for the current environment variables. A queue without a client uses it. */
export function defaultClient(): Client {
  const values = VARIABLES.map((name) => process.env[name]).join("\n");
  const client = defaults.get(values) ?? new Client();
  defaults.set(values, client);
  return client;
}
