/**
 * Stores the steps of a delivered job in its cluster, using the job's receipt.
 *
 * Each request is safe to repeat. During an outage, requests wait instead of throwing, because the handler would
 * mistake the error for a failure of the step's function.
 */

import type { Cluster } from "../connection/cluster.js";
import { NodeFailed } from "../connection/connection.js";
import {
  codeOf,
  JobCancelled,
  JobLost,
  Refused,
  Reject,
  Sleeping,
  Unavailable,
  WiberError,
  WorkerStopped,
} from "../forms/errors.js";
import { final } from "../forms/finality.js";
import { GROUP, line, option, required } from "../forms/line.js";
import { log } from "../forms/log.js";
import { type Encoded, type Fields, framed, joined } from "../forms/message.js";
import { sleep } from "../forms/time.js";
import type { Part } from "../jobs/batch.js";
import type { ReadChildren } from "../jobs/children.js";
import { Reporter } from "../jobs/progress.js";
import { allSteps, type JobProgress, type ListedStep, type StepFields } from "../jobs/records.js";
import { keyOf, type Piece, type StepStore } from "../jobs/step-store.js";
import { affectsAllJobs, endsDelivery, FULL_DISK, isIdTaken, leaveOut, repeatsId } from "./refusals.js";
import type { WorkerContext } from "./worker-context.js";

/**
 * The pause before a request is retried. If the receipt has expired, the pause also lets a redelivery with a new
 * receipt arrive.
 */
const PAUSE_MS = 500;
/**
 * How many times to send a step that is refused for a duplicate message id, if the refusal does not say which
 * message. A lagging node does not know which, but a later answer might. After the last try, the refusal is final.
 */
const MAX_DUPLICATE_ID_TRIES = 5;

/** The part of a job's lease that its steps use. `Lease` describes the members. */
interface StepLease {
  readonly title: string;
  readonly delivery: Fields;
  readonly isRunning: boolean;
  readonly stopReason: Error | undefined;
  acceptsRedelivery: boolean;
  watch(): void;
  abort(reason: Error): void;
  leave(reason: Error): void;
}

export class ClusterStepStore implements StepStore {
  readonly failingMs = 5_000;
  over: Error | undefined;
  /**
   * True once a waiting step (such as waiting for child jobs) has ended this run of the handler. Whatever the
   * handler then returns or throws is ignored.
   */
  isAnswered = false;
  /**
   * The options of the `STEP` request that `fallAsleep` will send. Set when the job has reached a waiting step, but
   * must not sleep until its handler has ended. The worker keeps the job meanwhile.
   */
  postponed: string | undefined;
  /**
   * The steps that have run but are still waiting to be stored, for example because the disk is full. Each name
   * maps to a `Reject` error. If the attempt is stopped during the wait, the worker rejects the job with that
   * error.
   */
  readonly unstored = new Map<string, Reject>();
  readonly reporter = new Reporter((options) => this.#send(options));
  #loaded: { receipt: string; steps: Promise<Map<string, StepFields>> } | undefined;

  constructor(
    private readonly context: WorkerContext,
    private readonly lease: StepLease,
  ) {}

  get title(): string {
    return this.lease.title;
  }

  get maxMessageBytes(): number {
    return this.context.maxMessageBytes;
  }

  check(): void {
    this.over ??= this.lease.stopReason;
    if (!this.lease.isRunning)
      this.over ??= new WiberError(`the attempt of ${this.lease.title} has ended; use its steps inside the handler`);
    if (this.over) throw this.over;
  }

  holdsJobsOf({ identity }: Cluster): boolean {
    return identity === this.context.cluster.identity;
  }

  report(progress: JobProgress): void {
    if (this.lease.isRunning) this.reporter.report(progress);
  }

  load(): Promise<Map<string, StepFields>> {
    const { receipt } = this.lease.delivery;
    // Load the steps again after a redelivery, because another worker may have stored steps in between.
    if (this.#loaded?.receipt !== receipt) this.#loaded = { receipt, steps: this.#load() };
    return this.#loaded.steps;
  }

  async #load(): Promise<Map<string, StepFields>> {
    const steps = this.lease.delivery.steps ? await this.#steps() : [];
    return new Map(steps.filter(({ state }) => state !== "early").map((step) => [keyOf(step.kind, step.name), step]));
  }

  async save(name: string, [type, body]: Encoded, parts: Part[], ranMs: number): Promise<StepFields | undefined> {
    const answer = await this.#store(
      name,
      ` --name ${required(name, "a name")} --type ${type} --ran ${ranMs}`,
      parts,
      body,
    );
    this.unstored.delete(name);
    return answer === "known" ? this.#outcome("step", name) : undefined;
  }

