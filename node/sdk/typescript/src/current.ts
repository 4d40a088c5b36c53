/** Tracks which of a job's `step` or `join` calls the current code is running in. */

import { hooks, types } from "./builtins.js";
import { shared } from "./copies.js";
import type { Scope } from "./scope.js";

/**
 * The job's `step` or `join` call that the current code is running in. An `AsyncLocalStorage` slows down every
 * promise in the process, but only after its first `run`. So programs that make neither call pay nothing.
 */
export const current = shared("scope", new hooks.AsyncLocalStorage<Scope>());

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
