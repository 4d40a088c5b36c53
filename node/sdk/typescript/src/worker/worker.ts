/** Workers: they join a queue, and stay in it through failures. */

import { DENIED_MS } from "../connection/cluster.js";
import { type Connection, MAX_SILENT_TICKS, NodeFailed } from "../connection/connection.js";
import { clearTimeout, os, performance, setTimeout } from "../forms/builtins.js";
import { codeOf, Denied, milliseconds, Refused, WiberError } from "../forms/errors.js";
import { escaped, GROUP, label, line, option, refuseOthers, required } from "../forms/line.js";
import { log } from "../forms/log.js";
import type { Fields } from "../forms/message.js";
import { after, Latch, Semaphore } from "../forms/time.js";
import { LARGEST_MESSAGE_BYTES } from "../jobs/batch.js";
import type { Job } from "../jobs/job.js";
import type { DeadHook } from "../jobs/middleware.js";
import { Queue } from "../jobs/queue.js";
import { type ScheduleOptions, Schedules } from "../jobs/schedules.js";
import { type AnyTask, checkHook } from "../jobs/task.js";
import { DeliveryConfirmer } from "./contact.js";
import { reportCrashes } from "./deaths.js";
import { Lease } from "./lease.js";
import { routesOf } from "./routes.js";
import { register, running, unregister } from "./signals.js";
import type { WorkerContext } from "./worker-context.js";

/**
 * The function that runs a job. If it returns, the job is done. If it throws, the job is retried, unless the error
 * is `Defer` or `Reject`.
 */
export type Handler<Data = unknown, Result = unknown> = (job: Job<Data>) => Result | Promise<Result>;

export interface WorkerOptions<Data = unknown> {
  /** The maximum number of jobs that run at once, from 1 to 1,024. The default is 1. */
  concurrency?: number;
  /** The time limit of an attempt. A job that exceeds it is stopped, and the attempt fails. The default is an hour. */
  maxRunMs?: number;
  /**
   * How long a shutdown waits for running jobs. After this time, their `job.signal` aborts. At most a second later,
   * the jobs return to the queue without using up an attempt. By default the shutdown waits until the jobs end.
   */
  graceMs?: number;
  /**
   * Runs when a job fails for the last time, even if the failure was a crash. By default the failure is only
   * logged.
   */
  onDead?: DeadHook<Data>;
  /**
   * A cron expression. The worker creates a schedule that is named after the queue. For tasks, use the task's
   * `cron` option instead. The default is none.
   */
  cron?: string;
  /** The time zone of `cron`, such as "Europe/Berlin". The default is UTC. */
  zone?: string;
  /** The worker's name, which a job's details show for each attempt. The default is `<host>:<pid>`. */
  name?: string;
  /** Your program's version. It is recorded for each attempt, together with the worker's name. The default is none. */
  version?: string;
  /** With `false`, SIGTERM and SIGINT do not stop the worker. The default is `true`. */
  signals?: boolean;
}

const PING_MS = 500;
/**
 * The worker asks for the maximum message size again after this many pings, because an operator can change that
 * limit.
 */
const PINGS_PER_LIMIT_REFRESH = 10;
/** The maximum delay between a job's arrival and the start of its timers. */
const WATCH_MS = 50;
/** When a shutdown's `graceMs` has passed, a handler gets this much more time to stop. */
const AFTER_GRACE_MS = 1_000;
/**
 * After `AFTER_GRACE_MS` has passed, the worker keeps trying to report a job's outcome for this long. That is
 * enough for a leader election.
 */
const ANSWER_MS = 3_000;
/**
 * The maximum number of stuck handlers, which ignore `job.signal` and keep their jobs. Each one needs a connection.
 * Above this limit, the worker stops.
 */
const MAX_STUCK = 256;

/** Like `Connection.ask`, but does not close the connection if the node does not answer. */
async function unlessSilent(connection: Connection, commands: string, count = 1): Promise<void> {
  const [asking, answered] = [connection.ask(commands, count), new Latch()];
  void Promise.allSettled([asking]).then(() => answered.set());
  while (!(await answered.wait(PING_MS))) {
    if (connection.silentTicks > MAX_SILENT_TICKS) throw new NodeFailed(`${connection.address}: no answer`, true);
  }
  await asking;
}

/**
 * Runs the jobs of a queue, with one handler or a list of tasks. The worker starts as soon as it is constructed. If
 * the cluster is not running yet, the worker waits for it.
 */
