/**
 * Loads Node's built-in modules and timers so that bundlers and test runners cannot replace them.
 *
 * An ESM bundle has no `require`. The real timers are needed because a test's fake timers would stall the connections.
 */

export const hooks = process.getBuiltinModule("node:async_hooks");
export const crypto = process.getBuiltinModule("node:crypto");
export const events = process.getBuiltinModule("node:events");
export const fs = process.getBuiltinModule("node:fs");
export const net = process.getBuiltinModule("node:net");
export const os = process.getBuiltinModule("node:os");
export const tls = process.getBuiltinModule("node:tls");
export const loadHttp = () => process.getBuiltinModule("node:http");
const perf = process.getBuiltinModule("node:perf_hooks");
const timers = process.getBuiltinModule("node:timers");
const util = process.getBuiltinModule("node:util");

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
