/** Moves the rows of an outbox to the cluster. `position.ts` explains why each row becomes exactly one job. */

import { type Cluster, DENIED_MS } from "../../connection/cluster.js";
import { events, performance, types } from "../../forms/builtins.js";
import { Denied, milliseconds, Refused, WiberError } from "../../forms/errors.js";
import { refuseOthers } from "../../forms/line.js";
import { log } from "../../forms/log.js";
import { MAX_BATCH } from "../../forms/message.js";
import { Latch } from "../../forms/time.js";
import { untraced } from "../../forms/tracing.js";
import { type Client, defaultClient } from "../../messages/client.js";
import { type Database, dialectOf, relaying, run, wrongAdapter } from "./drivers.js";
import { COLUMNS, isWellFormed, type Listed, listed, Position, type Row } from "./position.js";
import { ThrottledLog } from "./reports.js";
import { firstState, WAITING } from "./table.js";

/**
 * The size limits of a batch. A row larger than `MAX_BYTES` is sent alone. Rows that do not fit stay in the table
 * for the next batch.
 */
const [MAX_ROWS, MAX_BYTES] = [MAX_BATCH - 1, 1 << 20];
const MAX_PRUNED_ROWS = 10_000;
const [CHECK_MS, PAUSE_MS, STOP_MS, BEHIND_MS] = [5_000, 1_000, 5_000, 30_000];
/**
 * Matches the error codes that no retry can fix. If a row is refused with a different code, the relay pauses that
 * row's queue.
 */
const PERMANENT = /^(too_large|usage|n_must_be_int|id_\w+|bad_\w+|\w+_mismatch)$/;

/** The outbox belongs to one cluster, but the client is connected to another. */
class OtherCluster extends WiberError {}

export interface RelayOptions {
  /** The client for the cluster that receives this outbox's jobs. The default is `defaultClient()`. */
  client?: Client;
  /**
   * How long a relayed row stays in the table. After a cluster restore, `resume` can relay the kept rows again. The
   * default is 0.
   */
  keepMs?: number;
  /** How often an idle relay polls for new rows. The default is 25 ms. */
  intervalMs?: number;
}

/**
 * Moves the rows of an outbox to the cluster. It starts when it is constructed, and runs until `stop` is called.
 * Any number of relays can serve one outbox. `database` must be a pool, or an adapter that reconnects by itself and
 * is not inside a transaction.
 */
export class Relay {
  /** Why the relay cannot work at the moment. */
  problem: string | undefined;
  readonly #stopping = new Latch();
  readonly #ended = new Latch();
  readonly #reports = new ThrottledLog();
  /** Rejects each call of `wait`. */
  readonly #waiting: ((error: Error) => void)[] = [];
  #deniedSinceMs: number | undefined;

  constructor(database: Database, options: RelayOptions = {}) {
    const { client = defaultClient(), keepMs = 0, intervalMs = 25, ...others } = options;
    refuseOthers(others, "a relay");
    dialectOf(database);
    if ("connectionParameters" in database)
      throw new TypeError("a relay needs a pg.Pool, because a single client does not reconnect");
    const times = [milliseconds(keepMs), milliseconds(intervalMs)] as const;
    if (database instanceof events.EventEmitter) {
      // Listen for errors. Without a listener, a pool ends the process when the database closes an idle connection.
      const report = (error: Error) => this.#reports.say("idle", `the outbox has lost a connection: ${error.message}`);
      database.on("error", report);
      this.#ended.listen(() => database.off("error", report));
    }
    relaying.add(database);
    this.#ended.listen(() => relaying.delete(database));
    void this.#serve(client, () => new Mover(database, client.cluster, ...times, this.#reports));
  }

  /**
   * Moves one last batch and stops the relay. Waits at most five seconds. Any remaining rows stay in the table for
   * the next relay.
   */
  async stop(): Promise<void> {
    this.#stopping.set();
    await this.#ended.wait(STOP_MS);
  }

