/**
 * The transactional outbox: a job is enqueued if, and only if, a PostgreSQL or SQLite transaction commits.
 * `enqueue(data, { tx })` writes a row to the table `wiber_outbox`, and a `Relay` moves the rows to the cluster.
 */

export { adapter, type Database, type Dialect, type TxOption, type Value } from "./jobs/outbox/drivers.js";
export { Relay, type RelayOptions } from "./jobs/outbox/relay.js";
export { createTable, renewIdentity, resume, type Status, schema, status } from "./jobs/outbox/table.js";
