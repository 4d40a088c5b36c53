/** The outbox's tables, and what an operator does with them. The Python library uses the same tables. */

import { type Client, defaultClient } from "../../messages/client.js";
import { checked, type Database, type Dialect, dialectOf, NOW_MS, run } from "./drivers.js";

/** @internal */
export const WAITING = "relayed_ms is null and error is null";
const RANDOM = { postgresql: "cast(gen_random_uuid() as text)", sqlite: "lower(hex(randomblob(16)))" };

/** Returns the statements of `createTable`, for a migration tool. */
export function schema(dialect: Dialect = "postgresql"): string[] {
  const isSqlite = checked(dialect) === "sqlite";
  const serial = isSqlite ? "integer primary key autoincrement" : "bigint generated always as identity primary key";
  // After a database failover, two rows can be assigned the same `seq`. The random `token` distinguishes them.
  return [
    `create table if not exists wiber_outbox (seq ${serial}, token text not null, queue text not null, ` +
      "job_id text not null, declaration text not null, options text not null, terms text not null, " +
      `body ${isSqlite ? "blob" : "bytea"} not null, created_ms bigint not null, relayed_ms bigint, error text)`,
    `create index if not exists wiber_outbox_waiting on wiber_outbox (seq) where ${WAITING}`,
    "create index if not exists wiber_outbox_kept on wiber_outbox (relayed_ms) where relayed_ms is not null",
    "create index if not exists wiber_outbox_refused on wiber_outbox (seq) where error is not null",
    "create table if not exists wiber_outbox_state (one integer primary key check (one = 1), " +
      "identity text not null, cluster text, served_ms bigint not null)",
    firstState(dialect),
  ];
}

/** @internal */
export function firstState(dialect: Dialect): string {
  const values = `(1, ${RANDOM[dialect]}, ${NOW_MS[dialect]})`;
  return `insert into wiber_outbox_state (one, identity, served_ms) values ${values} on conflict do nothing`;
}

/** Creates `wiber_outbox` and `wiber_outbox_state` if they are missing. */
export async function createTable(database: Database): Promise<void> {
  if (dialectOf(database) === "sqlite") {
    for (const statement of schema("sqlite")) await run(database, statement);
    return;
  }
  // Take a lock, and create the tables only if they are missing. PostgreSQL's `if not exists` is not enough: `create
  // table` still fails if another session creates the table concurrently, and `create index` still waits for all
  // writers.
  const lock = "perform pg_advisory_xact_lock(hashtext('wiber_outbox'))";
  const isMissing = "to_regclass('wiber_outbox') is null or to_regclass('wiber_outbox_state') is null";
  await run(database, `do $$ begin if ${isMissing} then ${lock}; ${schema().join("; ")}; end if; end $$`);
}

/** The state of an outbox. */
export interface Status {
  /** The number of rows that are not relayed yet. */
  waiting: number;
  /** The age of the oldest waiting row, or 0. */
  lagMs: number;
  /** The number of rows that the cluster has refused permanently. Their `error` column contains the cause. */
  setAside: number;
  /**
   * The time since a relay last reached both the table and the cluster. A working relay resets it every five
   * seconds.
   */
  unservedMs: number;
}

/** Returns the state of the outbox, for a health check. It needs no cluster. */
export async function status(database: Database): Promise<Status> {
  const [row] = await run(
    database,
    "select count(*) as waiting, NOW_MS - min(created_ms) as lag, " +
      "(select count(*) from wiber_outbox where error is not null) as aside, " +
      `(select NOW_MS - served_ms from wiber_outbox_state) as unserved from wiber_outbox where ${WAITING}`,
  );
  const number = (column: string) => Math.max(Number(row?.[column]), 0);
  return {
    waiting: number("waiting"),
    lagMs: number("lag"),
    setAside: number("aside"),
    unservedMs: number("unserved"),
  };
}

/**
 * Assigns a new identity to the outbox, so that a copy of a database does not share its relay position with the
 * original. Call it on the copy before you start a relay there.
 */
export async function renewIdentity(database: Database): Promise<void> {
  await run(database, `update wiber_outbox_state set identity = ${RANDOM[dialectOf(database)]}, cluster = null`);
}

/**
 * Assigns the outbox to a restored or new cluster, so that the relays can continue. Returns the number of rows that
 * will be relayed again.
 *
 * `since` is the cluster's restore point. Rows that were relayed at that time or later are relayed again, if
 * `keepMs` has kept them in the table. If `since` is `null`, no row is relayed again. If the outbox already belongs
 * to this cluster, nothing changes.
 */
export async function resume(
  database: Database,
  since: Date | null,
  options: { client?: Client } = {},
): Promise<number> {
  if (!(since === null || (since instanceof Date && Number.isFinite(since.getTime()))))
    throw new TypeError(`since is a Date or null, not ${since}`);
  const { cluster } = options.client ?? defaultClient();
  await cluster.ask("PING\n", { reads: true });
  const isLost = `relayed_ms >= ${since?.getTime()} and (select cluster from wiber_outbox_state) <> ?`;
  const again =
    since && (await run(database, `update wiber_outbox set relayed_ms = null where ${isLost} returning 1`, cluster.id));
  await run(database, "update wiber_outbox_state set cluster = ?", cluster.id);
  return again?.length ?? 0;
}
