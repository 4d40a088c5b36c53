/** Tracks which step the current code belongs to, so that the jobs it enqueues are stored with that step. */

import type { Batch, Part } from "./batch.js";
import { crypto } from "./builtins.js";
import type { Cluster } from "./cluster.js";
import { current } from "./current.js";
import { WiberError } from "./errors.js";
import { log } from "./log.js";
import { allReady, type Message } from "./message.js";
import type { StepStore } from "./steps.js";
import type { Stored } from "./store.js";

/** The context of a step's function, or of a join's iterable. The scope of a join has no `batch`. */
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
   * The messages that a join's iterable enqueues while it lists the children. They are stored in an extra step,
   * because later runs of the handler skip the iterable and would not enqueue them again.
   */
  listed: Batch | undefined;
  /**
   * The messages that callbacks enqueued while this scope's code ran, but outside any step's async context. Each
   * maps to its current batch, the job's finish, which is stored when the job ends. `adopt` moves the messages to
   * the step's batch.
   */
  readonly loose = new Map<Part, Batch>();
  readonly outer: Scope | undefined = runningScope();

  constructor(
    readonly store: StepStore,
    readonly name: string,
    readonly batch?: Batch,
  ) {}

  /**
   * Whether later runs of the handler skip this scope's code. That is the case once this scope or an enclosing
   * scope is stored.
   */
  get isSkipped(): boolean {
    return this.state === "stored" || Boolean(this.outer?.isSkipped);
  }

  async run<T>(work: () => T): Promise<Awaited<T>> {
    try {
      // Wrap `work` in an async function. If `work` returns a thenable, its `then` method is then called inside this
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
   * Moves the messages in `loose` from the job's finish to `batch`. Skips those that another step has already
   * moved.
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
    // Use random ids instead of the numbered ids of `newId`. These messages are stored only when the step ends, which
    // can be long after this process has stored an id with a higher number. The cluster would then refuse the lower
    // number.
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
 * Returns the running step that a new message belongs to, if any. The message must be stored together with that
 * step. If `target` is a cluster, only steps of jobs in that cluster count. If `target` is a store, only steps of
 * that store's job count.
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
