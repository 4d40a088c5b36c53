/** Workers: they join a queue, and stay in it through failures. */

import { hostname } from "node:os";
import { type Connection, NodeFailed, PATIENT_TICKS } from "./connection.js";
import { Contact } from "./contact.js";
import { codeOf, milliseconds, Refused } from "./errors.js";
import type { Job } from "./job.js";
import { Lease, type Shift } from "./lease.js";
import { escaped, GROUP, label, line, refuseOthers, required } from "./line.js";
import { log } from "./log.js";
import type { Fields } from "./message.js";
import { Queue } from "./queue.js";
import { Schedules } from "./schedules.js";
import { Latch, Places } from "./time.js";

/** Returning finishes the job. An error asks for another attempt, unless it is `Defer` or `Reject`. */
export type Handler<Data = unknown, Result = unknown> = (job: Job<Data>) => Result | Promise<Result>;

export interface WorkerOptions {
  /** How many jobs run at once: 1, the default, to 1,024. */
  concurrency?: number;
  /** A job that runs so long is stopped and has failed. The default is an hour. */
  maxRunMs?: number;
  /** With these, the worker also sets a schedule with the name of the queue. */
  cron?: string;
  zone?: string;
  /** The record of a job names the worker of each attempt. The default is `<host>:<pid>`. */
  name?: string;
  /** The version of your program, which is recorded with the name. */
  version?: string;
  /** With `false`, SIGTERM and SIGINT do not stop the worker. */
  signals?: boolean;
}

const PING_MS = 500;
/** A job gets its timers at most this long after its arrival. */
const WATCH_MS = 50;
const SIGNALS = ["SIGTERM", "SIGINT"] as const;

/** @internal */
export const running = new Set<Pick<Worker, "stop" | "cluster" | "takesSignals">>();
let hasListeners = false;

/** Lets the running jobs end. Then exits, unless the program listens, too. A second signal ends the process at once. */
async function onSignal(signal: NodeJS.Signals): Promise<void> {
  setListeners(false);
  const exits = process.listenerCount(signal) === 0;
  await Promise.allSettled([...running].filter((worker) => worker.takesSignals).map((worker) => worker.stop()));
  if (exits) process.exit();
}

function setListeners(wanted: boolean): void {
  // Going first, `onSignal` also sees the listeners that `once` has added.
  for (const signal of wanted === hasListeners ? [] : SIGNALS)
    process[wanted ? "prependListener" : "off"](signal, onSignal);
  hasListeners = wanted;
}

/** Like `Connection.ask`, but a silent node keeps its connection. */
async function unlessSilent(connection: Connection, commands: string, count = 1): Promise<void> {
  const [asking, answered] = [connection.ask(commands, count), new Latch()];
  void Promise.allSettled([asking]).then(() => answered.set());
  while (!(await answered.wait(PING_MS))) {
    if (connection.silentTicks > PATIENT_TICKS) throw new NodeFailed(`${connection.address}: no answer`, true);
  }
  await asking;
}

/** Calls a handler for each job of a queue. It starts at once, and waits for a cluster that does not run yet. */
export class Worker<Data = unknown, Result = unknown> {
  /** Resolves after `stop`. Rejects if the cluster refuses the worker, which ends a process that does not catch it. */
  readonly ended: Promise<void>;
  /** @internal */
  readonly cluster: Shift["cluster"];
  /** @internal */
  readonly takesSignals: boolean;
  readonly #queue: Queue<Data, Result>;
  readonly #shift: Shift;
  readonly #concurrency: number;
  #leases = new Map<string, Lease>();
  #tasks = new Set<Promise<void>>();
  readonly #introduction: string;
  #hasJoined = false;
  /** The cluster in which the worker has last set its schedule, and whether it had log format 5. */
  #scheduledIn = "";
  #watch: NodeJS.Timeout | undefined;

