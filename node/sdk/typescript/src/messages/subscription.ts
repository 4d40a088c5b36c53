/** Follows a topic or a pattern. After a failure, continues at the same position on another node. */

import type { Cluster } from "../connection/cluster.js";
import { type Connection, NodeFailed } from "../connection/connection.js";
import { codeOf, Restarted, Skipped, Unavailable } from "../forms/errors.js";
import { escaped, isPattern, line, refuseOthers, unixSeconds } from "../forms/line.js";
import { log } from "../forms/log.js";
import { type Fields, StoredRecord } from "../forms/message.js";
import { Latch } from "../forms/time.js";

/**
 * The maximum number of buffered, unread records. At this limit, the subscription stops reading from the
 * connection, so the node has to wait.
 */
const BUFFERED_RECORDS = 32;
const PROBE_MS = 2_000;

export interface SubscribeOptions {
  /**
   * Where the subscription starts. The default is "new". To resume an earlier subscription, pass its last record's
   * `offset` + 1, or for a pattern its `logicalTime` + 1.
   */
  start?: number | Date | "new" | "oldest";
  /** Only the records of this key. The default is all records. */
  key?: string | number;
  /** With `true`, the subscription first yields the current value of each key. The default is `false`. */
  table?: boolean;
  /**
   * With `true`, a pattern subscription also throws `Skipped` if a purge or a topic's own limits have deleted
   * records. The default is `false`.
   */
  deletions?: boolean;
}

/**
 * An async iterator that yields each record once, in order. If it throws `Skipped` or `Restarted`, you can continue
 * with a new `for await` loop over the same subscription.
 */
export class Subscription<Data = unknown> implements AsyncIterableIterator<StoredRecord<Data>> {
  readonly #cluster: Cluster;
  readonly #topic: string;
  readonly #options: { key: string | undefined; table: boolean; deletions?: boolean };
  readonly #isPattern: boolean;
  /**
   * The next offset to read, or for a pattern the next logical time. It is `undefined` until a node has reported
   * the start position. Until then, `SUBSCRIBE` is sent with the options in `#first`.
   */
  #next: number | undefined;
  #first: object;
  /**
   * Identifies the topic that the subscription's position refers to, in order to detect a restored cluster or a
   * recreated topic. `created` is the log index that created the topic, `seenIndex` the last log index at which the
   * topic was seen to exist, and `seenTime` the latest time seen.
   */
  #origin = { cluster: "", created: 0, seenIndex: 0, seenTime: 0 };
  #connection: Connection | undefined;
  #events: (StoredRecord<Data> | Error)[] = [];
  #changed = new Latch();
  #hasEnded = false;

