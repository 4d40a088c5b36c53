/** Runs SQL on the application's own client. Statements have `?` for a value, and `NOW_MS` for the database's clock. */

export type Dialect = "postgresql" | "sqlite";
export type Value = string | Uint8Array;

/** A client or a pool of `pg`, or the result of `adapter`. */
export interface Database {
  query(sql: string, values: Value[]): Promise<{ rows: unknown[] }>;
  readonly wiberDialect?: Dialect;
}

export interface TxOption {
  /**
   * The database client of an open transaction. If given, the job is written to the outbox table, and is enqueued
   * only if the transaction commits. Without it, the job is enqueued at once.
   */
  tx?: Database;
}

/** @internal The pools and adapters of the running relays. */
export const relaying = new WeakSet<Database>();

/** @internal */
export const NOW_MS = {
  postgresql: "cast(extract(epoch from statement_timestamp()) * 1000 as bigint)",
  sqlite: "cast(round((julianday('now') - 2440587.5) * 86400000) as integer)",
};

/**
 * Wraps a database client other than `pg` for the outbox. `query` must run one statement and return its rows as
 * objects. The statement's placeholders are `$1`, `$2` and so on in PostgreSQL, and `?` in SQLite.
 */
export function adapter(query: (sql: string, values: Value[]) => unknown, dialect: Dialect = "postgresql"): Database {
  return {
    wiberDialect: checked(dialect),
    query: async (sql, values) => ({ rows: (await query(sql, values)) as unknown[] }),
  };
}

/** @internal */
export function checked(dialect: Dialect): Dialect {
  if (Object.hasOwn(NOW_MS, dialect)) return dialect;
  throw new TypeError(`the outbox needs the database postgresql or sqlite, not ${dialect}`);
}

/** @internal */
export function dialectOf(database: Database): Dialect {
  if (typeof database?.query === "function") return database.wiberDialect ?? "postgresql";
  throw new TypeError('the outbox needs a client or pool of pg; for another client, use adapter of "wiber/outbox"');
}

/**
 * @internal Runs one statement and returns its rows. A `bigint` column arrives as a string, a number or a BigInt,
 * depending on the client, so the caller must convert it.
 */
export async function run<Row = Record<string, unknown>>(
  database: Database,
  sql: string,
  ...values: Value[]
): Promise<Row[]> {
  const dialect = dialectOf(database);
  let count = 0;
  const text = sql
    .replaceAll("NOW_MS", NOW_MS[dialect])
    .replaceAll("?", () => (dialect === "sqlite" ? "?" : `$${++count}`));
  const { rows } = await database.query(text, values);
  if (!/^select | returning /.test(sql)) return [];
  if (!Array.isArray(rows)) throw wrongAdapter("an array of rows");
  // TypeORM answers an update or a delete with `[rows, count]`.
  const found: unknown[] = Array.isArray(rows[0]) && typeof rows[1] === "number" ? rows[0] : rows;
  // Accept rows of any shape from an insert, because they are used only for a warning.
  if (!sql.startsWith("insert") && found.some((row) => typeof row !== "object" || Array.isArray(row)))
    throw wrongAdapter("each row as an object with the names of its columns");
  return found as Row[];
}

/** @internal */
export function wrongAdapter(expected: string): TypeError {
  return new TypeError(`the outbox needs an adapter that returns ${expected}; the guide to the outbox has recipes`);
}
