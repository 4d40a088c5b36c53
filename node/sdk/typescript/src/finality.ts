/** Marks the errors after which another attempt would be useless, or would repeat the function of a step. */

import { types } from "./builtins.js";
import { shared } from "./copies.js";
import { current } from "./current.js";
import { Defer, Reject, Retry, TooLarge } from "./errors.js";
import { log } from "./log.js";

/** The maximum number of causes of an error to inspect. */
const MAX_CAUSES = 1_000;
/** The errors that are marked as final. For the error of a child, the value is the name of its join. */
const marked = shared("final errors", new WeakMap<object, string | undefined>());
const invalid = shared("invalid messages", new WeakSet<object>());
/** The errors about data that another version of the program may understand. They are not final. */
export const ofOtherVersion = shared("errors of versions", new WeakSet<object>());

/** Marks an error from making a message, or from encoding a step's value. It keeps its class. */
export function asInvalid(error: unknown): unknown {
  if (types.isNativeError(error)) invalid.add(error);
  const scope = current.getStore();
  if (scope) scope.isRefused = true;
  return error;
}

/** Marks what `make` throws with `asInvalid`. */
export function validating<T>(make: () => T): T {
  try {
    return make();
  } catch (error) {
    throw asInvalid(error);
  }
}

/** Returns whether a step has failed because the library or the cluster refuses its value or a message. */
export function isRefusal(error: unknown): boolean {
  return [...causesOf(error)].some(
    (of) => invalid.has(of) || of instanceof TooLarge || (marked.has(of) && !marked.get(of)),
  );
}

/** Marks an error as final: if the handler does not catch it, its job is dead at once. */
export function final<T extends Error>(error: T, join?: string): T {
  marked.set(error, join);
  return error;
}

/** Returns whether a handler's error makes its job dead, and the join whose failed children a retry must run again. */
export function finalityOf(error: unknown): { isFinal: boolean; join: string | undefined } {
  const causes = [...causesOf(error)];
  const hasFinalCause = causes.some((cause) => marked.has(cause) || cause instanceof TooLarge);
  return {
    isFinal:
      (error instanceof Reject && !ofOtherVersion.has(error)) ||
      (hasFinalCause && !(error instanceof Retry || error instanceof Defer)),
    join: causes.map((cause) => marked.get(cause)).find(Boolean),
  };
}

function causesOf(error: unknown): Set<Error> {
  const all = new Set([error].filter(types.isNativeError));
  try {
    for (const { cause, errors } of all as Set<AggregateError>)
      for (const inner of [cause, errors].flat())
        if (types.isNativeError(inner) && all.size < MAX_CAUSES) all.add(inner);
  } catch {
    log.info("the cause of an error cannot be read");
  }
  return all;
}
