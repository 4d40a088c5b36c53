/**
 * A worker's lease on one job. Extends the job's deadline while the handler runs, then reports the handler's
 * outcome to the cluster.
 */

import type { Connection } from "../connection/connection.js";
import { performance } from "../forms/builtins.js";
import { inFreshContext } from "../forms/context.js";
import { described } from "../forms/describe.js";
import {
  codeOf,
  Defer,
  JobCancelled,
  JobLost,
  Reject,
  Retry,
  Sleeping,
  TimedOut,
  Unavailable,
  WiberError,
  WorkerStopped,
} from "../forms/errors.js";
import { finalityOf } from "../forms/finality.js";
import { escaped, GROUP, line } from "../forms/line.js";
import { log } from "../forms/log.js";
import { allReady, type Fields, JOB_NAME, joined, type Message } from "../forms/message.js";
import { after, Latch, sleep } from "../forms/time.js";
import { inConsumerSpan } from "../forms/tracing.js";
import { Batch } from "../jobs/batch.js";
import { Job, type Run, titleOf } from "../jobs/job.js";
import { aroundAttempt } from "../jobs/middleware.js";
import { Steps } from "../jobs/steps.js";
import type { Route } from "../jobs/task.js";
import { ageMs, type Moment, moment, STALL_MS } from "./contact.js";
import { reportDeath } from "./deaths.js";
import { finishCommand, resultOf } from "./ending.js";
import { excludesOthers } from "./exclusion.js";
import { affectsAllJobs, endsDelivery, isPermanentFailure, leaveOut } from "./refusals.js";
import { ClusterStepStore } from "./stepping.js";
import type { WorkerContext } from "./worker-context.js";

/**
 * The normal and the urgent interval between deadline extensions. The normal interval is short because a worker
 * learns of a cancellation only from the reply to an extension. The urgent interval applies after a node is lost,
 * because the cluster then waits only 6 s for an extension.
 */
const [EXTEND_MS, URGENT_EXTEND_MS] = [3_000, 500];
/** How long a handler has to stop after it exceeds `maxRunMs`, or after its job goes to sleep. */
const STOP_MS = 5_000;
const BLOCKED_FINISH_DELAY_MS = 60_000;
const MAX_DELAY_MS = 30 * 86_400_000;

type Failure = { error: unknown };
type Ended = { value: unknown } | Failure;

export class Lease implements Run {
  /**
   * Whether a redelivery of the job renews this lease instead of starting a new run.
   *
   * Becomes false just before the worker hands the job back unfinished, for example after a failure. The cluster
   * can then redeliver the job at once, and that must start a new run.
   */
  acceptsRedelivery = true;
  readonly ended = new Latch();
  readonly #taken = moment();
  #isWatched = false;
  /**
   * Whether the handler has kept running past `maxRunMs`. A stuck handler keeps its job, but no longer counts
   * towards the worker's concurrency.
   */
  #isStuck = false;
  /** Set only while the handler runs. */
  #running: { startedMs: number; end(ended: Ended): void } | undefined;
  #cancelDeadline: (() => void) | undefined;
  /** Created lazily, because creating an `AbortController` takes longer than all the other work for a short job. */
  #stop: AbortController | undefined;
  stopReason: Error | undefined;
  readonly #route: Route;
  /** The messages to store in the same commit that finishes the job. Created lazily, like `#steps`. */
  #batch: Batch | undefined;
  #steps: Steps<ClusterStepStore> | undefined;
  readonly #job: Job;

  /** When the job is delivered again, `delivery` and its connection `via` are replaced. */
  constructor(
    private readonly context: WorkerContext,
    public delivery: Fields,
    public via: Connection,
    private readonly onEnd: () => void,
  ) {
    this.#job = new Job(delivery, this);
    this.#route = context.routeOf(delivery.headers?.[JOB_NAME]);
  }

  get signal(): AbortSignal {
    this.#stop ??= new AbortController();
    if (this.stopReason) this.#stop.abort(this.stopReason);
    return this.#stop.signal;
  }

