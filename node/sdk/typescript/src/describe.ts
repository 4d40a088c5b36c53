/** Turns what a handler has thrown into text. The objects that an error refers to stay out: they can hold secrets. */

import { inspect, types } from "./builtins.js";

/**
 * How many characters from the start of an error, and how many from its end, fit into a line. The node shortens it
 * further.
 */
export const ERROR_HALF = 32_768;
/** The maximum number of errors to describe. Further causes are left out. */
const MAX_ERRORS = 10;
const FACTS = ["code", "errno", "status", "statusCode"];

function isError(value: unknown): value is Error {
  return value instanceof Error || types.isNativeError(value);
}

function factsOf(value: object, names: string[]): string {
  const facts = names
    .map((name) => [name, Reflect.get(value, name)])
    .filter(([, fact]) => typeof fact === "string" || typeof fact === "number");
  return facts.length > 0 ? `\n    ${facts.map((fact) => fact.join(": ")).join(", ")}` : "";
}

function textOf(error: unknown, seen: Set<unknown>): string {
  if (typeof error === "function") return `the function ${error.name} was thrown`;
  if (typeof error !== "object" || error === null) return inspect(error, { maxStringLength: ERROR_HALF });
  if (!isError(error)) {
    const facts = factsOf(error, ["name", "message", "error", "reason", ...FACTS]);
    return `an object was thrown, with the keys ${Object.keys(error).slice(0, 20).join(", ")}${facts}`;
  }
  seen.add(error);
  const [stack, message] = [String(error.stack ?? ""), String(error.message)];
  // Cut off the start of the stack, which repeats the name and the message that the error had when it was created.
  const body = stack.includes(message) ? stack.slice(message ? stack.indexOf(message) + message.length : 0) : stack;
  const frames = body.includes("\n    at ") ? body.slice(body.indexOf("\n    at ")) : "";
  let text = `${kindOf(error) ?? "Error"}${message && `: ${message}`}${frames}${factsOf(error, FACTS)}`;
  const { cause, errors } = error as AggregateError;
  for (const other of [cause, ...(Array.isArray(errors) ? errors.filter(isError) : [])])
    if (other !== undefined && !seen.has(other) && seen.size < MAX_ERRORS) text += `\ncaused by ${textOf(other, seen)}`;
  return text;
}

function kindOf(error: unknown): string | undefined {
  const kind = isError(error) && (error.name === "Error" ? error.constructor.name : error.name);
  return typeof kind === "string" && /^\P{Cc}{1,64}$/u.test(kind) ? kind : undefined;
}

/**
 * Returns the text of an error, and its kind. If the text begins with the kind, the cluster shows the text's start
 * as the cause.
 */
export function described(error: unknown): [text: string, kind: string | undefined] {
  try {
    const text = textOf(error, new Set());
    const cut = text.length > 2 * ERROR_HALF ? `${text.slice(0, ERROR_HALF)}…${text.slice(-ERROR_HALF)}` : text;
    return [cut, kindOf(error)];
  } catch {
    return ["an error whose properties cannot be read", undefined];
  }
}

export function asError(thrown: unknown): Error {
  return isError(thrown) ? thrown : new Error(described(thrown)[0]);
}