export class Worker<Data = unknown, Result = unknown> {
  /**
   * Resolves when the worker has stopped. Rejects if the cluster refuses the worker. If the program does not catch
   * that rejection, the process exits.
   */
  readonly ended: Promise<void>;
  /** @internal */
  readonly cluster: WorkerContext["cluster"];
  /** @internal */
  readonly takesSignals: boolean;
  /** @internal */
  readonly queueName: string;
  /** @internal The worker's handler, or its tasks. */
  readonly functions: readonly unknown[];
  readonly #queue: Queue<Data, Result>;
  readonly #context: WorkerContext;
  readonly #concurrency: number;
  #leases = new Map<string, Lease>();
  /** The number of leases and other pending operations. The worker ends only when this is 0. */
  #busy = 0;
  #idle: Latch | undefined;
  readonly #introduction: string;
  readonly #schedules = new Map<string, ScheduleOptions<unknown>>();
  readonly #graceMs: number | undefined;
  /** The largest `maxRunMs` of the worker and its tasks. */
  readonly #holdMs: number;
  #isGraceOver = false;
  readonly #done = new Latch();
  #member: Connection | undefined;
  #hasJoined = false;
  #mustRejoin = false;
  /** For each stuck handler, a function that stops waiting for that handler. */
  readonly #stuck = new Set<() => void>();
  /** The cluster's id when the worker last set its schedules. If it changes, the worker sets them again. */
  #scheduledIn = "";
  #watch: NodeJS.Timeout | undefined;

