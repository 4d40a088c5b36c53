/** Describes how a JSON round trip changes a value, both as types and as run-time checks. */

import { types } from "./builtins.js";

type Plain = string | number | boolean | null | readonly Plain[] | { readonly [key: string]: Plain | undefined };
type Callable = (...all: never[]) => unknown;
type Lost = bigint | symbol | Callable | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | ArrayBufferView;

/** The type of a `T` after a JSON round trip: a `Date` becomes a string, and an object loses its methods. */
export type Json<T> = unknown extends T
  ? T
  : T extends Plain
    ? T
    : T extends Lost
      ? never
      : T extends { toJSON(): infer Converted }
        ? Converted
        : T extends readonly unknown[]
          ? { [At in keyof T]: OrNull<T[At]> }
          : T extends object
            ? { [Key in keyof T as unknown extends T[Key] ? Key : T[Key] extends Callable ? never : Key]: Json<T[Key]> }
            : T;

type OrNull<T> = T extends void ? null : Json<T>;

/**
 * The type of a task's result as the producer receives it. Binary data stays binary, and `undefined` becomes
 * `null`.
 */
export type JsonResult<T> = T extends ArrayBufferView | ArrayBuffer ? Uint8Array : OrNull<T>;

/** Causes a type error if a JSON round trip would change the type `T`. */
export type ArrivesUnchanged<T> = [Json<T>, T] extends [T, Json<T>]
  ? unknown
  : { "the data of a task is JSON: send a Date as a string, or give the task a schema": never };

/** @internal Describes a part of a value that a JSON round trip changes. */
export interface Change {
  path: string;
  what: string;
}

/** This limit exists only to end the search in a cyclic value. `JSON.stringify` then reports the cycle. */
const MAX_DEPTH = 1_000;
const here = (what: string): Change => ({ path: "", what });

/**
 * @internal Returns the first change that a JSON round trip makes to `value`. With `onlyLosses`, ignores
 * conversions by `toJSON` and the loss of an object's class.
 */
export function changeIn(value: unknown, onlyLosses: boolean, depth = 0): Change | undefined {
  if (typeof value === "number") return Number.isFinite(value) ? undefined : here(`${value}, which arrives as null`);
  if (typeof value === "function" || typeof value === "symbol" || typeof value === "bigint")
    return here(`a ${typeof value}, which JSON cannot carry`);
  if (typeof value !== "object" || value === null) return undefined;
  if (depth > MAX_DEPTH) return here("nested too deeply");
  if (Array.isArray(value)) {
    for (let at = 0; at < value.length; at++) {
      const isHole = value[at] === undefined && !onlyLosses;
      const change = isHole ? here("undefined, which arrives as null") : changeIn(value[at], onlyLosses, depth + 1);
      if (change) return { ...change, path: `[${at}]${change.path}` };
    }
    return undefined;
  }
  const type = Object.getPrototypeOf(value);
  const name = () => type?.constructor?.name || "Object";
  if (typeof (value as Date).toJSON === "function" && !ArrayBuffer.isView(value)) {
    if (types.isDate(value) && Number.isNaN(value.getTime())) return here("an invalid Date, which arrives as null");
    return onlyLosses ? undefined : here(`of the class ${name()}, but arrives as ${typeof (value as Date).toJSON()}`);
  }
  // Recognise a plain object by the length of its prototype chain. Comparing with `Object.prototype` would fail under
  // Jest, which has its own `Object`.
  if (type && Object.getPrototypeOf(type)) {
    if (Object.prototype.toString.call(value) !== "[object Object]")
      return here(`of the class ${name()}, which JSON cannot carry`);
    if (!onlyLosses && Object.getOwnPropertyNames(type).length > 1)
      return here(`of the class ${name()}, but arrives without its methods`);
  }
  for (const key of Object.keys(value)) {
    const change = changeIn(Reflect.get(value, key), onlyLosses, depth + 1);
    if (change) return { ...change, path: `.${key}${change.path}` };
  }
  return undefined;
}

/**
 * @internal Compares the value that was `sent` with the value that `arrived` at the handler. Returns the first
 * class or property that was lost. Ignores other differences, because a schema makes those on purpose.
 */
export function lossIn(sent: unknown, arrived: unknown, depth = 0): Change | undefined {
  if (typeof sent !== "object" || sent === null || depth > MAX_DEPTH || ArrayBuffer.isView(sent)) return undefined;
  const name = Object.getPrototypeOf(sent)?.constructor?.name ?? "Object";
  const isObject = typeof arrived === "object" && arrived !== null;
  // If `sent` and `arrived` are the same object, the caller is asking what plain JSON would lose. JSON preserves no
  // classes, so treat the class as lost.
  const kept = sent !== arrived && isObject && Object.getPrototypeOf(arrived)?.constructor?.name;
  if (name !== "Object" && name !== "Array") return kept === name ? undefined : here(`its class ${name}`);
  if (!isObject || (kept && kept !== name)) return undefined;
  const isRenamed = (value: unknown) => Object.entries(arrived).some(([key, of]) => of === value && !(key in sent));
  for (const key of Array.isArray(sent) ? sent.keys() : Object.keys(sent)) {
    const value = Reflect.get(sent, key);
    if (value !== undefined && name === "Object" && !(key in arrived) && !isRenamed(value))
      return here(`its property ${key}`);
    const loss = lossIn(value, Reflect.get(arrived, key), depth + 1);
    if (loss) return { ...loss, path: `.${key}${loss.path}` };
  }
  return undefined;
}
