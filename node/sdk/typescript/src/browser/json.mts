/** Helpers for the values that users send. */

/** Returns a message's data as a text. Unlike `String`, it throws for no value that another user can send. */
export function textOf(data: unknown): string {
  return typeof data === "string" ? data : JSON.stringify(data ?? null);
}

/** An id must only differ from the user's other ids, and React Native has no `crypto`. */
export const newId = () => [Date.now(), Math.random() * 2 ** 53, Math.random() * 2 ** 53].map(toLetters).join("-");

const toLetters = (number: number) => Math.floor(number).toString(36);

const encoder = new TextEncoder();

export const byteLength = (text: string) => encoder.encode(text).length;

/** Compares texts as the nodes sort them. */
export function compareBytes(one: string, other: string): number {
  const left = encoder.encode(one);
  const right = encoder.encode(other);
  const at = left.findIndex((byte, index) => byte !== right[index]);
  return at < 0 ? left.length - right.length : (left[at] ?? 0) - (right[at] ?? -1);
}

/** Returns a copy, which the caller's later changes leave alone. */
export function copyOf<Value>(data: Value): Value {
  const json = JSON.stringify(data, (_, value) => {
    const kind = Object.prototype.toString.call(value).slice(8, -1);
    if (typeof value !== "object" || ["Object", "Array", "Null"].includes(kind)) return value;
    throw new TypeError(`expected a text or a JSON value, not a ${kind}; upload a file, and send its name`);
  });
  if (json === undefined) throw new TypeError("expected a text or a JSON value");
  return JSON.parse(json);
}

export function isEqual(one: unknown, other: unknown): boolean {
  if (one === other) return true;
  if (typeof one !== "object" || typeof other !== "object" || !one || !other) return false;
  const entries = Object.entries(one);
  return (
    Array.isArray(one) === Array.isArray(other) &&
    entries.length === Object.keys(other).length &&
    entries.every(([key, value]) => Object.hasOwn(other, key) && isEqual(value, Reflect.get(other, key)))
  );
}
