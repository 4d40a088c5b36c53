/**
 * Coordinates a handler's calls of `step`, `wait` (for a signal) and `join` (for child jobs) during one run. It
 * skips the calls that an earlier run has stored, and decides when the job can sleep.
 *
 * Sleeping invalidates the job's receipt, so a step that was still running could not be stored. Therefore a job
 * sleeps only while no step runs, and no step begins while a request to sleep is in flight.
 */

import { performance } from "../forms/builtins.js";
import { Defer, InvalidData, milliseconds, Refused, WiberError } from "../forms/errors.js";
import { asInvalid, isRefusal } from "../forms/finality.js";
import { refuseOthers, stepName } from "../forms/line.js";
import { log } from "../forms/log.js";
import { allReady, type Encoded, encodedLossless } from "../forms/message.js";
import { after, Latch, sleep, Watched } from "../forms/time.js";
import { Batch, type Part } from "./batch.js";
import { Children, type ChildSource, piecesOf, type ReadChildren } from "./children.js";
import { fieldsOf, type JobStep, type StepFields, storedValue } from "./records.js";
import { checkSchema, type Schema, validate } from "./schema.js";
import { isCallback, runningScope, Scope, stepFor } from "./scope.js";
import { keyOf, type Piece, type StepStore } from "./step-store.js";

const BIND_ADVICE = "wrap callbacks in AsyncResource.bind";
const BLOCKED_SLEEP_WARNING_MS = 5_000;
const MAX_STEPS = 1_000;
const MAX_WAIT_MS = 3_650 * 86_400_000;

export class Steps<Store extends StepStore = StepStore> {
  readonly #names = new Set<string>();
  /**
   * `#pending` contains the calls of `step`, `wait` and `join` that have not ended. `#failures` contains the calls
   * that have failed.
   */
  readonly #pending = new Set<Promise<unknown>>();
  readonly #failures = new Map<string, { call: Watched<unknown>; error: unknown }>();
  /**
   * The running steps, and the `job.join` calls that are still listing their child jobs. The job cannot sleep until
   * this set is empty.
   */
  readonly #working = new Set<Promise<unknown>>();
  /**
   * The unanswered request, from `job.wait` or `job.join`, that can put the job to sleep. No step begins until it
   * has been answered.
   */
  #sleepRequest: Promise<unknown> | undefined;
  readonly #handlerFailed = new Latch();
  /**
   * The calls of `step`, `wait` or `join` that failed while another one was running. Their errors may be about to
   * make the handler fail.
   */
  readonly #failing = new Set<string>();
  /** The steps that have failed. They are not stored, so their functions will run again in the handler's next run. */
  readonly #failed = new Set<string>();
  /** The steps whose messages or values were refused. */
  readonly #refused = new Map<string, Scope>();
  /**
   * The steps that are running the user's code right now. A `job.join` counts too, while the user's code lists its
   * child jobs.
   */
  readonly #open = new Set<Scope>();
  /**
   * Maps a step or a `job.join` to the topic of a message that was enqueued during that call, but outside its async
   * context. Such a message is stored only when the whole job finishes.
   */
  readonly #strays = new Map<Scope, string>();
  /**
   * The names of the `job.join` calls whose failed children have not run again since this job was retried. If the
   * job fails because of one of these calls, it does not become dead. Instead, the cluster reruns those children.
   */
  readonly dueRetries = new Set<string | undefined>();
  /** The number of calls that the handler has made after the run was over. */
  lateCalls = 0;

  constructor(readonly store: Store) {}

  /**
   * The batch that collects the messages of the current step or `job.join`. `undefined` if the calling code runs
   * inside neither.
   */
  get batch(): Batch | undefined {
    return stepFor(this.store)?.batch ?? runningScope(this.store)?.listed;
  }

