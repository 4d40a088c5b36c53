/**
 * Marks errors as final, so that the job is not retried. An error is final if a retry would be useless, or would
 * run one of the job's steps a second time.
 */

import { types } from "./builtins.js";
import { shared } from "./copies.js";
import { Defer, Reject, Retry, TooLarge } from "./errors.js";
import { log } from "./log.js";

/** The maximum number of causes of an error to inspect. */
const MAX_CAUSES = 1_000;
/**
 * The errors after which a job is not retried. For an error from a child job, the value is the name of the step
 * that waited for that child.
 */
const marked = shared("final errors", new WeakMap<object, string | undefined>());
const invalid = shared("invalid messages", new WeakSet<object>());
/**
 * Errors about invalid stored data. The job is still retried, because a worker with another version of the program
 * could accept the data.
 */
export const retryableDataErrors = shared("errors of versions", new WeakSet<object>());

let invalidListener: (() => void) | undefined;

/** Sets the one function that `asInvalid` calls, in the async context of the code that caused the error. */
export function setInvalidListener(listener: () => void): void {
  invalidListener = listener;
}

/** Marks `error` as caused by an invalid message or step value, and returns it. The error's class does not change. */
export function asInvalid(error: unknown): unknown {
  if (types.isNativeError(error)) invalid.add(error);
  invalidListener?.();
  return error;
}

/** Calls `make`. If `make` throws, marks the error with `asInvalid` and rethrows it. */
export function validating<T>(make: () => T): T {
  try {
    return make();
  } catch (error) {
    throw asInvalid(error);
  }
}

/** Returns whether a step failed because the library or the cluster refused the step's value or one of its messages. */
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

/**
 * Classifies a handler's error. `isFinal` is true if the job gets no further attempts.
 *
 * If the error comes from a child job, `join` is the name of the step that waited for the child. A retry uses it to
 * rerun the failed children.
 */
export function finalityOf(error: unknown): { isFinal: boolean; join: string | undefined } {
  const causes = [...causesOf(error)];
  const hasFinalCause = causes.some((cause) => marked.has(cause) || cause instanceof TooLarge);
  return {
    isFinal:
      (error instanceof Reject && !retryableDataErrors.has(error)) ||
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