  constructor(
    queue: Queue<Data, Result> | string,
    handler: Handler<Data, Result> | readonly AnyTask[],
    options: WorkerOptions<Data> = {},
  ) {
    const { concurrency = 1, maxRunMs = 3_600_000, graceMs, onDead, ...rest } = options;
    const { cron, zone, name, version, signals = true, ...others } = rest;
    refuseOthers(others, "a worker");
    this.queueName = typeof queue === "string" ? queue : queue.name;
    const [named, other] = routesOf(this.queueName, handler);
    const tasks = typeof handler === "function" ? undefined : handler;
    this.functions = tasks ? [...new Set(tasks)] : [handler];
    if (cron && tasks) throw new TypeError("the jobs of a worker's cron would name no task; give the cron to a task");
    if (zone && !cron) log.warn(`the zone of the worker of ${this.queueName} has no effect without a cron`);
    if (cron && typeof queue !== "string" && String(queue.schedule) !== String(Queue.prototype.schedule))
      log.warn(`the cron of the worker of ${this.queueName} skips your schedule method; call that method yourself`);
    if (cron) this.#schedules.set(this.queueName, { cron, zone });
    for (const [task, { schedule }] of named) if (schedule) this.#schedules.set(task, schedule);
    if (!(Number.isInteger(concurrency) && concurrency >= 1 && concurrency <= 1_024)) {
      throw new RangeError(`the concurrency is a number from 1 to 1024, not ${JSON.stringify(concurrency)}`);
    }
    this.#queue = typeof queue === "string" ? ((tasks?.[0]?.queue ?? new Queue(queue)) as Queue<Data, Result>) : queue;
    [this.cluster, this.takesSignals, this.#concurrency] = [this.#queue.client.cluster, signals, concurrency];
    const workerName = label(name, "the name of a worker") ?? `${os.hostname().slice(0, 64)}:${process.pid}`;
    const declared = [...this.#schedules.keys()].map((schedule) => option("schedule", required(schedule, "a name")));
    this.#introduction = line(["WORKER", required(workerName, "a name") + declared.join("")], {
      version: escaped(label(version, "a version"), "a version"),
      host: escaped(os.hostname().slice(0, 64) || undefined, "a host"),
      steps: true,
    });
    this.#graceMs = milliseconds(graceMs);
    this.#holdMs = Math.max(milliseconds(maxRunMs), ...[...named.values()].map((route) => route.maxRunMs ?? 0));
    this.#context = {
      cluster: this.cluster,
      routeOf: (job) => (job && named.get(job)) || other,
      onDead: checkHook(onDead),
      maxRunMs: milliseconds(maxRunMs),
      maxMessageBytes: LARGEST_MESSAGE_BYTES,
      // Limit the concurrency in the worker too, and not only in the cluster. After a reconnect, the node does not
      // count the jobs that are still running from before.
      permits: new Semaphore(concurrency),
      replace: (ended, giveUp) => this.#replace(ended, giveUp),
      stopping: new Latch(),
      abandoning: new Latch(),
      givingUp: new Latch(),
    };
    this.#warnOfConflictingWorkers();
    register(this);
    this.ended = this.#run();
  }

  /**
   * True until the worker has ended. It remains true during an outage, and while a stopping worker finishes its
   * last jobs.
   */
  get alive(): boolean {
    return !this.#done.isSet;
  }

  /** Whether the worker accepts jobs: it has joined its queue, its node is responding, and it is not stopping. */
  get joined(): boolean {
    return this.#member?.closed.isSet === false && !this.#context.stopping.isSet;
  }

  /** Stops accepting jobs, and waits up to the worker's `graceMs` for the running jobs to end. */
  stop(): Promise<void>;
  /**
   * Like `stop()`, but overrides the worker's `graceMs`. If it is called several times, the earliest deadline
   * applies.
   */
  stop(options: Pick<WorkerOptions, "graceMs">): Promise<void>;
  stop(options?: Pick<WorkerOptions, "graceMs">): Promise<void> {
    // Warn of a wrong argument instead of throwing. Programs also use `stop` as an event listener, and then it receives
    // the event's arguments.
    if (typeof options === "number" || Object.hasOwn(options ?? {}, "grace"))
      log.warn("worker.stop ignores this argument; give a grace time as { graceMs: 5000 }");
    const graceMs = milliseconds(options?.graceMs) ?? this.#graceMs;
    this.#context.stopping.set();
    if (graceMs !== undefined) this.#done.listen(after(graceMs, () => this.#endGrace()));
    return this.ended;
  }

  #endGrace(): void {
    if (this.#isGraceOver) return;
    this.#isGraceOver = true;
    for (const lease of this.#leases.values()) lease.interrupt();
    this.#done.listen(after(AFTER_GRACE_MS, () => this.#context.abandoning.set()));
    this.#done.listen(after(AFTER_GRACE_MS + ANSWER_MS, () => this.#context.givingUp.set()));
  }

  #replace(ended: Latch, giveUp: () => void): void {
    this.#stuck.add(giveUp);
    ended.listen(() => this.#stuck.delete(giveUp));
    this.#context.permits.leave();
    // Rejoin the queue, because the cluster still counts the stuck job against this worker's concurrency. After
    // rejoining, the worker can receive another job in its place.
    this.#mustRejoin = true;
    if (this.#stuck.size > MAX_STUCK) void this.stop();
  }

  #warnOfConflictingWorkers(): void {
    for (const { queueName, cluster, functions } of running) {
      if (queueName !== this.queueName || cluster !== this.cluster) continue;
      if (functions.length === this.functions.length && functions.every((one) => this.functions.includes(one)))
        continue;
      log.warnOnce(
        `two workers of ${queueName} have different functions, and each gets any job of the queue. ` +
          "Give all tasks to one worker; if a module was loaded again, stop its old worker",
      );
    }
  }

  async #run(): Promise<void> {
    try {
      await this.#stayJoined();
      if (this.#stuck.size > MAX_STUCK)
        throw new WiberError(`the worker of ${this.queueName} stops: over ${MAX_STUCK} handlers ignore job.signal`);
    } finally {
      this.#idle = new Latch();
      while (this.#busy > 0 && !(await this.#idle.wait(PING_MS)))
        if (this.#leases.size <= this.#stuck.size) for (const giveUp of this.#stuck) giveUp();
      clearTimeout(this.#watch);
      this.#done.set();
      unregister(this);
    }
  }

  #trackPending(work: Promise<void>): void {
    this.#busy++;
    void work.then(() => this.#release());
  }

  #release(): void {
    if (--this.#busy === 0) this.#idle?.set();
  }

  async #stayJoined(): Promise<void> {
    const [{ cluster, stopping }, queue] = [this.#context, this.#queue];
    const attempt = async () => {
      await cluster.declarations.ensure(queue.declaration, stopping);
      if (this.#schedules.size > 0) await this.#schedule();
      await cluster.retry(this.#beMember.bind(this, cluster.id), stopping);
    };
    let deniedSinceMs: number | undefined;
    for (let problem = ""; !stopping.isSet;) {
      try {
        await stopping.race(attempt());
        [problem, deniedSinceMs] = ["", undefined];
      } catch (error) {
        const nowMs = performance.now();
        deniedSinceMs = error instanceof Denied ? (deniedSinceMs ?? nowMs) : undefined;
        if (cluster.isStranded || nowMs - (deniedSinceMs ?? nowMs) >= DENIED_MS) {
          log.error(`the worker of ${queue.name} ends, because it cannot get back into its cluster: ${error}`);
          void this.stop();
          throw error;
        }
        if (codeOf(error) === "no_group") cluster.declarations.forgetQueue(queue.declaration);
        else if (error instanceof Refused && !this.#hasJoined) throw error;
        if (problem !== String(error)) log.warn(`the worker of ${queue.name} waits: ${error}`);
        problem = String(error);
        await stopping.wait(PING_MS);
      }
    }
  }

  /**
   * Stores the worker's schedules in the cluster.
   *
   * Sets all of them at the worker's start, and again if the cluster's id changes. At other times sets only the
   * missing ones, so that a newer worker's changes are not overwritten.
   */
  async #schedule(): Promise<void> {
    const { name, declaration } = this.#queue;
    const cluster = this.cluster.until(this.#context.stopping);
    const schedules = new Schedules(cluster, name, declaration);
    try {
      const existing = this.#hasJoined ? (await schedules.list()).map((schedule) => schedule.name) : [];
      const current = this.cluster.id;
      for (const [schedule, options] of this.#schedules)
        if (!existing.includes(schedule) || this.#scheduledIn !== current) await schedules.set(schedule, options, true);
      this.#scheduledIn = current;
    } catch (error) {
      if (!(error instanceof Refused && this.#hasJoined)) throw error;
      log.warn(`the worker of ${name} cannot set its schedule again: ${error.message}`);
    }
  }

  /**
   * Connects to a node and joins the queue. Returns when the connection is lost or the worker stops.
   *
   * `prepared` is the id of the cluster in which the queue was declared. If the node belongs to another cluster,
   * returns at once, so that the caller can declare the queue there first.
   */
  async #beMember(prepared: string): Promise<void> {
    const [{ cluster, stopping }, { name }] = [this.#context, this.#queue];
    if (stopping.isSet) return;
    const [connection, left] = [await cluster.open(), new Latch()];
    if (connection.cluster !== prepared) return connection.close();
    let lastReceipt: string | undefined;
    const contact = new DeliveryConfirmer(connection, name);
    const take = (text: string) => {
      if (left.isSet) return;
      const fields: Fields = JSON.parse(text.slice(7));
      lastReceipt = fields.receipt;
      this.#acceptDelivery(fields, connection, contact.hasStalled());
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
    left.listen(() => this.#trackPending(this.#leave(connection, lastReceipt)));
    left.listen(stopping.listen(() => left.set()));
    let isMember = false;
    this.#mustRejoin = false;
    try {
      await cluster.revokeLost(connection);
      await this.#introduce(connection);
      // Keep this connection open until `#leave`, even if the node is silent. The cluster would treat a closed
      // connection as a crash of the worker.
      connection.closesWhenSilent = false;
      const work = line(["WORK", name, GROUP], { maxInFlight: this.#concurrency });
      if (!stopping.isSet) await unlessSilent(connection, work + line(["HOLD", name, GROUP], { for: this.#holdMs }), 2);
      void contact.confirm();
      if (!this.#hasJoined) this.#trackPending(reportCrashes(this.#context, name));
      isMember = this.#hasJoined = true;
      this.#member = connection;
      log.info(`the worker of ${name} has joined at ${connection.address}`);
      for (let pings = 1; !(stopping.isSet || this.#mustRejoin); pings++) {
        await connection.closed.wait(PING_MS);
        contact.hasStalled();
        if (pings % PINGS_PER_LIMIT_REFRESH === 0)
          this.#introduce(connection).catch((error) => log.info(`cannot ask for the limit of a message: ${error}`));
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
      this.#member = undefined;
      left.set();
    }
  }

  /** Tells the node about this worker, and learns the maximum message size. */
  async #introduce(connection: Connection): Promise<void> {
    const limits = (await connection.ask(this.#introduction)).document<{ max_message_bytes: number }>();
    this.#context.maxMessageBytes = limits.max_message_bytes;
  }

  /**
   * Leaves the queue. Jobs that the node has sent but the worker has not accepted return to the queue. Closes the
   * connection when the running jobs have ended.
   */
  async #leave(connection: Connection, lastReceipt: string | undefined): Promise<void> {
    const { name } = this.#queue;
    await unlessSilent(connection, line(["STOP", name, GROUP], { after: lastReceipt })).catch((error) => {
      log.info(`the worker of ${name} could not leave in order: ${error}`);
    });
    await Promise.all([...this.#leases.values()].map((lease) => lease.via === connection && lease.ended.wait()));
    connection.close();
  }

  #acceptDelivery(fields: Fields, connection: Connection, mayBeStale: boolean): void {
    const name = `${fields.offset} ${fields.id}`;
    const known = this.#leases.get(name);
    if (known?.acceptsRedelivery) {
      // The job was redelivered while it still runs here, so update its lease instead of running it again.
      [known.delivery, known.via] = [fields, connection];
      return;
    }
    const lease: Lease = new Lease(this.#context, fields, connection, () => {
      if (this.#leases.get(name) === lease) this.#leases.delete(name);
      this.#release();
    });
    this.#leases.set(name, lease);
    this.#busy++;
    lease.start(mayBeStale);
    this.#watch ??= setTimeout(
      () => this.#watchLeases(),
      Math.min(WATCH_MS, fields.ack_timeout_ms / 3, this.#context.maxRunMs),
    );
  }

  #watchLeases(): void {
    this.#watch = undefined;
    // Copy the map to avoid a memory leak. When a `Map` outgrows its hash table, V8 links the old table to the new one.
    // If one old table has reached the garbage collector's old generation, that chain keeps all later tables and their
    // jobs alive.
    this.#leases = new Map(this.#leases);
    for (const lease of this.#leases.values()) lease.watch();
  }
}