  /**
   * The name of a step that the cluster refused to store, unless later attempts would skip that step. The refusal
   * decides this attempt's outcome, even if the handler wraps it in another error.
   */
  get refused(): string | undefined {
    return [...this.#refused.values()].find((scope) => !scope.isSkipped)?.name;
  }

  /**
   * Handles a message that was enqueued while a step or a `job.join` was running, but outside its async context.
   * The message is already in `finish`, the batch that is stored when the job ends.
   *
   * If it comes from a callback, it probably belongs to the step, which later takes it over from `Scope.loose`.
   * Otherwise it is only remembered for `warnOfStrays`.
   */
  noteStray(part: Part, finish: Batch): void {
    for (const scope of this.#open) {
      if (isCallback()) scope.loose.set(part, finish);
      else this.#strays.set(scope, part.message.topic);
    }
  }

  /**
   * Warns of lost messages. Call it when a run ends without finishing the job.
   *
   * This run drops each message that was enqueued during a step or a `job.join`, but outside that call's async
   * context. If later runs skip that call, nothing enqueues the message again.
   */
  warnOfStrays(): void {
    const lost = [...this.#strays].filter(([scope]) => scope.isSkipped);
    if (lost.length === 0) return;
    const [topics, names] = [listed(lost.map(([, topic]) => topic)), listed(lost.map(([{ name }]) => name))];
    log.warn(
      `${this.store.title} drops a message to ${topics}, which was added during ${names}, but outside of any step's context; ` +
        `if that function or iterable has added it, it is lost, so enqueue it in a step, and ${BIND_ADVICE}`,
    );
  }

  /**
   * Warns that a failed step drops its messages. If several jobs share a callback, the callback can run in this
   * step's context, so some of the dropped messages may belong to other jobs.
   */
  #warnOfDropped(name: string, { messages }: Batch): void {
    if (messages.length === 0) return;
    log.warn(
      `${this.store.title} drops the messages to ${listed(messages.map(({ topic }) => topic))} that were added in the context of ` +
        `the step ${name}, which has failed; if they are not its own, they are lost, so ${BIND_ADVICE}`,
    );
  }

  warnOfCaught(pause: string): void {
    for (const step of this.#failed)
      log.warn(
        `${this.store.title} has caught the error of its step ${step}, which will run again after ${pause}; ` +
          "catch the error inside the step's function, and return the outcome",
      );
    this.#failed.clear();
  }

  #runIn<T>(scope: Scope, work: () => T): Promise<Awaited<T>> {
    this.#open.add(scope);
    return scope.run(work).finally(() => this.#open.delete(scope));
  }

  step(given: string, work: () => unknown, { schema, ...others }: { schema?: Schema }): Promise<unknown> {
    return this.#call("step", given, async (name, stored, all) => {
      refuseOthers(others, "a step");
      checkSchema(schema);
      if (typeof work !== "function")
        throw new TypeError("a step takes a function, so that later runs can skip it: job.step(name, () => …)");
      const read = (step: StepFields, isStored = true) =>
        checked(schema, `the step ${name}`, storedValue(step), isStored);
      if (stored) return read(stored);
      const batch = new Batch(`the step ${name}`, this.store.maxMessageBytes);
      const scope = new Scope(this.store, name, batch);
      return this.#work(async () => {
        try {
          const beganMs = performance.now();
          const value = encodedValue(name, await this.#runIn(scope, work));
          const [ranMs, own] = [Math.round(performance.now() - beganMs), fieldsOf(value)];
          scope.adopt(batch);
          batch.addValue(Buffer.byteLength(value[1]));
          const [result] = await Promise.all([read(own, false), allReady(batch.messages)]);
          const earlier = await this.store.save(name, value, batch.parts, ranMs);
          scope.state = "stored";
          all.set(keyOf("step", name), earlier ?? own);
          runningScope(this.store)?.names.push(...scope.names);
          return earlier ? read(earlier) : result;
        } catch (error) {
          for (const inner of scope.names) this.#names.delete(inner);
          all.delete(keyOf("step", name));
          if (!(scope.outer || error instanceof Defer)) this.#failed.add(name);
          if (scope.isRefused || isRefusal(error)) this.#refused.set(name, scope);
          this.#warnOfDropped(name, batch);
          throw error;
        }
      });
    });
  }

  wait(given: string, { timeoutMs, schema, ...others }: { timeoutMs?: number; schema?: Schema }): Promise<unknown> {
    const call = this.#call("wait", given, async (name, stored) => {
      refuseOthers(others, "a wait");
      checkSchema(schema);
      // Treat a negative timeout as 0. A handler may compute the timeout as `date - now`. When the job wakes at that
      // date, the handler runs again and computes a negative value.
      const leftMs = milliseconds(typeof timeoutMs === "number" ? Math.max(timeoutMs, 0) : timeoutMs);
      if ((leftMs ?? 0) > MAX_WAIT_MS)
        throw new RangeError("the timeout of a wait is at most 3650 days; leave it out to wait for ever");
      const step = stored ?? (await this.#maySleep(name, () => this.store.wait(name, leftMs)));
      return step.state === "timed_out" ? null : checked(schema, `the wait ${name}`, storedValue(step) ?? true);
    });
    return this.#outsideSteps(`the wait ${given}`, call);
  }

  join(given: string, source: ChildSource, { wait = true, ...others }: { wait?: boolean }): Promise<Children> {
    const call = this.#call("join", given, async (name, stored) => {
      refuseOthers(others, "a join");
      if (!stored) {
        const scope = new Scope(this.store, name);
        scope.listed = new Batch(`the join ${name}`, this.store.maxMessageBytes);
        const last = await this.#work(() => this.#runIn(scope, () => this.#list(scope, source, !wait))).catch(
          (error) => {
            if (scope.listed) this.#warnOfDropped(name, scope.listed);
            throw error;
          },
        );
        if (last) await this.#maySleep(name, () => this.store.list(name, last));
        scope.state = "stored";
      }
      const read: ReadChildren = async (query) => {
        const page = await this.store.children(name)(query);
        if (page?.retry_due) this.dueRetries.add(name);
        return page;
      };
      const counts = stored?.children ?? (await read({ limit: 1 }))?.counts;
      if (!counts) throw new WiberError(`the cluster no longer has the join ${name}`);
      return new Children(name, counts, read, wait);
    });
    return wait ? this.#outsideSteps(`the join ${given}`, call) : call;
  }

  /**
   * Makes `call` (a `job.wait` or `job.join`) reject if it is awaited inside a step. That would deadlock: `call`
   * needs the job to sleep, and the job sleeps only after all running steps have ended.
   */
  #outsideSteps<T>(title: string, call: Watched<T>): Promise<T> {
    // If this call was made inside a step, `#call` has already rejected it, so there is nothing to guard.
    if (runningScope(this.store)) return call;
    call.refusal = () => {
      const inside = runningScope(this.store)?.name;
      if (!inside) return undefined;
      return new TypeError(`${title} is awaited inside ${inside}, where the job cannot sleep; await it before that`);
    };
    void call.onEnd(() => {
      call.refusal = undefined;
    });
    return call;
  }

  /**
   * Sends the child jobs of a `job.join` in pieces. The last piece is normally returned unsent, because sending it
   * can put the job to sleep. Returns `undefined` if the stored list of children is already complete.
   */
  async #list(scope: Scope, source: ChildSource, isDetached: boolean): Promise<Piece | undefined> {
    let from = 0;
    for await (const [messages, hasMore] of piecesOf(source, this.store.maxMessageBytes)) {
      await allReady(messages);
      if (!hasMore) await this.#storeListed(scope);
      this.#check();
      const piece = { from, messages, hasMore, isDetached };
      // Leave the last child jobs unsent: the caller sends them with its request to sleep.
      //
      // But send them now if the handler has another `step`, `wait` or `join` pending. A `wait` or `join` could put the
      // job to sleep first, and these children must run during that sleep.
      if (!hasMore && !isDetached && (this.#pending.size === 1 || messages.length === 0)) return piece;
      if (await this.store.list(scope.name, { ...piece, hasMore: hasMore || !isDetached })) return undefined;
      from += messages.length;
    }
    return { from, messages: [], hasMore: false, isDetached };
  }

  async #storeListed(scope: Scope): Promise<void> {
    const { listed: batch, name } = scope;
    if (batch) scope.adopt(batch);
    scope.listed = undefined;
    if (batch?.parts.length) await this.step(`${name}: messages`, () => this.batch?.add(batch.parts), {});
  }

  /**
   * After the handler has ended, waits for its unfinished calls of `step`, `wait` and `join`. If a call has failed
   * and the handler never awaited it, returns that error.
   */
  async settle(job: string, hasFailed: boolean): Promise<{ error: unknown } | undefined> {
    if (hasFailed) this.#handlerFailed.set();
    else if (this.#pending.size > 0)
      log.warn(`the handler of ${job} has returned before a step, a wait or a join has ended; await each of them`);
    while (this.#pending.size > 0) {
      await Promise.all(this.#pending);
      await sleep(0);
    }
    return this.#unseenFailure();
  }

  #unseenFailure(): { error: unknown } | undefined {
    return [...this.#failures.values()].find(({ call }) => !call.isAwaited);
  }

  #check(): void {
    this.store.check();
    if (this.#handlerFailed.isSet && !runningScope(this.store)?.batch)
      throw new WiberError("the handler has failed, so no further step begins");
  }

  /**
   * Reserves the step's name, and calls `work` with the step's outcome from an earlier run, if there is one. If the
   * returned promise rejects and nobody awaits it, the process does not crash.
   */
  #call<T>(
    kind: JobStep["kind"],
    given: string,
    work: (name: string, stored: StepFields | undefined, all: Map<string, StepFields>) => Promise<T>,
  ): Watched<T> {
    // If the handler keeps calling after the run has ended, eventually return a promise that never settles. Otherwise a
    // loop that catches each error and retries would block the process for ever.
    if (this.store.over && ++this.lateCalls > MAX_STEPS) return new Watched(() => {});
    const run = async () => {
      this.#check();
      const [name, outer] = [stepName(given), runningScope(this.store)];
      if (outer && kind !== "step")
        throw new TypeError(`the ${kind} ${name} is inside ${outer.name}, where the job cannot sleep; move it out`);
      if (this.#names.has(name))
        throw new TypeError(`the name ${name} is used twice in one run; in a loop, add the item's id to it`);
      this.#names.add(name);
      this.#failures.delete(given);
      this.#failing.delete(name);
      this.#failed.delete(name);
      this.#refused.delete(name);
      try {
        const [all, key] = [await this.store.load(), keyOf(kind, name)];
        if (!all.has(key) && all.size >= MAX_STEPS)
          throw new Refused(`step_refused: a job has at most ${MAX_STEPS} steps; make them larger, or use children`);
        const step: StepFields = all.get(key) ?? { state: "open" };
        const value = await work(name, step.state === "open" ? undefined : step, all.set(key, step));
        outer?.names.push(name);
        return value;
      } catch (error) {
        this.#names.delete(name);
        if (!outer && this.#pending.size > 1) this.#failing.add(name);
        throw error;
      }
    };
    const call = new Watched<T>((resolve) => resolve(run()));
    const ended = call.onEnd((failure) => {
      if (failure) this.#failures.set(given, { call, ...failure });
      this.#pending.delete(ended);
    });
    this.#pending.add(ended);
    return call;
  }

  /** Runs `work`, and keeps the job awake meanwhile. */
  async #work<T>(work: () => Promise<T>): Promise<T> {
    while (this.#sleepRequest) await this.#sleepRequest;
    this.#check();
    const working = work();
    this.#working.add(working);
    return working.finally(() => this.#working.delete(working));
  }

  /**
   * Calls `request`, which can put the job to sleep. First waits for all running steps to end, and for every
   * `job.join` to finish listing its child jobs.
   */
  async #maySleep<T>(name: string, request: () => Promise<T>): Promise<T> {
    // Warn if the running steps are slow to end. A step that awaits this call indirectly, through another promise,
    // causes a deadlock. The library cannot distinguish that from a slow step, so it only warns.
    const advice = `if one of them awaits ${name}, the job hangs, so await it before that step`;
    const warn = () => log.warnOnce(`a job cannot sleep in ${name} until the steps beside it have ended; ${advice}`);
    do {
      await Promise.allSettled(this.#working).then(after(BLOCKED_SLEEP_WARNING_MS, warn, false));
      await this.#sleepRequest;
      // Yield once, so that another branch of a `Promise.all` can begin its next step.
      await sleep(0);
      this.#check();
      const unseen = this.#unseenFailure();
      if (unseen) throw unseen.error;
      if (this.#failing.size > 0) await this.#handlerFailed.wait(this.store.failingMs);
      this.#failing.clear();
    } while (this.#working.size > 0 || this.#sleepRequest);
    this.#check();
    this.warnOfCaught(`the sleep in ${name}`);
    const deciding = request().finally(() => {
      this.#sleepRequest = undefined;
    });
    this.#sleepRequest = Promise.allSettled([deciding]);
    return deciding;
  }
}

function listed(names: string[]): string {
  return [...new Set(names)].join(", ");
}

function checked(schema: Schema | undefined, owner: string, value: unknown, isStored = true): unknown {
  return schema ? validate(schema, owner, value, (output) => output, isStored) : value;
}

/**
 * Encodes a step's value. A value that cannot be stored makes the job dead, because each further attempt would
 * repeat the step's effects.
 */
function encodedValue(name: string, value: unknown): Encoded {
  try {
    return encodedLossless("value", value);
  } catch (cause) {
    throw asInvalid(
      new InvalidData(`the step ${name} has run, but its value cannot be stored: ${cause}; return plain data`),
    );
  }
}