  /** @internal */
  constructor(
    cluster: Cluster,
    topic: string,
    { start = "new", key, table = false, deletions = false, ...others }: SubscribeOptions,
  ) {
    refuseOthers(others, "a subscription");
    [this.#cluster, this.#topic, this.#options] = [cluster, topic, { key: escaped(key, "a key"), table }];
    this.#isPattern = isPattern(topic);
    this.#options.deletions = deletions && this.#isPattern;
    this.#next = typeof start === "number" ? Math.max(start, 1) : undefined;
    const isDate = !(typeof start === "number" || start === "new" || start === "oldest");
    this.#first = isDate ? { since: unixSeconds(start) } : { start: start === "oldest" };
  }

  async next(): Promise<IteratorResult<StoredRecord<Data>, undefined>> {
    while (this.#events.length === 0 && !this.#hasEnded) await this.#changed.wait();
    const value = this.#events.shift();
    this.#pushEvents();
    if (value instanceof Error) throw value;
    return value ? { value } : { done: true, value };
  }

  /** Leaving a `for await` early closes the subscription. */
  async return(): Promise<IteratorResult<StoredRecord<Data>, undefined>> {
    this.close();
    return { done: true, value: undefined };
  }

  close(): void {
    [this.#hasEnded, this.#events] = [true, []];
    this.#connection?.close();
    this.#pushEvents();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  /** @internal */
  async start(): Promise<this> {
    await this.#cluster.retry(() => this.#connect());
    this.#cluster.subscriptions.add(this);
    void this.#follow().then(() => this.#cluster.subscriptions.delete(this));
    return this;
  }

  #pushEvents(...events: (StoredRecord<Data> | Error)[]): void {
    if (!this.#hasEnded) this.#events.push(...events);
    this.#changed.set();
    this.#changed = new Latch();
  }

  async #follow(): Promise<void> {
    while (!this.#hasEnded && this.#connection) {
      const connection = this.#connection;
      try {
        if (await connection.closed.wait(PROBE_MS)) await this.#cluster.retry(() => this.#connect());
        // Check the node with a strongly consistent read. A node that is cut off from the cluster sends no records,
        // which looks like a quiet topic. But such a node fails this read.
        else await connection.ask(line(["READ", this.#topic], { last: 0, key: this.#options.key }));
      } catch (error) {
        if (error instanceof NodeFailed || !connection.closed.isSet) {
          this.#cluster.avoid(connection.address);
          connection.close();
        } else if (error instanceof Unavailable) {
          log.warn(`the subscription to ${this.#topic} waits: ${error.message}`);
        } else {
          this.#pushEvents(error as Error);
          this.#hasEnded = true;
        }
      }
    }
    this.#connection?.close();
  }

  async #connect(): Promise<void> {
    if (this.#hasEnded) return;
    const connection = await this.#cluster.open();
    this.#connection = connection;
    try {
      await this.#checkOrigin(connection);
      connection.onPush = (text) => this.#handlePush(connection, text);
      await this.#subscribe(connection, false);
    } catch (error) {
      connection.close();
      if (error instanceof NodeFailed) this.#cluster.avoid(connection.address);
      throw error;
    }
  }

  async #subscribe(connection: Connection, kept: boolean): Promise<void> {
    const [next, first] = [this.#next, this.#options.table ? {} : this.#first];
    const where = next === undefined ? first : this.#isPattern ? { after: next - 1, kept } : { from: next };
    try {
      const answer = await connection.ask(line(["SUBSCRIBE", this.#topic], { ...where, ...this.#options }));
      this.#next ??= this.#isPattern ? Number(answer.word(4)) + 1 : Number(answer.word(3));
    } catch (error) {
      if (codeOf(error) !== "offset_out_of_range") throw error;
      const oldest = Number((error as Error).message.split(" ")[1]) + Number(this.#isPattern);
      if (oldest <= (next ?? 0) && !this.#isPattern) throw new NodeFailed(`${connection.address}: ${error}`);
      this.#pushEvents(new Skipped(`records of ${this.#topic} before ${oldest} were deleted unread`));
      this.#next = this.#isPattern ? (next ?? 1) : oldest;
      await this.#subscribe(connection, true);
    }
  }

  /**
   * Checks that the position is still valid. It is invalid if the cluster was restored, or if the topic was deleted
   * and created again.
   */
  async #checkOrigin(connection: Connection): Promise<void> {
    const answer = await connection.ask(line(["ORIGIN", this.#topic]));
    const [created = 0, applied = 0, now = 0] = [2, 3, 4].map((at) => Number(answer.word(at)));
    const { cluster, seenIndex } = this.#origin;
    if (cluster && cluster !== connection.cluster) {
      await this.#enterNewCluster(now);
      this.#restart(`the cluster ${cluster} was replaced by ${connection.cluster}`);
    } else if (created < this.#origin.created) {
      throw new NodeFailed(`${connection.address}: it still has an earlier topic of this name`);
    } else if (seenIndex > 0 && (Number.isNaN(created) ? applied >= seenIndex : created > seenIndex)) {
      [this.#next, this.#first] = [undefined, { start: true }];
      this.#restart(`the topic ${this.#topic} was deleted, and begins again`);
    }
    const origin = this.#origin;
    [origin.cluster, origin.created] = [connection.cluster, created || origin.created];
    [origin.seenIndex, origin.seenTime] = [Math.max(origin.seenIndex, origin.created), Math.max(origin.seenTime, now)];
  }

  /**
   * Chooses the position after the cluster was replaced, for example by a restore. Continues with the restored
   * records that are still unread. If there are none, continues with the first record that the new cluster has
   * stored.
   */
  async #enterNewCluster(now: number): Promise<void> {
    const [since, earlier] = [(this.#origin.seenTime + 1e-6).toFixed(6), this.#next];
    if (now <= this.#origin.seenTime || this.#options.table || earlier === undefined) {
      [this.#next, this.#first] = [undefined, { start: true }];
    } else if (this.#isPattern) {
      [this.#next, this.#first] = [undefined, { since }];
    } else {
      const page = await this.#cluster.ask(line(["READ", this.#topic], { since, limit: 1 }));
      this.#next = Math.min(earlier, page.records[0]?.offset ?? Number(page.word(2)) + 1);
    }
  }

  #restart(cause: string): void {
    this.#origin = { cluster: "", created: 0, seenIndex: 0, seenTime: 0 };
    this.#pushEvents(new Restarted(`${cause}; earlier offsets may name other records now`));
  }

  #handlePush(connection: Connection, text: string): Promise<void> | undefined {
    if (text.startsWith("ENDED ")) connection.close(text);
    // Merge consecutive `Skipped` notices, so that they cannot fill the memory.
    if (text.startsWith("DELETED ") && !(this.#events.at(-1) instanceof Skipped)) {
      this.#pushEvents(
        new Skipped(`records of ${this.#topic} after ${text.split(" ")[2]} may have been deleted unread`),
      );
    }
    if (!text.startsWith("RECORD ")) return;
    const fields: Fields = JSON.parse(text.slice(7));
    this.#pushEvents(new StoredRecord(fields));
    this.#next = (this.#isPattern ? fields.logical_time : fields.offset) + 1;
    this.#origin.seenTime = Math.max(this.#origin.seenTime, fields.corrected_ts);
    if (!this.#isPattern) this.#origin.seenIndex = Math.max(this.#origin.seenIndex, fields.log_index);
    return this.#events.length < BUFFERED_RECORDS ? undefined : this.#awaitRoom();
  }

  async #awaitRoom(): Promise<void> {
    while (this.#events.length >= BUFFERED_RECORDS) await this.#changed.wait();
  }
}
