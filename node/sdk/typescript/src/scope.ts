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
   * Whether the library has refused one of this scope's messages. Recorded here, because the user's code can
   * replace that error.
   */
  isRefused = false;
  /** The messages that the iterable of a join adds. A step stores them, because later runs skip the iterable. */
  listed: Batch | undefined;
  /** The messages that callbacks have added to the job's finish while this scope's code ran. */
  readonly loose = new Map<Part, Batch>();
  readonly outer: Scope | undefined = runningScope();

  constructor(
    readonly store: StepStore,
    readonly name: string,
    readonly batch?: Batch,
  ) {}

  /** Whether later runs skip its code. */
  get isSkipped(): boolean {
    return this.state === "stored" || Boolean(this.outer?.isSkipped);
  }

  async run<T>(work: () => T): Promise<Awaited<T>> {
    try {
      // The `then` of a returned promise must run in this scope, too.
      const value = await current.run(this, async () => work());
      this.state = "returned";
      return value;
    } catch (error) {
      this.state = "failed";
      throw error;
    }
  }

  /** Moves the messages of callbacks from the finish to `batch`, unless another step has taken them. */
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
    // Use random ids. The cluster would refuse a numbered id from `newId` if the step ends long after a higher number
    // was stored.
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

/** Returns the running step that stores a message: one for this cluster, or one from the job with this store. */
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
