/** Tracks the step or join that the current code is running in. */

import { hooks, types } from "./builtins.js";
import { shared } from "./copies.js";
import type { Scope } from "./scope.js";

/**
 * The step or join that the current code is running in. An `AsyncLocalStorage` slows down every promise in the
 * process, but only after its first `run`, so programs without steps or joins pay nothing.
 */
export const current = shared("scope", new hooks.AsyncLocalStorage<Scope>());

/**
 * Returns whether the current code is a callback from a socket, a timer or another step, as opposed to the
 * handler's own code. Call it only for code outside the job's running steps.
 *
 * The handler's own code always resumes from a promise. If Node does not track that promise, the async id is 0, or
 * 1 for the main script.
 */
export function isCallback(): boolean {
  if (current.getStore()) return true;
  return hooks.executionAsyncId() > 1 && !types.isPromise(hooks.executionAsyncResource());
}
