/** Follows the step or the join in which some code runs. */

import { hooks, types } from "./builtins.js";
import { shared } from "./copies.js";
import type { Scope } from "./scope.js";

/** It slows the promises of a process only from its first `run` on. */
export const current = shared("scope", new hooks.AsyncLocalStorage<Scope>());

/**
 * Returns whether code outside of its job's running steps was called back by a socket, a timer or another step.
 * The handler's own code goes on in promises. One that Node does not track has the id 0, or the main script's id 1.
 */
export function isCallback(): boolean {
  if (current.getStore()) return true;
  return hooks.executionAsyncId() > 1 && !types.isPromise(hooks.executionAsyncResource());
}