  /**
   * Stores a step whose function has run. If the cluster refuses the step, this method either waits and resends it,
   * or throws a final error. An ordinary error would cause another attempt, which would run the function again.
   */
  async #store(name: string, options: string, parts: Part[], body: Encoded[1]): Promise<string> {
    const { lease } = this;
    const title = `the step ${name} of ${this.title}`;
    for (let unclear = 0; ;) {
      try {
        return await this.#write(options, parts, body);
      } catch (error) {
        if (error === this.over || !(error instanceof WiberError)) throw error;
        if (leaveOut(title, parts, error)) continue;
        const message = `${error.message}; the step ${name} has run but is not stored, so a retry runs it again`;
        const waits = isIdTaken(error) ? ++unclear < MAX_DUPLICATE_ID_TRIES : affectsAllJobs(error);
        if (!(waits || lease.stopReason)) {
          this.unstored.delete(name);
          throw final(Object.assign(error, { message }));
        }
        if (!this.unstored.has(name)) log.warn(`${title} waits: ${error.message}`);
        this.unstored.set(name, new Reject(message));
      }
      this.check();
      await sleep(PAUSE_MS);
    }
  }

  async wait(name: string, timeoutMs: number | undefined): Promise<StepFields> {
    await this.#maySleep(name, ` --wait ${required(name, "a name")}${option("timeout", timeoutMs)}`, []);
    return this.#outcome("wait", name);
  }

  async list(name: string, { from, messages, hasMore, isDetached }: Piece): Promise<boolean> {
    const options = line([""], { join: required(name, "a name"), from, more: hasMore, noWait: isDetached }).trimEnd();
    const parts = messages.map((message) => ({ message, id: message.id }));
    if (hasMore || isDetached) return (await this.#write(options, parts)) === "known" || !hasMore;
    await this.#maySleep(name, options, parts, ` --join ${required(name, "a name")} --from ${from + parts.length}`);
    return true;
  }

  children(name: string): ReadChildren {
    return (query) => this.#read("CHILDREN", { join: required(name, "a name"), ...query });
  }

  #steps(name?: string): Promise<ListedStep[]> {
    return allSteps((from) => this.#read("STEPS", { name, from }));
  }

  async #outcome(kind: string, name: string): Promise<StepFields> {
    const step = (await this.#steps(required(name, "a name"))).find((of) => of.kind === kind);
    if (step && step.state !== "open") return step;
    throw this.#stop(new JobLost(`the cluster no longer has the ${kind} ${name} of this job`));
  }

  /** Sends the postponed request to put the job to sleep. Returns whether the job is now asleep. */
  async fallAsleep(): Promise<boolean> {
    try {
      return this.postponed === undefined || (await this.#send(this.postponed)) === "sleeping";
    } catch (error) {
      log.info(`${this.title} cannot go to sleep: ${error}`);
      return false;
    }
  }

  /**
   * Sends a step that can put the job to sleep, such as waiting for a signal or for child jobs.
   *
   * A job with a unique name or a key sleeps only after its handler has ended (`--stay`). Otherwise, cancelling the
   * job could release the name and the key while the handler's `finally` blocks still run.
   */
  async #maySleep(name: string, options: string, parts: Part[], again = options): Promise<void> {
    const { lease } = this;
    // From now on, treat a redelivery of this job as a new run, not as a new receipt for this one. The job can fall
    // asleep, wake and be redelivered before the answer below arrives.
    lease.acceptsRedelivery = false;
    lease.watch();
    try {
      const answer = await this.#write(`${options} --stay`, parts);
      if (answer === "leaving") this.postponed = again;
      if (answer === "leaving" || answer === "sleeping") throw this.#leave(new Sleeping(name));
    } finally {
      lease.acceptsRedelivery = lease.isRunning && (!this.over || this.postponed !== undefined);
    }
  }

  #read<T>(verb: string, options: object): Promise<T> {
    return this.#repeat(async () => {
      const { topic, receipt } = this.lease.delivery;
      return this.#ask<T>(line([verb, topic], { receipt, ...options }));
    });
  }

  async #ask<T>(command: string): Promise<T> {
    return (await this.context.cluster.ask(command, { reads: true, until: this.context.givingUp })).document();
  }

  #write(options: string, parts: Part[], body?: Encoded[1]): Promise<string> {
    return this.#repeat(async () => {
      const { topic, receipt } = this.lease.delivery;
      try {
        return await this.reporter.along((progress) => this.#send(options + progress, parts, body));
      } catch (error) {
        if (codeOf(error) === "other_children") throw this.#leave(error as Refused);
        if (body === undefined && isIdTaken(error) && repeatsId(this.lease.delivery, parts))
          throw final(error as Refused);
        if (codeOf(error) !== "receipt_expired" || body !== undefined) throw error;
        // Ask why the receipt has expired. If this request is a retry, the first try might have succeeded and put the
        // job to sleep, and only its answer was lost.
        const answer = await this.#ask(line(["RECEIPT", topic, GROUP], { receipt }));
        if (answer === "deferred" && !this.lease.acceptsRedelivery) return "sleeping";
        if (answer !== "rejected") throw error;
        throw this.#leave(new Refused("other_children: a join has listed other children than in an earlier run"));
      }
    }, body !== undefined);
  }

  async #send(options: string, parts: Part[] = [], value?: Encoded[1]): Promise<string> {
    const [body, failsAt] = value === undefined ? [""] : [value, FULL_DISK];
    const { topic, receipt } = this.lease.delivery;
    const words = `STEP ${topic} ${Buffer.byteLength(body)} --receipt ${receipt}${options}`;
    const messages = parts.map(({ message, id }) => message.encode(id));
    const commands = joined(framed(words + option("with", parts.length || undefined), body), messages);
    const needs = [...new Set(parts.map(({ message }) => message.declaration))];
    const asking = { needs, stores: parts.length > 0, until: this.context.givingUp, failsAt };
    return (await this.context.cluster.ask(commands, asking)).document();
  }

  /**
   * Calls `request`, and retries it after an outage or a redelivery. Throws if the cluster refuses the request, or
   * if the run ends in the meantime.
   */
  async #repeat<T>(request: () => Promise<T>, throwsFullDisk = false): Promise<T> {
    const { lease } = this;
    for (let hasWarned = false; ;) {
      // Skip `check` while the run lasts. It throws as soon as the handler is told to stop, but a step that has already
      // run must still be stored.
      if (this.isAnswered || !lease.isRunning) this.check();
      const { receipt } = lease.delivery;
      try {
        return await request();
      } catch (error) {
        if (codeOf(error) === "cancelled") throw this.#stop(new JobCancelled("the job was cancelled"));
        if (endsDelivery(error, lease.delivery.topic)) {
          if (lease.acceptsRedelivery && receipt === lease.delivery.receipt) await sleep(PAUSE_MS);
          if (receipt !== lease.delivery.receipt) continue;
          throw this.#stop(new JobLost("the job is no longer this worker's, and may run elsewhere"));
        }
        if (throwsFullDisk && affectsAllJobs(error)) throw error;
        if (!(error instanceof Unavailable || error instanceof NodeFailed)) throw error;
        if (!hasWarned) log.warn(`a step of ${lease.title} waits for the cluster: ${error.message}`);
        hasWarned = true;
        if (await this.context.stopping.wait(PAUSE_MS)) this.#stop(new WorkerStopped("the worker stops in an outage"));
        this.check();
      }
    }
  }

  #stop(reason: Error): Error {
    if (!this.isAnswered) this.lease.abort(reason);
    this.over ??= this.lease.stopReason ?? reason;
    return this.over;
  }

  #leave(reason: Error): Error {
    [this.over, this.isAnswered] = [reason, true];
    this.reporter.ended.set();
    this.lease.leave(reason);
    return reason;
  }
}
