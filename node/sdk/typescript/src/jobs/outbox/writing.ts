/** Writes jobs to the outbox, in the caller's transaction. */

import { capturing } from "../../connection/capture.js";
import { crypto } from "../../forms/builtins.js";
import { allReady, type Message } from "../../forms/message.js";
import type { Stored } from "../../messages/store.js";
import { type Database, dialectOf, relaying, run } from "./drivers.js";
import { ThrottledLog } from "./reports.js";

const ROWS_AT_ONCE = 100;
const UNSERVED_MS = 30_000;
const reports = new ThrottledLog();

export function usesOutbox(tx: Database | undefined): tx is Database {
  return tx !== undefined && !capturing.messages;
}

export async function insert(tx: Database, messages: Message[]): Promise<Stored[]> {
  dialectOf(tx);
  if ("idleCount" in tx)
    throw new TypeError("a pool would write outside of your transaction; as tx, pass the client of pool.connect()");
  if (relaying.has(tx))
    throw new TypeError("a relay uses this tx, so a rollback would not undo the job; give it a connection of its own");
  const ready = allReady(messages);
  if (ready) await ready;
  const rows = messages.map((job) => {
    // Use a random id, and not an increasing one from `newId`. Rows can commit out of order, and the cluster refuses an
    // increasing id that arrives long after a higher one.
    const [token, declaration] = [crypto.randomBytes(12).toString("hex"), job.declaration?.trim() ?? ""];
    return [job.id ?? token, token, job.topic, declaration, job.lineOptions, job.terms, Buffer.from(job.body)] as const;
  });
  for (let start = 0; start < rows.length; start += ROWS_AT_ONCE) {
    const piece = rows.slice(start, start + ROWS_AT_ONCE);
    // To detect a missing relay, read only `wiber_outbox_state`. Reading `wiber_outbox` would make serializable
    // transactions conflict with each other.
    const statement =
      "insert into wiber_outbox (job_id, token, queue, declaration, options, terms, body, created_ms) values " +
      piece.map(() => "(?, ?, ?, ?, ?, ?, ?, NOW_MS)").join() +
      " returning created_ms - (select served_ms from wiber_outbox_state) as unserved";
    const unservedMs = Number((await run(tx, statement, ...piece.flat()))[0]?.unserved);
    if (unservedMs > UNSERVED_MS)
      reports.say(
        "unserved",
        `no relay has served the outbox for ${Math.floor(unservedMs / 1000)} s, so its jobs wait in the table ` +
          "wiber_outbox; start a relay, or read its log",
      );
  }
  return rows.map(([id]) => ({ id, duplicate: false, isAhead: true }));
}
