/**
 * Stores a relay's batches of jobs in the cluster. Each batch includes a *position*, which prevents duplicates.
 *
 * The position is a key in the topic `wiber.outbox`. Its value lists the rows of the last batch. A relay reads the
 * position, removes these rows from the table, and selects the next rows. It then stores their jobs and a new
 * position in one batch, on condition that the old position is unchanged. So a batch is stored only if all earlier
 * batches had been removed from the table before its rows were selected. None of this depends on time, or on the
 * order of commits.
 */

import type { Cluster } from "../../connection/cluster.js";
import { codeOf, Denied, OutcomeUnknown, Refused, WiberError } from "../../forms/errors.js";
import { line, required } from "../../forms/line.js";
import { type Commands, framed, joined, RESULT_TTL } from "../../forms/message.js";

const TOPIC = "wiber.outbox";
const DELAY = / --delay (\d+)/;
/**
 * The selected columns. None has an underscore in its name, because some database clients turn such names into
 * camel case.
 */
export const COLUMNS = "seq, token, queue, job_id as id, declaration, options, terms, body, created_ms as created";

export type Listed = [seq: number, token: string][];

export interface Row {
  seq: unknown;
  token: string;
  queue: string;
  id: string;
  declaration: string;
  /**
   * `options` contains the options of `PUBLISH`, and `terms` the additional options of `ENQUEUE`. Each option
   * begins with a space.
   */
  options: string;
  terms: string;
  body: Uint8Array;
  created: unknown;
}

export function listed(rows: Row[]): Listed {
  return rows.map((row) => [Number(row.seq), row.token]);
}

/**
 * Returns whether the row encodes to exactly one job in the line protocol. A row that was edited by hand can fail
 * this check.
 */
export function isWellFormed(row: Row): boolean {
  return (
    /^[0-9a-f]+ \S+ \S+$/.test(`${row.token} ${row.queue} ${row.id}`) &&
    `${row.declaration} `.startsWith(`QUEUE ${row.queue} `) &&
    !(row.declaration + row.options + row.terms).includes("\n") &&
    typeof row.body !== "string"
  );
}

function commandOf(row: Row): Commands {
  // Replace `--delay` with an `--at` date, counted from when the row was inserted. Every retry then sends the same
  // date, so the cluster can recognise the retry as a duplicate.
  let options = row.options.replace(
    DELAY,
    (_, ms) => ` --at ${((Number(row.created) + Number(ms)) / 1000).toFixed(3)}`,
  );
  options += row.terms + (options.includes(` --header ${RESULT_TTL}=`) ? "" : " --keep-result 0");
  return framed(`ENQUEUE ${row.queue} ${row.body.length} --id ${row.id}${options}`, row.body);
}

export class Position {
  readonly #key: string;
  #offset = 0;
  #hasTopic = false;

  constructor(
    private readonly cluster: Cluster,
    readonly clusterId: string,
    readonly identity: string,
  ) {
    this.#key = required(identity, "the identity of an outbox");
  }

  /**
   * Returns the rows of the last stored batch. The caller must remove them from the table before it selects the
   * next rows.
   */
  async read(): Promise<Listed> {
    const command = line(["READ", TOPIC], { key: this.#key });
    const [record] = (await this.cluster.ask(command, { cluster: this.clusterId })).records;
    if (!(record || this.#hasTopic)) await this.#createTopic();
    [this.#offset, this.#hasTopic] = [record?.offset ?? 0, true];
    return record ? JSON.parse(record.text).rows : [];
  }

  /**
   * Creates the topic that stores the relay's position. The topic needs its own settings, or the cluster's default
   * retention would delete the position.
   */
  async #createTopic(): Promise<void> {
    try {
      await this.cluster.ask(line(["TOPIC", TOPIC], { create: true, keepPerKey: 1 }), { cluster: this.clusterId });
    } catch (error) {
      if (codeOf(error) === "topic_exists") return;
      if (!(error instanceof Denied)) throw error;
      if ((await this.cluster.ask(line(["ORIGIN", TOPIC]), { reads: true })).word(2) === "-")
        throw new WiberError(`${error.message}; run \`wiber topics create ${TOPIC} --keep-per-key 1\` once`);
    }
  }

  /**
   * Stores the rows' jobs and the relay's new position in one batch. If the cluster refuses the batch, the error's
   * `index` is 0 for the position, 1 for the first row, and so on.
   *
   * Sending an already stored batch again fails with `key_mismatch`, as if another relay had moved the position
   * first. The reason is that the message with the position has no id, so it is not recognised as a duplicate.
   */
  async advance(rows: Row[]): Promise<void> {
    const [value, count] = [JSON.stringify({ rows: listed(rows) }), rows.length + 2];
    const publish = line(["PUBLISH", TOPIC, value.length], { key: this.#key, expectKey: this.#offset });
    const commands = joined(`BATCH ${rows.length + 1}\n${publish}${value}\n`, rows.map(commandOf));
    try {
      const { lines } = await this.cluster.ask(commands, {
        count,
        needs: [...new Set(rows.map((row) => `${row.declaration}\n`))],
        cluster: this.clusterId,
        stores: true,
      });
      this.#offset = Number(lines[1]?.split(" ")[3]);
    } catch (error) {
      if (!(error instanceof OutcomeUnknown && error.message.includes("id_expired"))) throw error;
      throw new Refused("id_expired: the cluster cannot tell whether it has stored this numbered id");
    }
  }

  /** Returns whether `error` means only that the cluster has already stored this row's job. */
  async isDuplicate(row: Row, error: Refused): Promise<boolean> {
    if (error.code !== "id_conflict") return error.code === "already_stored";
    // If the id is the row's random token, no other row can have caused the conflict. So this row's job was stored
    // earlier, and then cancelled during its delay.
    if (row.id === row.token) return true;
    if (!DELAY.test(row.options)) return false;
    // The conflict may really be a duplicate. Two rows with the same id, data and delay get different `--at` dates, so
    // the cluster sees them as different. Fetch the existing job, and compare the data here.
    try {
      const answer = await this.cluster.ask(line(["JOB", row.queue, row.id]), { reads: true });
      const text = answer.document<{ text?: string | null } | null>()?.text;
      return typeof text === "string" && Buffer.from(text).equals(row.body);
    } catch (other) {
      if (codeOf(other) !== "forbidden") throw other;
      return false;
    }
  }
}
