/** Tells in which step some code runs, so that the jobs that it enqueues are stored with that step. */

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
  /** The names of the steps that have ended inside this scope. If the scope fails, these names are free again, too. */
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
   * The messages that callbacks without a step's context have enqueued while this scope's code ran. Each maps to
   * the batch that holds it for now: the job's finish, which is stored when the job ends. `adopt` moves them to the
   * step.
   */
  readonly loose = new Map<Part, Batch>();
  readonly outer: Scope | undefined = runningScope();

  constructor(
    readonly store: StepStore,
    readonly name: string,
    readonly batch?: Batch,
  ) {}

  /** Whether later runs of the handler skip this scope's code, because this scope or an enclosing one is stored. */
  get isSkipped(): boolean {
    return this.state === "stored" || Boolean(this.outer?.isSkipped);
  }

  async run<T>(work: () => T): Promise<Awaited<T>> {
    try {
      // Wrap `work` in an async function, so that the `then` method of a promise that it returns also runs in this
      // scope.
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
   * Adds the jobs of a plain enqueue to this step. That happens before the first `await`, so the caller need not
   * await the enqueue.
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

/** Returns the innermost scope that still runs. With `store`, only those of that job count. */
export function runningScope(store?: StepStore): Scope | undefined {
  let scope = current.getStore();
  while (scope && (scope.state !== "running" || (store && scope.store !== store))) scope = scope.outer;
  return scope;
}

/**
 * Returns the running step with which a new message must be stored, if there is one. If `target` is a cluster, the
 * step's job must belong to that cluster. If `target` is a store, the step must belong to that store's job.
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