  constructor(queue: Queue<Data, Result> | string, handler: Handler<Data, Result>, options: WorkerOptions = {}) {
    const { concurrency = 1, maxRunMs = 3_600_000, cron, zone, name, version, signals = true, ...others } = options;
    refuseOthers(others, "a worker");
    if (typeof handler !== "function" || /Generator/.test(handler.constructor.name))
      throw new TypeError("a handler is a function that returns");
    if (!(Number.isInteger(concurrency) && concurrency >= 1 && concurrency <= 1_024)) {
      throw new RangeError(`the concurrency is a number from 1 to 1024, not ${JSON.stringify(concurrency)}`);
    }
    this.#queue = typeof queue === "string" ? new Queue(queue) : queue;
    [this.cluster, this.takesSignals, this.#concurrency] = [this.#queue.client.cluster, signals, concurrency];
    const workerName = label(name, "the name of a worker") ?? `${hostname().slice(0, 64)}:${process.pid}`;
    this.#introduction = line(["WORKER", required(workerName, "a name")], {
      version: escaped(label(version, "a version"), "a version"),
      schedule: cron ? escaped(this.#queue.name, "a name") : undefined,
    });
    // After a lost connection, the new node does not count the jobs that still run.
    const places = new Places(concurrency);
    this.#shift = { cluster: this.cluster, handler, maxRunMs: milliseconds(maxRunMs), places, stopping: new Latch() };
    running.add(this);
    if (signals) setListeners(true);
    this.ended = this.#run(cron, zone);
  }

  /** Takes no further jobs, and waits for the running ones. */
  stop(): Promise<void> {
    this.#shift.stopping.set();
    return this.ended;
  }

