/**
 * Converts a value that a handler has thrown into text. Omits the objects that an error refers to, because they can
 * contain secrets.
 */

import { inspect, types } from "./builtins.js";

/**
 * A long error text keeps only this many characters at each end, so that it fits in a protocol line. The node
 * shortens it further.
 */
export const ERROR_HALF_CHARS = 32_768;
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
  if (typeof error !== "object" || error === null) return inspect(error, { maxStringLength: ERROR_HALF_CHARS });
  if (!isError(error)) {
    const facts = factsOf(error, ["name", "message", "error", "reason", ...FACTS]);
    return `an object was thrown, with the keys ${Object.keys(error).slice(0, 20).join(", ")}${facts}`;
  }
  seen.add(error);
  const [stack, message] = [String(error.stack ?? ""), String(error.message)];
  // Remove the header of the stack. It repeats the error's name and message as they were when the error was created.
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
 * Returns an error's text and its kind, such as `TypeError`. If the text begins with the kind, the cluster shows
 * the start of the text as the cause of the failure.
 */
export function described(error: unknown): [text: string, kind: string | undefined] {
  try {
    const text = textOf(error, new Set());
    const cut =
      text.length > 2 * ERROR_HALF_CHARS ? `${text.slice(0, ERROR_HALF_CHARS)}…${text.slice(-ERROR_HALF_CHARS)}` : text;
    return [cut, kindOf(error)];
  } catch {
    return ["an error whose properties cannot be read", undefined];
  }
}

export function asError(thrown: unknown): Error {
  return isError(thrown) ? thrown : new Error(described(thrown)[0]);
}