  /**
   * Resolves when the relay has stopped. Use it in a program that only runs a relay. If the nodes refuse the login
   * for 30 s, the relay stops and the promise rejects.
   */
  wait(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#waiting.push(reject);
      void this.#ended.wait().then(() => resolve());
    });
  }

  async #serve(client: Client, newMover: () => Mover): Promise<void> {
    do await this.#move(newMover()).catch((error) => this.#report(error, client.cluster));
    while (!(await this.#stopping.wait(PAUSE_MS)));
    this.#ended.set();
  }

  async #move(mover: Mover): Promise<void> {
    for (;;) {
      const isLast = this.#stopping.isSet;
      const pauseMs = await untraced(() => mover.step());
      if (this.problem) log.info("the outbox is relayed again");
      this.problem = this.#deniedSinceMs = undefined;
      if (isLast && mover.lostRaces === 0) return;
      if ((await this.#stopping.wait(pauseMs)) && mover.lostRaces > 1) return;
    }
  }

  #report(error: Error & { code?: string }, cluster: Cluster): void {
    const cause = error.message || error.code || String(error);
    const isMissing = /wiber_outbox\w*" does not exist|no such table/.test(cause);
    this.problem = cause + (isMissing ? "; call createTable, or run the migration" : "");
    const level = error instanceof OtherCluster || error instanceof TypeError ? "error" : "warn";
    this.#reports.say(error.name, `the outbox is not relayed: ${this.problem}`, level);
    const [nowMs, isDenied] = [performance.now(), error instanceof Denied && error.code !== "forbidden"];
    this.#deniedSinceMs = isDenied ? (this.#deniedSinceMs ?? nowMs) : undefined;
    if (this.#waiting.length > 0 && (cluster.isStranded || nowMs - (this.#deniedSinceMs ?? nowMs) >= DENIED_MS)) {
      this.#stopping.set();
      for (const reject of this.#waiting) reject(error);
    }
  }
}

/** Moves batches for a relay. After each failure, the relay starts over with a new `Mover`. */
class Mover {
  /** The number of consecutive batches that were refused because another relay had moved the position. */
  lostRaces = 0;
  #position: Position | undefined;
  #nextCheckMs = 0;
  /**
   * The maximum number of rows in the next batch. After a refusal, the limit shrinks until the refused row is sent
   * alone. It doubles after each stored batch.
   */
  #limit = MAX_ROWS;
  /** The queues that currently refuse jobs. Maps each queue to the time of the next try. */
  readonly #held = new Map<string, number>();

  constructor(
    private readonly database: Database,
    private readonly cluster: Cluster,
    private readonly keepMs: number,
    private readonly intervalMs: number,
    private readonly reports: ThrottledLog,
  ) {}

  /** Moves one batch, and returns the time until the next step. */
  async step(): Promise<number> {
    if (!this.#position || performance.now() >= this.#nextCheckMs) this.#position = await this.#check();
    const [beganMs, lostRaces, rows] = [performance.now(), this.lostRaces, await this.#select()];
    this.lostRaces = 0;
    if (!rows[0]) {
      this.#limit = MAX_ROWS;
      // Pause longer after a slow query, to spare the database. Queries are slow when they must skip a large backlog of
      // the queues in `#held`.
      return Math.max(this.intervalMs, Math.min(4 * (performance.now() - beganMs), PAUSE_MS));
    }
    if (!isWellFormed(rows[0])) {
      await this.#setAside(rows[0], "the row was not written by `enqueue`");
      return 0;
    }
    try {
      await this.#position.advance(rows);
      await this.#settle(listed(rows));
      this.#limit = Math.min(2 * this.#limit, MAX_ROWS);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      if (error.index === 0 && error.code === "key_mismatch") {
        await this.#settle(await this.#position.read());
        this.lostRaces = lostRaces + 1;
        // Back off, because another relay is working, and competing would only slow it down.
        return Math.min(lostRaces * this.intervalMs, PAUSE_MS);
      }
      await this.#handleRefusal(this.#position, rows[0], rows.length, error);
    }
    return 0;
  }

  /** Checks that the table and the cluster belong together, and does the periodic maintenance. */
  async #check(): Promise<Position> {
    const { database, cluster } = this;
    await cluster.ask("PING\n", { reads: true });
    const clusterId = cluster.id;
    // Claim the outbox for this cluster. The write also fails on a standby database, which is intended: a relay could
    // not delete rows there.
    const claim = "update wiber_outbox_state set cluster = coalesce(cluster, ?) returning identity, cluster";
    let [state] = await run(database, claim, clusterId);
    if (!state) {
      await run(database, firstState(dialectOf(database)));
      [state] = await run(database, claim, clusterId);
    }
    if (typeof state?.cluster !== "string") throw wrongAdapter("the rows of `update … returning`, too");
    if (state.cluster !== clusterId)
      throw new OtherCluster(
        `it belongs to the cluster ${state.cluster}, and this is ${clusterId}, which may lack relayed jobs. ` +
          'Check WIBER_ADDR. For a restored or new cluster, call resume(pool, since) of "wiber/outbox"',
      );
    let position = this.#position;
    if (position?.clusterId !== clusterId || position.identity !== state.identity)
      position = new Position(cluster, clusterId, String(state.identity));
    await this.#settle(await position.read());
    await run(database, "update wiber_outbox_state set served_ms = NOW_MS");
    await this.#report();
    this.#nextCheckMs = performance.now() + ((await this.#prune()) === MAX_PRUNED_ROWS ? 0 : CHECK_MS);
    return position;
  }

  async #report(): Promise<void> {
    const [row] = await run(
      this.database,
      `select (select NOW_MS - created_ms from wiber_outbox where ${WAITING} order by seq limit 1) as lag, ` +
        "(select count(*) from wiber_outbox where error is not null) as aside",
    );
    const [lagMs, setAside] = [Number(row?.lag), Number(row?.aside)];
    if (lagMs > BEHIND_MS)
      this.reports.say("behind", `the outbox is behind: its oldest row has waited for ${Math.floor(lagMs / 1000)} s`);
    if (setAside)
      this.reports.say("aside", `rows of wiber_outbox are set aside: ${setAside}; see their column \`error\``);
  }

  async #prune(): Promise<number> {
    if (!this.keepMs) return 0;
    const old = `select seq from wiber_outbox where relayed_ms < NOW_MS - ${this.keepMs} order by relayed_ms`;
    const isOld = `coalesce(relayed_ms, 0) > 0 and seq in (${old} limit ${MAX_PRUNED_ROWS})`;
    return (await run(this.database, `delete from wiber_outbox where ${isOld} returning 1`)).length;
  }

  async #select(): Promise<Row[]> {
    for (const [queue, untilMs] of this.#held) if (untilMs <= performance.now()) this.#held.delete(queue);
    const queues = [...this.#held.keys()];
    const held = queues.length > 0 ? ` and queue not in (${queues.map(() => "?")})` : "";
    // Hide the limit from the query planner in a subquery, so that it uses the index. Otherwise it would sort the rows,
    // which is slow with a large backlog. The table's statistics never predict such a backlog.
    const oldest = `select * from wiber_outbox where ${WAITING}${held} order by seq limit (select ${this.#limit})`;
    const size = "sum(length(body) + length(options) + length(terms)) over (order by seq)";
    const sized = `select *, ${size} as bytes, row_number() over (order by seq) as place from (${oldest}) oldest`;
    const query = `select ${COLUMNS} from (${sized}) sized where bytes <= ${MAX_BYTES} or place = 1 order by seq`;
    const [rows, ids] = [await run<Row>(this.database, query, ...queues), new Set<string>()];
    for (const [at, row] of rows.entries()) {
      // Accept a string from SQLite, where a manual edit can store a text in this column.
      if (!types.isUint8Array(row.body) && !(typeof row.body === "string" && dialectOf(this.database) === "sqlite"))
        throw wrongAdapter("binary columns as a Buffer or Uint8Array");
      // End the batch before this row if it repeats an id, has an `--expect`, or is malformed. A batch cannot have an
      // id twice, and an `--expect` does not see earlier jobs of the same batch.
      if (at > 0 && (ids.has(row.id) || row.options.includes(" --expect") || !isWellFormed(row))) {
        this.#limit = at;
        return rows.slice(0, at);
      }
      ids.add(row.id);
    }
    return rows;
  }

  /** Deletes the relayed rows, or marks them as relayed if `keepMs` is set. */
  async #settle(rows: Listed): Promise<void> {
    if (rows.length === 0) return;
    if (!rows.every(([, token]) => /^[0-9a-f]+$/.test(token)))
      throw new WiberError("the position in the topic wiber.outbox was not written by a relay");
    const [seqs, tokens] = [rows.map(([seq]) => Number(seq)), rows.map(([, token]) => `'${token}'`)];
    const change = this.keepMs
      ? "update wiber_outbox set relayed_ms = NOW_MS, error = null"
      : "delete from wiber_outbox";
    await run(this.database, `${change} where seq in (${seqs}) and token in (${tokens}) and relayed_ms is null`);
  }

  async #handleRefusal(position: Position, first: Row, count: number, error: Refused): Promise<void> {
    if (count > 1 && error.index !== 1) {
      this.#limit = error.index ? error.index - 1 : count >> 1;
    } else if (error.index === 0) {
      throw error;
    } else if (await position.isDuplicate(first, error)) {
      this.#limit = 1;
      await this.#settle(listed([first]));
    } else if (PERMANENT.test(error.code)) {
      await this.#setAside(first, error.message);
    } else {
      this.#held.set(first.queue, performance.now() + PAUSE_MS);
      const text = `the jobs of ${first.queue} wait in the outbox, from row ${first.seq} on: ${error.message}`;
      this.reports.say(`held ${first.queue}`, text);
    }
  }

  async #setAside(row: Row, cause: string): Promise<void> {
    this.#limit = 1;
    const change = `update wiber_outbox set error = ? where seq = ${Number(row.seq)} and token = ? and ${WAITING}`;
    if ((await run(this.database, `${change} returning 1`, cause, row.token)).length > 0)
      log.error(`the job ${row.id} of ${row.queue} is set aside in row ${row.seq} of wiber_outbox: ${cause}`);
  }
}