  async #run(cron: string | undefined, zone: string | undefined): Promise<void> {
    try {
      await this.#stayJoined(cron, zone);
    } finally {
      while (this.#tasks.size > 0) await Promise.all(this.#tasks);
      clearTimeout(this.#watch);
      running.delete(this);
      if (![...running].some((worker) => worker.takesSignals)) setListeners(false);
    }
  }

  #keep(task: Promise<void>): void {
    this.#tasks.add(task);
    void task.then(() => this.#tasks.delete(task));
  }

  async #stayJoined(cron: string | undefined, zone: string | undefined): Promise<void> {
    const [{ cluster, stopping }, queue] = [this.#shift, this.#queue];
    const attempt = async () => {
      await cluster.declarations.ensure(queue.declaration);
      if (cron) await this.#schedule(cron, zone);
      await cluster.retry(this.#beMember.bind(this, cluster.id));
    };
    for (let problem = ""; !stopping.isSet; ) {
      try {
        await stopping.race(attempt());
        problem = "";
      } catch (error) {
        if (codeOf(error) === "no_group") cluster.declarations.forgetQueue(queue.declaration);
        else if (error instanceof Refused && !this.#hasJoined) throw error;
        if (problem !== String(error)) log.warn(`the worker of ${queue.name} waits: ${error}`);
        problem = String(error);
        await stopping.wait(PING_MS);
      }
    }
  }

  /** Sets the schedule once in each cluster and format, and later only if it is missing: a newer worker may have changed it. */
  async #schedule(cron: string, zone: string | undefined): Promise<void> {
    const { name, declaration } = this.#queue;
    const schedules = new Schedules(this.cluster, name, declaration);
    try {
      const exists = this.#hasJoined && (await schedules.list()).some((schedule) => schedule.name === name);
      const hasRecords = await this.cluster.hasRecords();
      const current = `${this.cluster.id} ${hasRecords}`;
      if (!exists || this.#scheduledIn !== current) await schedules.set(name, { cron, zone }, true);
      this.#scheduledIn = current;
    } catch (error) {
      if (!(error instanceof Refused && this.#hasJoined)) throw error;
      log.warn(`the worker of ${name} cannot set its schedule again: ${error.message}`);
    }
  }

  /** Joins at one node of the cluster that is `prepared`, and returns when that is lost or the worker stops. */
  async #beMember(prepared: string): Promise<void> {
    const [{ cluster, stopping, maxRunMs }, { name }] = [this.#shift, this.#queue];
    if (stopping.isSet) return;
    const [connection, left] = [await cluster.open(), new Latch()];
    if (connection.cluster !== prepared) return connection.close();
    let after: string | undefined;
    const contact = new Contact(connection, name);
    const take = (text: string) => {
      if (left.isSet) return;
      const fields: Fields = JSON.parse(text.slice(7));
      after = fields.receipt;
      this.#take(fields, connection, contact.hasStalled());
    };
    connection.onPush = (text) => {
      if (text.startsWith("RECORD ")) {
        const confirming = contact.confirm();
        if (confirming) return confirming.then(() => take(text));
        take(text);
      } else if (text.startsWith("ENDED ")) {
        if (text.split(" ")[2] === "no_group") cluster.declarations.forgetQueue(this.#queue.declaration);
        connection.close(text);
      } else if (text.startsWith("SKIPPED ")) {
        log.warn(`the jobs ${text.split(" ").slice(3, 5).join(" to ")} of ${name} were deleted before they ran`);
      }
      return undefined;
    };
    left.listen(() => this.#keep(this.#leave(connection, after)));
    left.listen(stopping.listen(() => left.set()));
    let isMember = false;
    try {
      await cluster.revokeLost(connection);
      await connection.askIfKnown(this.#introduction);
      // The end of this connection counts as a crash, so only `#leave` closes it.
      connection.closesWhenSilent = false;
      const work = line(["WORK", name, GROUP], { maxInFlight: this.#concurrency });
      if (!stopping.isSet) await unlessSilent(connection, work + line(["HOLD", name, GROUP], { for: maxRunMs }), 2);
      void contact.confirm();
      isMember = this.#hasJoined = true;
      log.info(`the worker of ${name} has joined at ${connection.address}`);
      while (!stopping.isSet) {
        await connection.closed.wait(PING_MS);
        contact.hasStalled();
        await unlessSilent(connection, "PING\n");
      }
    } catch (error) {
      if (stopping.isSet) return;
      cluster.avoid(connection.address);
      if (!isMember) {
        cluster.noteFailure(connection, error);
        throw error;
      }
      log.info(`the worker of ${name} has lost its node: ${error}`);
    } finally {
      left.set();
    }
  }

  /** Gives back the jobs that are on their way, and closes the connection when the others have ended. */
  async #leave(connection: Connection, after: string | undefined): Promise<void> {
    const { name } = this.#queue;
    await unlessSilent(connection, line(["STOP", name, GROUP], { after })).catch((error) => {
      log.info(`the worker of ${name} could not leave in order: ${error}`);
    });
    await Promise.all([...this.#leases.values()].map((lease) => lease.via === connection && lease.ended.wait()));
    connection.close();
  }

  #take(fields: Fields, connection: Connection, mayBeStale: boolean): void {
    const name = `${fields.offset} ${fields.id}`;
    const known = this.#leases.get(name);
    if (known?.takesReceipts) {
      // The job has come back while it runs here, and need not run again.
      [known.delivery, known.via] = [fields, connection];
      return;
    }
    const lease = new Lease(this.#shift, fields, connection);
    this.#leases.set(name, lease);
    const task = lease.run(mayBeStale).then(() => {
      this.#tasks.delete(task);
      if (this.#leases.get(name) === lease) this.#leases.delete(name);
    });
    this.#tasks.add(task);
    this.#watch ??= setTimeout(
      () => this.#watchLeases(),
      Math.min(WATCH_MS, fields.ack_timeout_ms / 3, this.#shift.maxRunMs),
    );
  }

  #watchLeases(): void {
    this.#watch = undefined;
    // In V8, each outgrown table of a collection points to the next. Once one is in the old heap, it keeps all later jobs alive.
    [this.#leases, this.#tasks] = [new Map(this.#leases), new Set(this.#tasks)];
    for (const lease of this.#leases.values()) lease.watch();
  }
}