  get stopping(): boolean {
    return this.context.stopping.isSet;
  }

  get isLastAttempt(): boolean {
    const { last, delivery, headers } = this.delivery;
    if (last || headers?.["job-max-deliveries"]) return last === true;
    // The job has no attempt limit of its own, for example because a schedule or another program enqueued it. Use the
    // task's limit.
    const { maxDeliveries } = this.#route;
    return Boolean(maxDeliveries && delivery >= maxDeliveries);
  }

  get isRunning(): boolean {
    return this.#running !== undefined;
  }

  steps(): Steps {
    this.#steps ??= new Steps(new ClusterStepStore(this.context, this));
    return this.#steps;
  }

  add(message: Message): void {
    this.#batch ??= new Batch("the end of a job", this.context.maxMessageBytes);
    if (this.#running) {
      const batch = this.#steps?.batch ?? this.#batch;
      const part = { message, id: message.id };
      batch.add([part]);
      if (batch === this.#batch) this.#steps?.noteStray(part, batch);
      return;
    }
    const text = `${this.title} has ended, so its message to ${message.topic} is not stored; add it before the handler returns, or use the enqueue of a queue or a task`;
    if (this.#route.isTask) throw new WiberError(text);
    log.warn(text);
  }

  get title(): string {
    return titleOf(this.#job);
  }

  abort(reason: Error): void {
    this.stopReason ??= reason;
    this.#stop?.abort(reason);
  }

  /**
   * Called when the run has ended because the job must wait, for example for its child jobs. If the handler is
   * still running after `STOP_MS`, the worker abandons it to make room for another job.
   *
   * Exception: the handler keeps running if the job's sleep was postponed so that the handler can clean up.
   */
  leave(reason: Error): void {
    this.acceptsRedelivery = false;
    const abandon = () => {
      const cleansUp = this.#steps?.store.postponed && this.#steps.lateCalls === 0;
      if (!this.#running || cleansUp) return;
      this.abort(new JobLost(`the run is over: ${reason.message}`));
      this.#running.end({ error: this.stopReason });
    };
    this.ended.listen(after(STOP_MS, abandon));
  }

  /** Signals the handler at the end of the grace time. */
  interrupt(): void {
    if (!this.#running) return;
    log.warn(`${this.title} still runs at the end of the grace time, and is told to stop`);
    this.abort(new WorkerStopped("the worker shuts down, and its grace time is over"));
    this.context.abandoning.listen(() => this.#running?.end({ error: this.stopReason }));
  }

  start(mayBeStale: boolean): void {
    const begin = () => void this.#begin(mayBeStale ? [Number.NEGATIVE_INFINITY, 0] : this.#taken);
    const turn = this.context.permits.take();
    if (turn) void turn.then(begin);
    else begin();
  }

  /**
   * Starts the handler. If the job was delivered a while ago, first extends its deadline, to confirm that the
   * cluster has not given it to another worker.
   */
  async #begin(known: Moment): Promise<void> {
    let [confirmed, patienceMs] = [known, STALL_MS];
    while (ageMs(confirmed) > patienceMs && !(this.stopping || this.stopReason)) {
      const [{ receipt, topic }, asked] = [this.delivery, moment()];
      try {
        await this.context.cluster.ask(line(["EXTEND", topic, GROUP], { receipt }), { until: this.context.stopping });
        // The process could have frozen while it waited for this reply, so the loop checks the reply's age too. Double
        // the allowed age each time, so that a slow cluster cannot delay the start forever.
        [confirmed, patienceMs] = [asked, 2 * patienceMs];
      } catch (error) {
        log.info(`cannot extend ${this.title} before its start: ${error}`);
        if (!endsDelivery(error, topic)) await sleep(URGENT_EXTEND_MS);
        else if (receipt === this.delivery.receipt) this.abort(new JobLost("the job is no longer this worker's"));
      }
    }
    void inFreshContext(() => inConsumerSpan(this.#job, () => this.#attempt()));
  }

  #end(): void {
    this.acceptsRedelivery = false;
    this.ended.set();
    this.onEnd();
  }

  async #attempt(): Promise<Failure | undefined> {
    let failure: Failure | undefined;
    try {
      const ended = await this.#call();
      this.#running = undefined;
      this.#cancelDeadline?.();
      if (!this.#isStuck) this.context.permits.leave();
      const store = this.#steps?.store;
      store?.reporter.ended.set();
      if (store?.postponed) {
        this.acceptsRedelivery = false;
        // Put the job to sleep. If the signal has arrived or the child jobs have ended in the meantime, return the job
        // to the queue instead, so that it runs again.
        if (!(await store.fallAsleep())) await this.#giveBack(new Defer(0));
      }
      if (store?.isAnswered) return await this.#reportLeaving(store.over, ended);
      if (store?.over || this.#isStuck) failure = { error: store?.over ?? this.stopReason };
      else failure = "value" in ended ? await this.#finish(ended.value) : ended;
      if (failure?.error instanceof Defer) this.#steps?.warnOfCaught("the deferral");
      if (failure && this.stopReason) {
        log.info(`${this.title} was stopped: ${this.stopReason}`);
        // Append the handler's own error to the timeout's stack, to show where the handler was when it timed out. A
        // pending promise has no stack, but the error from the aborted call does.
        if (this.stopReason instanceof TimedOut && failure.error !== this.stopReason)
          this.stopReason.stack += `\nthe handler has ended with ${described(failure.error)[0]}`;
        failure = { error: this.#errorToReport(this.stopReason) };
      }
      if (failure) await this.#giveBack(failure.error);
    } catch (error) {
      if (!endsDelivery(error, this.delivery.topic))
        log.warn(`${this.title} may run again, because its answer may not be stored: ${error}`);
    } finally {
      if (failure || this.#steps?.store.isAnswered) this.#steps?.warnOfStrays();
      this.#end();
    }
    return failure;
  }

  /**
   * Returns the error to report for an attempt that was stopped for `reason`.
   *
   * After a timeout (`maxRunMs`) or a shutdown, that is the error of any step that could not be stored. Otherwise,
   * a timeout fails the attempt, and the other reasons just return the job to the queue.
   */
  #errorToReport(reason: Error): Error {
    const [unstored] = this.#steps?.store.unstored.values() ?? [];
    if (reason instanceof TimedOut) return unstored ?? reason;
    return (reason instanceof WorkerStopped && unstored) || new Defer(0);
  }

  async #reportLeaving(reason: unknown, ended: Ended): Promise<Failure | undefined> {
    if (!(reason instanceof Sleeping))
      return reportDeath(this.context, this.#job, reason).then(() => ({ error: reason }));
    let dropped = "value" in ended ? "Its result is ignored" : this.#steps?.lateCalls && "A further step has not run";
    if ("error" in ended && ended.error !== reason) dropped = `This error is ignored: ${described(ended.error)[0]}`;
    if (dropped)
      log.error(
        `${this.title} sleeps in ${reason.step}, but its handler or a middleware has gone on. Await the call, and ` +
          `begin each catch around it with \`if (error instanceof Sleeping) throw error\`. ${dropped}`,
      );
    return undefined;
  }

  /**
   * Starts the timers for deadline extensions and for `maxRunMs`. The worker delays this call, so that a short job
   * ends without ever creating a timer.
   */
  watch(): void {
    if (this.#isWatched) return;
    this.#isWatched = true;
    const pauseMs = Math.min(URGENT_EXTEND_MS, this.delivery.ack_timeout_ms / 3);
    const leftMs = Math.max(Math.ceil(this.#taken[0] + pauseMs - performance.now()), 0);
    this.ended.listen(after(leftMs, () => void this.#extend(pauseMs)));
    this.#setDeadline();
  }

  #setDeadline(): void {
    const [running, maxRunMs] = [this.#running, this.#route.maxRunMs ?? this.context.maxRunMs];
    if (!running) return;
    this.#cancelDeadline = after(Math.max(Math.ceil(running.startedMs + maxRunMs - performance.now()), 0), () => {
      this.abort(new TimedOut(`the job has run for more than ${maxRunMs} ms`));
      this.#cancelDeadline = after(STOP_MS, () => void this.#abandon());
    });
  }

  /**
   * Abandons a handler that ignores `job.signal`, and gives up its job.
   *
   * Exception: the worker keeps the job if that stops another job with the same key or unique name from running at
   * the same time. The handler then merely stops counting towards the worker's concurrency.
   */
  async #abandon(): Promise<void> {
    const { cluster, stopping } = this.context;
    const end = () => this.#running?.end({ error: this.stopReason });
    if (!((await excludesOthers(cluster.until(stopping), this.delivery)) && this.#running)) return end();
    log.error(`${this.title} ignores job.signal, and keeps its key or unique name until it or its worker ends`);
    this.#isStuck = true;
    this.context.replace(this.ended, end);
  }

  #call(): Promise<Ended> {
    return new Promise((end) => {
      if (this.stopping || this.stopReason) return end({ error: new Defer(0) });
      this.#running = { startedMs: performance.now(), end };
      if (this.#isWatched) this.#setDeadline();
      const settle = (ended: Ended) => (this.#steps ? void this.#settle(this.#steps, ended).then(end) : end(ended));
      try {
        Promise.resolve(aroundAttempt(this.#job, this.#route.handler)).then(
          (value) => settle({ value }),
          (error: unknown) => settle({ error }),
        );
      } catch (error) {
        settle({ error });
      }
    });
  }

  /** Stores the steps and the progress report that are still pending when the handler ends. */
  async #settle(steps: Steps<ClusterStepStore>, ended: Ended): Promise<Ended> {
    const unseen = await steps.settle(this.title, "error" in ended);
    if (steps.store.isAnswered) return ended;
    if (this.#running) await steps.store.reporter.flush();
    return ("value" in ended && unseen) || ended;
  }

  /**
   * Keeps extending the job's deadline at regular intervals. Most jobs end before this is called, which happens
   * after `pauseMs`.
   */
  async #extend(pauseMs: number): Promise<void> {
    let [waitedMs, timeoutMs, expired] = [0, this.delivery.ack_timeout_ms, ""];
    do {
      const { receipt, topic } = this.delivery;
      waitedMs += pauseMs;
      if (expired === receipt) {
        if (this.acceptsRedelivery)
          this.abort(new JobLost("the job is no longer this worker's, and may run elsewhere"));
      } else if (waitedMs >= Math.min(EXTEND_MS, timeoutMs / 3) || this.via.closed.isSet || this.via.silentTicks > 0) {
        waitedMs = 0;
        try {
          timeoutMs = (
            await this.context.cluster.ask(line(["EXTEND", topic, GROUP], { receipt }), { until: this.ended })
          ).document();
          pauseMs = Math.min(URGENT_EXTEND_MS, timeoutMs / 3);
        } catch (error) {
          // Stop the handler, but keep extending the job, so that it keeps its key and its unique name until the
          // handler has ended.
          if (codeOf(error) === "cancelled") this.abort(new JobCancelled("the job was cancelled"));
          // Remember that the receipt has expired, but do not stop the handler yet. The cluster could redeliver the job
          // to this worker, with a new receipt, before the next extension.
          else if (endsDelivery(error, topic)) expired = receipt;
          else log.info(`cannot extend ${this.title}: ${error}`);
        }
      }
    } while (!(await this.ended.wait(pauseMs)));
  }

  /**
   * Finishes the job, and stores its messages in the same commit. Returns a failure if the job cannot be finished
   * and must be given back.
   */
  async #finish(value: unknown): Promise<Failure | undefined> {
    try {
      if (this.#batch) await allReady(this.#batch.messages);
    } catch (error) {
      return { error };
    }
    const result = resultOf(this.#job, this.#route.isTask, value);
    for (let waitsSince = 0; ;) {
      const [{ receipt, topic }, further] = [this.delivery, this.#batch?.messages ?? []];
      try {
        const parts = further.map((of) => of.encode(of.id));
        await this.context.cluster.ask(joined(finishCommand(this.delivery, result, further.length), parts), {
          count: further.length + 1,
          needs: further.map((of) => of.declaration),
          stores: further.length > 0,
          until: this.context.givingUp,
        });
        return undefined;
      } catch (error) {
        const [code, text] = [codeOf(error) || "outage", (error as Error).message];
        const isOver = endsDelivery(error, topic);
        if (isOver && receipt === this.delivery.receipt) {
          log.info(`${this.title} was ended before this answer, or belongs to another worker: ${text}`);
          return undefined;
        }
        if (isOver) continue;
        if (leaveOut(this.title, this.#batch?.parts ?? [], error)) continue;
        if (isPermanentFailure(error)) return { error: new Reject(`its messages were refused: ${text}`) };
        if (code !== "outage" && !affectsAllJobs(error)) return { error };
        if (this.context.stopping.isSet || (waitsSince && performance.now() - waitsSince > this.context.maxRunMs)) {
          log.warn(`${this.title} will run again, because its end cannot be stored: ${text}`);
          return code === "outage" ? undefined : { error: new Defer(BLOCKED_FINISH_DELAY_MS) };
        }
        if (!waitsSince) log.warn(`the end of ${this.title} waits: ${text}`);
        waitsSince ||= performance.now();
        await sleep(URGENT_EXTEND_MS);
      }
    }
  }

  async #giveBack(error: unknown): Promise<void> {
    const { attempt, topic } = this.#job;
    const { isFinal: isFinalError, join } = finalityOf(error);
    const refused = !(isFinalError || error instanceof Retry || error instanceof Defer) && this.#steps?.refused;
    if (refused)
      log.warn(
        `${this.title} gets no further attempt, which would repeat the step ${refused}, whose message or value was refused`,
      );
    const isFinal = isFinalError || Boolean(refused);
    const isDead = isFinal || (this.isLastAttempt && !(error instanceof Defer));
    // Run the `onDead` hooks before reporting the failure to the cluster. If the process dies in a hook, the cluster
    // then treats the job as crashed and gives it to another worker, which runs the hooks again.
    if (isDead && !this.#steps?.dueRetries.has(join)) await reportDeath(this.context, this.#job, error);
    this.acceptsRedelivery = false;
    const wishedMs = !isDead && (error instanceof Defer || error instanceof Retry) ? error.delayMs : undefined;
    const delay = wishedMs && Math.min(wishedMs, MAX_DELAY_MS);
    if (delay !== wishedMs) log.warn(`${this.title} waits for 30 days, the longest delay, and not for ${wishedMs} ms`);
    const { delivery } = this;
    const { receipt } = delivery;
    if (error instanceof Defer) {
      const scope = error.scope.replace("queue", "group");
      return this.#answer(line(["DEFER", topic, GROUP], { receipt, delay, scope }));
    }
    const [text, kind] = described(error);
    const isOverTaskLimit = isDead && !delivery.last && this.#route.maxDeliveries !== undefined;
    const reject = isFinal || isOverTaskLimit;
    if (!isDead) log.warn(`${this.title} has failed in attempt ${attempt}: ${text}`);
    const options = { receipt, error: escaped(text, "an error"), kind: escaped(kind, "a kind"), delay, reject };
    await this.#answer(line(["FAIL", topic], { ...options, join: escaped(join, "a name") }));
  }

  /**
   * Sends an answer, and keeps retrying during an outage. If the answer were dropped, the node would keep the job
   * assigned to this worker for `maxRunMs`.
   */
  async #answer(command: string): Promise<void> {
    for (;;) {
      try {
        return void (await this.context.cluster.ask(command, { until: this.context.givingUp }));
      } catch (failure) {
        if (!(failure instanceof Unavailable) || this.via.closed.isSet || this.context.stopping.isSet) throw failure;
      }
    }
  }
}
