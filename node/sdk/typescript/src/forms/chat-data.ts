/** Decodes what a person has sent, as the nodes do. `node/sdk/tests/messages.json` has examples. */

import { type StoredRecord, typeOf } from "./message.js";

const MAX_DEPTH = 64;

/** @internal */
export interface DataFields {
  data?: unknown;
  encoding?: string;
}

/** @internal Returns the key `data` of a node's answer, with regard to its key `encoding`. */
export function dataOf({ data, encoding }: DataFields): unknown {
  return encoding === "base64" ? Buffer.from(data as string, "base64") : data;
}

/** @internal A person's record has no content type, so its content decides whether it is JSON, a text or bytes. */
export function senderAndData(record: StoredRecord): [string | null, unknown] {
  const sender = record.headers.sender ?? null;
  if (!Buffer.from(record.text).equals(record.body)) return [sender, record.body];
  const isPlain = /^\s*text\/plain\s*(;|$)/i.test(typeOf(record.headers) ?? "");
  if (isPlain && !/^\s*[[{]/.test(record.text)) return splitSender(record, sender);
  let value: unknown;
  try {
    value = JSON.parse(record.text);
  } catch {
    return splitSender(record, sender);
  }
  return isPortable(value, MAX_DEPTH) && !hasKeyTwice(record.text) ? [sender, value] : splitSender(record, sender);
}

/** @internal A reviver for `JSON.parse`, which keeps the digits of a whole number that is too long for JavaScript. */
export function keepLongIntegers(_key: string, value: unknown, context?: { source?: string }): unknown {
  const digits = context?.source ?? "";
  const isRounded = typeof value === "number" && /^-?\d+$/.test(digits) && !Number.isSafeInteger(value);
  return isRounded ? (JSON as JSON & { rawJSON(text: string): unknown }).rawJSON(digits) : value;
}

/** Parsers keep different values of a key that is there twice, so such JSON counts as text. `json` must be valid. */
function hasKeyTwice(json: string): boolean {
  const open: Set<string>[] = [];
  for (const [token, text, colon] of json.matchAll(/("[^"\\]*(?:\\.[^"\\]*)*")\s*(:)?|[{}]/g)) {
    if (token === "{") open.push(new Set());
    else if (token === "}") open.pop();
    else if (colon && text) {
      const key: string = JSON.parse(text);
      if (open.at(-1)?.has(key)) return true;
      open.at(-1)?.add(key);
    }
  }
  return false;
}

/** Returns whether every language can read the value. Other JSON counts as text, such as `5e71234`. */
function isPortable(value: unknown, levels: number): boolean {
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value === "string") return !/\p{Surrogate}/u.test(value);
  if (typeof value !== "object" || value === null) return true;
  const items = Array.isArray(value) ? value : Object.entries(value).flat();
  return levels > 0 && items.every((item) => isPortable(item, levels - 1));
}

/** Removes the prefix `<sender>: `. Without the header, it counts only if it names one of the two people. */
function splitSender({ topic, text }: StoredRecord, sender: string | null): [string | null, string] {
  const people = topic.startsWith("dm:") ? topic.split(":").slice(1) : [];
  const names = sender === null ? [...people, ...people.map(percentDecoded)] : [sender];
  const found = names.find((name) => name && text.startsWith(`${name}: `));
  return found ? [found, text.slice(`${found}: `.length)] : [sender, text];
}

/** Unlike `decodeURIComponent`, accepts a name such as `100%`, which another program can put into a topic. */
function percentDecoded(name: string): string {
  return name.replace(/(%[\da-f]{2})+/gi, (bytes) => Buffer.from(bytes.replaceAll("%", ""), "hex").toString());
}
