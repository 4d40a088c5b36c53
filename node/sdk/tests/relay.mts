/**
 * The TypeScript version of `relay.py`. If the second argument is a command instead of a number of seconds, runs
 * that command. Each command is an operation that `test_outbox.py` also performs in Python.
 */

import assert from "node:assert/strict";
import pg from "pg";
import { Queue, setLogger } from "wiber";
import * as outbox from "wiber/outbox";
import { until } from "./support.mjs";

const [connectionString, verb, argument = ""] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString, allowExitOnIdle: true });
setLogger({ info: console.log, warn: console.log, error: console.log });

async function write(queue: Queue): Promise<void> {
  await Promise.all([1, 2, 3].map(() => outbox.createTable(pool)));
  await pool.query("update wiber_outbox_state set served_ms = 0");
  const tx = await pool.connect();
  await assert.rejects(queue.enqueue("pool", { tx: pool }), /outside of your transaction/);
  assert.throws(() => new outbox.Relay(tx), /needs a pg.Pool/);
  const shared = outbox.adapter(() => []);
  const relay = new outbox.Relay(shared);
  await assert.rejects(queue.enqueue("shared", { tx: shared }), /a connection of its own/);
  await relay.stop();
  const adapted = outbox.adapter(async (sql, values) => (await tx.query(sql, values)).rows);
  const task = queue.task("greet", (text: string) => text);
  const attempt = async (end: string) => {
    await tx.query("begin");
    await queue.enqueueMany([Buffer.from([0, 255]), { end }], { tx: adapted });
    await task.enqueue("task", { tx });
    const job = await queue.enqueue("grüß", { tx, key: "a b", priority: 1 });
    await tx.query(end);
    return job;
  };
  await attempt("rollback");
  const result = (await attempt("commit")).result();
  tx.release();
  console.log("schema", JSON.stringify([outbox.schema(), outbox.schema("sqlite")]));
  console.log("waiting", (await outbox.status(pool)).waiting);
  console.log("result", await result);
}

/**
 * Runs a relay with each of several faulty adapters, so that each relay logs its problem. Then prints how many
 * spans the relays' queries recorded.
 */
async function adaptWrongly(): Promise<void> {
  const provider = new (await import("@opentelemetry/sdk-trace-node")).NodeTracerProvider();
  provider.register();
  let spans = 0;
  for (const change of [
    (rows: object[]) => ({ rows }),
    (rows: object[]) => rows.map(Object.values),
    (rows: object[], sql: string) => (sql.startsWith("select") ? rows : []),
    (rows: object[]) => rows.map((row) => ({ ...row, body: "\\x00" })),
  ]) {
    const query = async (sql: string, values: unknown[]) => {
      if (provider.getTracer("sql").startSpan(sql).isRecording()) spans++;
      return change((await pool.query(sql, values)).rows, sql);
    };
    const relay = new outbox.Relay(outbox.adapter(query));
    await until(() => relay.problem);
    await Promise.all([relay.wait(), relay.stop()]);
  }
  console.log("spans", spans);
}

if (verb === "wrong") await adaptWrongly();
else if (verb === "write") await write(new Queue(argument));
else if (verb === "resume") console.log("again", await outbox.resume(pool, new Date(argument)));
else if (verb === "renew") await outbox.renewIdentity(pool);
else {
  const relay = new outbox.Relay(pool, { keepMs: Number(verb) * 1000 });
  console.log("started");
  await relay.wait();
}
