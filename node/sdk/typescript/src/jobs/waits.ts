/**
 * Waits for jobs to end. The node pushes a notification for each ended job. The waits use a separate connection, so
 * that large results do not delay other requests. If that connection is lost, the node forgets its waits, so they
 * are sent again on the next connection.
 */

import type { Cluster } from "../connection/cluster.js";
import { type Connection, NodeFailed } from "../connection/connection.js";
import { clearInterval, setInterval } from "../forms/builtins.js";
import { Denied, TimedOut, Unavailable } from "../forms/errors.js";
import { log } from "../forms/log.js";
import { after, Latch } from "../forms/time.js";
import { describeState, type JobFields, type JobRef, jobArguments } from "./records.js";

/** The maximum number of waits that a node accepts on one connection. Further waits get another connection. */
const MAX_WAITS = 65_536;
/**
 * The interval between pings, which detect a frozen node. Pings are not needed to detect a node that is cut off
 * from the cluster: that node itself closes every connection on which a client waits for jobs.
 */
const PING_MS = 1_000;
const PAUSE_MS = 50;
/**
 * When a wait times out, the library fetches the job's state for the error message. It waits at most
 * `STATE_QUERY_MS` for the answer. At most `MAX_STATE_QUERIES` of these requests run at once, and further timeouts
 * are reported without the state.
 */
const [STATE_QUERY_MS, MAX_STATE_QUERIES] = [250, 8];

interface Wait {
  job: JobRef;
  isAhead: boolean;
  resolve(job: JobFields | null): void;
  reject(error: unknown): void;
  cancelTimeout: (() => void) | undefined;
}

function timedOut({ id, queue }: JobRef, known: string): TimedOut {
  return new TimedOut(`the job ${id} of ${queue} has no result yet: ${known}`);
}

const ofClusters = new WeakMap<Cluster, Waits>();

export class Waits {
  readonly #pending = new Map<number, Wait>();
  #lastTag = 0;
  #overflow: Waits | undefined;
  #connection: Connection | undefined;
  /** A timer that keeps the process alive while a wait is pending. It exists while `#serve` runs. */
  #keepAliveTimer: NodeJS.Timeout | undefined;
  #problem = "no node has answered yet";
  #stateQueries = 0;

  private constructor(private readonly cluster: Cluster) {}

  static of(cluster: Cluster): Waits {
    if (!ofClusters.has(cluster)) ofClusters.set(cluster, new Waits(cluster));
    return ofClusters.get(cluster) as Waits;
  }

  /** Waits until the job has ended, and returns the job's details. Returns `null` for an unknown job. */
  ended(job: JobRef, isAhead: boolean, timeoutMs: number | undefined): Promise<JobFields | null> {
    if (this.#pending.size >= MAX_WAITS) {
      this.#overflow ??= new Waits(this.cluster);
      return this.#overflow.ended(job, isAhead, timeoutMs);
    }
    return new Promise((resolve, reject) => {
      const tag = ++this.#lastTag;
      const cancelTimeout = timeoutMs === undefined ? undefined : after(timeoutMs, () => void this.#withdraw(tag));
      const wait = { job, isAhead, resolve, reject, cancelTimeout };
      this.#pending.set(tag, wait);
      if (this.#connection) this.#send(this.#connection, tag, wait);
      if (this.#keepAliveTimer) this.#keepAliveTimer.ref();
      else void this.#serve();
    });
  }

  #send(connection: Connection, tag: number, { job, isAhead }: Wait): void {
    const command = `WAIT ${jobArguments(job, connection.cluster)} --tag ${tag}${isAhead ? " --ahead" : ""}\n`;
    connection.send(command, 1, undefined, (error) => {
      if (error instanceof NodeFailed) connection.close(error.message);
      else this.#remove(tag)?.reject(error);
    });
  }

  #remove(tag: number): Wait | undefined {
    const wait = this.#pending.get(tag);
    wait?.cancelTimeout?.();
    this.#pending.delete(tag);
    if (this.#pending.size === 0) this.#keepAliveTimer?.unref();
    return wait;
  }

  async #withdraw(tag: number): Promise<void> {
    const [wait, connection] = [this.#remove(tag), this.#connection];
    if (!wait) return;
    let known = connection ? "it has not ended" : this.#problem;
    connection?.send(`UNWAIT ${tag}\n`);
    if (connection && this.#stateQueries < MAX_STATE_QUERIES) {
      const answered = new Latch();
      const learn = (text: string) => {
        known = text;
        this.#stateQueries--;
        answered.set();
      };
      this.#stateQueries++;
      connection.ask(`JOB ${jobArguments(wait.job, connection.cluster)}\n`).then(
        (answer) => learn(describeState(answer.document<JobFields | null>() ?? {})),
        (error: Error) => learn(error instanceof Denied ? known : error.message),
      );
      await answered.wait(STATE_QUERY_MS);
    }
    wait.reject(timedOut(wait.job, known));
  }

  async #serve(): Promise<void> {
    this.#keepAliveTimer = setInterval(() => {}, 3_600_000);
    while (this.#pending.size > 0) {
      try {
        const connection = await this.cluster.retry(async () => this.#pending.size > 0 && this.cluster.openForWaits());
        if (connection) await this.#follow(connection);
      } catch (error) {
        this.#problem = (error as Error).message;
        if (error instanceof NodeFailed || error instanceof Unavailable) {
          log.info(`the waits for jobs look for another node: ${this.#problem}`);
          await new Latch().wait(PAUSE_MS, false);
        } else {
          for (const tag of this.#pending.keys()) this.#remove(tag)?.reject(error);
        }
      }
    }
    clearInterval(this.#keepAliveTimer);
    this.#keepAliveTimer = undefined;
  }

  /** Sends all waits to one node, and throws when that connection is lost. */
  async #follow(connection: Connection): Promise<void> {
    connection.keepsProcess = false;
    connection.onPush = (text) => {
      const gap = text.indexOf(" ", "JOBEND ".length);
      const job = JSON.parse(text.slice(gap));
      return void this.#remove(Number(text.slice("JOBEND ".length, gap)))?.resolve(job);
    };
    this.#connection = connection;
    try {
      for (const [tag, wait] of this.#pending) this.#send(connection, tag, wait);
      for (;;) {
        if ((await connection.closed.wait(PING_MS, false)) || this.#pending.size > 0) await connection.ask("PING\n");
      }
    } finally {
      this.#connection = undefined;
      this.cluster.avoid(connection.address);
      connection.close();
    }
  }
}
