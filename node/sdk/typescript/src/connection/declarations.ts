/** Declares each queue once in each cluster, and again after its deletion. */

import { performance } from "../forms/builtins.js";
import { Denied } from "../forms/errors.js";
import { line } from "../forms/line.js";
import { log } from "../forms/log.js";
import type { Latch } from "../forms/time.js";
import type { Asker } from "./asker.js";
import { NodeFailed } from "./connection.js";

/** The cluster that receives the declarations. */
interface Target extends Asker {
  until(until: Latch | undefined): Asker;
}

interface Declared {
  /** The declaration or the check that is under way. All requests that need the queue share it. */
  pending: Promise<void> | undefined;
  checkedMs: number;
}

interface Answered {
  notice?: string;
  differs?: { setting: string; code: string; now: string }[];
}

const READER = " --by reader\n";

function queueOf(declaration: string): string | undefined {
  return declaration.trimEnd().split(" ")[1];
}

export class Declarations {
  readonly #cluster: Target;
  readonly #known = new Map<string, Declared>();

  constructor(cluster: Target) {
    this.#cluster = cluster;
  }

  has(declaration: string): boolean {
    return this.#known.has(declaration);
  }

  /**
   * Declares a queue. Returns `undefined` if it is already declared and there is nothing to wait for.
   *
   * With `trustMs`, also checks that the queue still exists, unless it was checked within that time. Otherwise
   * `PUBLISH` could recreate a deleted queue as a plain topic, which never deletes done jobs.
   */
  ensure(declaration: string, trustMs?: number, until?: Latch): Promise<void> | undefined {
    const known = this.#known.get(declaration);
    if (known && (known.pending || trustMs === undefined || performance.now() - known.checkedMs < trustMs))
      return known.pending;
    const declared = known ?? { pending: undefined, checkedMs: Number.NEGATIVE_INFINITY };
    const cluster = this.#cluster.until(until);
    const work = async () => {
      try {
        await (known ? this.#check(cluster, declaration, known) : this.#send(cluster, declaration));
      } catch (error) {
        if (!known) this.#known.delete(declaration);
        // Other requests can be waiting for this same declaration. If it failed because this worker has stopped, throw
        // `NodeFailed`, so that those requests retry.
        throw until?.isSet ? new NodeFailed(`a stopped worker has not declared its queue: ${error}`) : error;
      } finally {
        declared.pending = undefined;
      }
    };
    this.#known.set(declaration, declared);
    declared.pending = work();
    return declared.pending;
  }

  /**
   * Returns the declaration for a read-only request: a variant of `declaration` that creates a missing queue but
   * changes no settings. If `declaration` was already sent, returns it unchanged, so that nothing more is sent.
   */
  forReader(declaration: string): string {
    return this.has(declaration) ? declaration : declaration.trimEnd() + READER;
  }

  /** Applies all settings, also those that an operator has changed. */
  async apply(declaration: string): Promise<void> {
    await this.#send(this.#cluster, declaration, "declare");
    this.#known.set(declaration, { pending: undefined, checkedMs: Number.NEGATIVE_INFINITY });
  }

  /** Forgets all finished declarations of the same queue, because it was deleted. */
  forgetQueue(declaration: string): void {
    for (const [other, { pending }] of this.#known)
      if (!pending && queueOf(other) === queueOf(declaration)) this.#known.delete(other);
  }

  clear(): void {
    this.#known.clear();
  }

  async #send(cluster: Asker, declaration: string, by = "use"): Promise<void> {
    const [name, isReader] = [queueOf(declaration), declaration.endsWith(READER)];
    // A caller that only reads must not overwrite the queue's settings. Before log format 5, every declaration would do
    // that, so declare the queue only if it is missing.
    if (isReader && !(await cluster.hasRecords())) {
      if ((await cluster.ask(line(["QUEUES"], { name }))).document<unknown[]>().length > 0) return;
    }
    const answer = await cluster.ask(isReader ? declaration : line([declaration.trimEnd()], { by }), {
      changes: true,
      older: () => [declaration.replace(READER, "\n"), 1],
    });
    const { notice, differs = [] } = answer.document<Answered>();
    if (notice) log.warn(notice);
    for (const { setting, code, now } of isReader ? [] : differs)
      log.info(`an operator has changed ${setting} of the queue ${name} from ${code} to ${now}; declare() undoes that`);
  }

  async #check(cluster: Asker, declaration: string, declared: Declared): Promise<void> {
    const listed = await cluster.ask(line(["QUEUES"], { name: queueOf(declaration) }));
    try {
      if (listed.document<unknown[]>().length === 0) await this.#send(cluster, declaration);
      declared.checkedMs = performance.now();
    } catch (error) {
      if (!(error instanceof Denied)) throw error;
      // Log a warning instead of throwing, because the queue could still exist. `QUEUES` omits a queue if the user has
      // only the permission to publish to it.
      log.warn(`the queue ${queueOf(declaration)} was deleted or changed, and cannot be declared: ${error.message}`);
      declared.checkedMs = Number.POSITIVE_INFINITY;
    }
  }
}
