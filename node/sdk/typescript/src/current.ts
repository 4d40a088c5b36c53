/** Tracks in which step or join the current code runs. */

import { hooks, types } from "./builtins.js";
import { shared } from "./copies.js";
import type { Scope } from "./scope.js";

/**
 * The step or join in which the current code runs. An `AsyncLocalStorage` slows down all promises of the process,
 * but only after its first `run`.
 */
export const current = shared("scope", new hooks.AsyncLocalStorage<Scope>());

/**
 * Returns whether the current code, which runs outside of its job's running steps, was called back by a socket, a
 * timer or another step.
 *
 * The handler's own code continues in promises. A promise that Node does not track has the async id 0, or the main
 * script's id 1.
 */
export function isCallback(): boolean {
  if (current.getStore()) return true;
  return hooks.executionAsyncId() > 1 && !types.isPromise(hooks.executionAsyncResource());
}
