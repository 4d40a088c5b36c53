/** Declares each queue once in each cluster, and again after its deletion. */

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
  /** The declaration that is under way. All requests that need the queue share it. */
  pending: Promise<void> | undefined;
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

  /** Declares a queue. Returns `undefined` if it is already declared and there is nothing to wait for. */
  ensure(declaration: string, until?: Latch): Promise<void> | undefined {
    const known = this.#known.get(declaration);
    if (known) return known.pending;
    const declared: Declared = { pending: undefined };
    const work = async () => {
      try {
        await this.#send(this.#cluster.until(until), declaration);
      } catch (error) {
        this.#known.delete(declaration);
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
    this.#known.set(declaration, { pending: undefined });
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
    const command = isReader ? declaration : line([declaration.trimEnd()], { by });
    const answer = await cluster.ask(command, { changes: true });
    const { notice, differs = [] } = answer.document<Answered>();
    if (notice) log.warn(notice);
    for (const { setting, code, now } of isReader ? [] : differs)
      log.info(`an operator has changed ${setting} of the queue ${name} from ${code} to ${now}; declare() undoes that`);
  }
}
