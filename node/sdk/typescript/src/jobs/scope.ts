/** Tracks which step the current code belongs to, so that the jobs it enqueues are stored with that step. */

import type { Cluster } from "../connection/cluster.js";
import { crypto, hooks, types } from "../forms/builtins.js";
import { shared } from "../forms/copies.js";
import { WiberError } from "../forms/errors.js";
import { setInvalidListener } from "../forms/finality.js";
import { log } from "../forms/log.js";
import { allReady, type Message } from "../forms/message.js";
import type { Stored } from "../messages/store.js";
import type { Batch, Part } from "./batch.js";
import type { StepStore } from "./step-store.js";

/**
 * The job's `step` or `join` call that the current code is running in. An `AsyncLocalStorage` slows down every
 * promise in the process, but only after its first `run`. So programs that make neither call pay nothing.
 */
const current = shared("scope", new hooks.AsyncLocalStorage<Scope>());

setInvalidListener(() => {
  const scope = current.getStore();
  if (scope) scope.isRefused = true;
});

/**
 * Returns whether the current code is a callback from a socket, a timer or a step, rather than the handler's own
 * code. Call it only for code outside the job's running steps.
 *
 * The handler's own code always resumes from a promise. Node reports that promise as the current async resource. If
 * Node does not track promises, it reports the async id 0 instead (1 in the main script).
 */
export function isCallback(): boolean {
  if (current.getStore()) return true;
  return hooks.executionAsyncId() > 1 && !types.isPromise(hooks.executionAsyncResource());
}

/**
 * The context in which a piece of handler code runs: either a step's function, or an iterable that yields child
 * jobs. The latter has no `batch`.
 */
export class Scope {
  state: "running" | "returned" | "stored" | "failed" = "running";
  /**
   * The names of the nested steps that have ended inside this scope. If the scope fails, these names are released,
   * so that the run can use them again.
   */
  readonly names: string[] = [];
  /**
   * Whether the library has refused one of this scope's messages. A flag is needed because the user's code can
   * catch the refusal and throw another error.
   */
  isRefused = false;
  /**
   * Messages that an iterable of child jobs enqueues as a side effect. Later runs of the handler skip the iterable
   * and would not enqueue them again, so they are stored in an extra step.
   */
  listed: Batch | undefined;
  /**
   * Messages that were enqueued while this scope ran, but from callbacks outside any step's async context. Each
   * maps to the batch that holds it for now: the one stored when the job ends. `adopt` moves them to the step's
   * batch.
   */
  readonly loose = new Map<Part, Batch>();
  readonly outer: Scope | undefined = runningScope();

  constructor(
    readonly store: StepStore,
    readonly name: string,
    readonly batch?: Batch,
  ) {}

  /**
   * Whether later runs of the handler skip this scope's code. They do once this scope's step, or an enclosing one,
   * has been stored in the cluster.
   */
  get isSkipped(): boolean {
    return this.state === "stored" || Boolean(this.outer?.isSkipped);
  }

  async run<T>(work: () => T): Promise<Awaited<T>> {
    try {
      // `work` can return a promise-like object. The async wrapper makes that object's `then` method run inside this
      // scope too.
      const value = await current.run(this, async () => work());
      this.state = "returned";
      return value;
    } catch (error) {
      this.state = "failed";
      throw error;
    }
  }

  /**
   * Moves the messages in `loose` from the job's final batch to `batch`. Skips those that another step has already
   * taken.
   */
  adopt(batch: Batch): void {
    for (const [part, finish] of this.loose) {
      if (!finish.parts.includes(part)) continue;
      batch.add([part]);
      finish.remove([part]);
    }
  }

  /**
   * Adds the jobs from `enqueue` or `enqueueMany` to this step's batch. They are added before the first `await`, so
   * they are stored even if the caller does not await the enqueue.
   */
  async hold(messages: Message[]): Promise<Stored[]> {
    // Use random ids, not the increasing ids of `newId`. These messages are stored only when the step ends. By then
    // this process may have stored higher ids, and the cluster could refuse a lower one as too old.
    const parts = messages.map((message) => ({ message, id: message.id ?? crypto.randomBytes(12).toString("hex") }));
    this.batch?.add(parts);
    try {
      await allReady(messages);
    } catch (error) {
      this.batch?.remove(parts);
      throw error;
    }
    return parts.map(({ id }) => ({ id, duplicate: false, step: this }));
  }
}

/** Returns the innermost scope that is still running. If `store` is passed, ignores the scopes of other jobs. */
export function runningScope(store?: StepStore): Scope | undefined {
  let scope = current.getStore();
  while (scope && (scope.state !== "running" || (store && scope.store !== store))) scope = scope.outer;
  return scope;
}

/**
 * Returns the running step that a new message must be stored with, if any. If `target` is a cluster, only the steps
 * of that cluster's jobs count. If it is a `StepStore`, only the steps of its job count.
 */
export function stepFor(target: Cluster | StepStore): Scope | undefined {
  for (let scope = current.getStore(); scope; scope = scope.outer) {
    const { batch, store, state, name } = scope;
    if (!batch || !("identity" in target ? store.holdsJobsOf(target) : store === target)) continue;
    if (state === "running") return scope;
    if (state === "failed") throw new WiberError(`the step ${name} has failed, so nothing that it enqueues is stored`);
    log.warnOnce(`the step ${name} enqueues after its end, and so not exactly once; await all its work`, "late step");
  }
  return undefined;
}
