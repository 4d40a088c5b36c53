/**
 * A relay's side of the cluster: it stores batches of jobs, each together with a *position* that prevents
 * duplicates.
 *
 * The position is a key whose value lists the rows of the last batch. A relay reads the position, takes these rows
 * out of the table, and selects the next rows. It stores them with a new position, on condition that the old
 * position is unchanged. So a batch is stored only if all earlier batches had left the table when it was selected.
 * No rule depends on time, or on the order of commits.
 */

import { type Cluster, NO_OLDER_FORM } from "../cluster.js";
import { codeOf, Denied, OutcomeUnknown, Refused, WiberError } from "../errors.js";
import { line, required } from "../line.js";
import { type Commands, framed, joined, RESULT_TTL } from "../message.js";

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
  /** The options of `PUBLISH`, and the further ones of `ENQUEUE`, each after a space. */
  options: string;
  terms: string;
  body: Uint8Array;
  created: unknown;
}

export function listed(rows: Row[]): Listed {
  return rows.map((row) => [Number(row.seq), row.token]);
}

/** Returns false for a row that would not be one job in the line protocol, as after an edit by hand. */
export function isSound(row: Row): boolean {
  return (
    /^[0-9a-f]+ \S+ \S+$/.test(`${row.token} ${row.queue} ${row.id}`) &&
    `${row.declaration} `.startsWith(`QUEUE ${row.queue} `) &&
    !(row.declaration + row.options + row.terms).includes("\n") &&
    typeof row.body !== "string"
  );
}

function commandOf(row: Row, verb: string): Commands {
  // Turn the delay into a date, counted from the insert. The date is then the same in each retry, which the check for
  // duplicates requires.
  let options = row.options.replace(DELAY, (_, ms) => ` --at ${((Number(row.created) + Number(ms)) / 1000).toFixed(3)}`);
  if (verb === "ENQUEUE") options += row.terms + (options.includes(` --header ${RESULT_TTL}=`) ? "" : " --keep-result 0");
  return framed(`${verb} ${row.queue} ${row.body.length} --id ${row.id}${options}`, row.body);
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

  /** Returns the rows of the last batch. They must leave the table before the next rows are selected. */
  async read(): Promise<Listed> {
    const command = line(["READ", TOPIC], { key: this.#key });
    const [record] = (await this.cluster.ask(command, { cluster: this.clusterId })).records;
    if (!(record || this.#hasTopic)) await this.#createTopic();
    [this.#offset, this.#hasTopic] = [record?.offset ?? 0, true];
    return record ? JSON.parse(record.text).rows : [];
  }

  /**
   * Creates the position's topic with settings of its own. Without settings, the cluster's retention would apply to
   * the topic and delete the position.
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
   * Stores the jobs together with the new position. In a refusal, `index` 0 means the position, and the rows count
   * from 1.
   *
   * The position's message has no id. So if a stored batch is repeated, it gets `key_mismatch`, just like the batch
   * of a relay that has lost a race.
   */
  async advance(rows: Row[]): Promise<void> {
    const [value, count] = [JSON.stringify({ rows: listed(rows) }), rows.length + 2];
    const publish = line(["PUBLISH", TOPIC, value.length], { key: this.#key, expectKey: this.#offset });
    const commands = (verb: string) => joined(`BATCH ${rows.length + 1}\n${publish}${value}\n`, rows.map((row) => commandOf(row, verb)));
    try {
      const { lines } = await this.cluster.ask(commands("ENQUEUE"), {
        count,
        needs: [...new Set(rows.map((row) => `${row.declaration}\n`))],
        cluster: this.clusterId,
        stores: true,
        older: () => (rows.some((row) => row.terms) ? undefined : [commands("PUBLISH"), count]),
      });
      this.#offset = Number(lines[1]?.split(" ")[3]);
    } catch (error) {
      if (!(error instanceof OutcomeUnknown && error.message.includes("id_expired"))) throw error;
      throw new Refused("id_expired: the cluster cannot tell whether it has stored this numbered id");
    }
  }

  /** Returns whether a refusal only says that the cluster has had this job before. */
  async isDuplicate(row: Row, error: Refused): Promise<boolean> {
    if (error.code !== "id_conflict") return error.code === "already_stored";
    // The id is the row's random token, so no other row has it. The conflict then means that this job was stored
    // before, and was cancelled during its delay.
    if (row.id === row.token) return true;
    if (!DELAY.test(row.options)) return false;
    // Two equal jobs with a delay get different dates, so the cluster reports a conflict. Fetch the existing job, and
    // compare the data here.
    try {
      const answer = await this.cluster.ask(line(["JOB", row.queue, row.id]), { reads: true, older: NO_OLDER_FORM });
      const text = answer.document<{ text?: string | null } | null>()?.text;
      return typeof text === "string" && Buffer.from(text).equals(row.body);
    } catch (other) {
      if (!["forbidden", "needs_upgrade"].includes(codeOf(other))) throw other;
      return false;
    }
  }
}
