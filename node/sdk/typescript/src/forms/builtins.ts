/**
 * Loads Node's built-in modules and timers so that bundlers and test runners cannot replace them.
 *
 * Modules are loaded in two ways, because an ESM bundle has no `require`, and Node before 20.16 has no
 * `getBuiltinModule`. The real timers are needed because a test's fake timers would stall the connections.
 */

const builtin = (name: string) => process.getBuiltinModule?.(name);

export const hooks: typeof import("node:async_hooks") = builtin("node:async_hooks") ?? require("node:async_hooks");
export const crypto: typeof import("node:crypto") = builtin("node:crypto") ?? require("node:crypto");
export const events: typeof import("node:events") = builtin("node:events") ?? require("node:events");
export const fs: typeof import("node:fs") = builtin("node:fs") ?? require("node:fs");
export const net: typeof import("node:net") = builtin("node:net") ?? require("node:net");
export const os: typeof import("node:os") = builtin("node:os") ?? require("node:os");
export const tls: typeof import("node:tls") = builtin("node:tls") ?? require("node:tls");
export const loadHttp = (): typeof import("node:http") => builtin("node:http") ?? require("node:http");
const perf: typeof import("node:perf_hooks") = builtin("node:perf_hooks") ?? require("node:perf_hooks");
const timers: typeof import("node:timers") = builtin("node:timers") ?? require("node:timers");
const util: typeof import("node:util") = builtin("node:util") ?? require("node:util");

/**
 * Returns the real timer function, even if Jest, Vitest or Sinon has already installed fake timers. A fake timer
 * function has a `clock` property that keeps the real functions.
 */
function real<Owner, Name extends keyof Owner & string>(owner: Owner, name: Name): Owner[Name] {
  return (owner[name] as { clock?: Record<string, Owner[Name]> }).clock?.[`_${name}`] ?? owner[name];
}

export const { inspect, TextDecoder, TextEncoder, types } = util;
export const { performance } = perf;
export const nextTick = real(process, "nextTick");
export const [setTimeout, clearTimeout] = [real(timers, "setTimeout"), real(timers, "clearTimeout")];
export const [setInterval, clearInterval] = [real(timers, "setInterval"), real(timers, "clearInterval")];
