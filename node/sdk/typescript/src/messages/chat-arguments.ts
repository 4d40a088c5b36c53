/** Checks the arguments of `Chat`, and writes them as the nodes read them. */

import { inspect } from "../forms/builtins.js";
import { checkPerson } from "../forms/conversation.js";
import { refuseOthers, required } from "../forms/line.js";
import { encodedFor } from "../forms/message.js";

export interface PageOptions {
  /** The `nextAfter` of the previous page. The default is the first page. */
  after?: string | null;
  /** The maximum number of items. The default is 20 for a person's conversations, and otherwise 100. */
  limit?: number;
}

export function call(name: string, keys: object): string {
  return `CALL ${name} ${JSON.stringify(keys)}\n`;
}

export function named(person: string): string {
  checkPerson(person);
  return required(person, "a person's name");
}

/** Checks an optional name for a key in JSON, which needs no escapes. */
export function anyone(person: string | undefined): string | undefined {
  if (person !== undefined) checkPerson(person);
  return person;
}

/** Destructuring would take `true` or `50` for an object without options. */
export function anObject<Options extends object>(options: Options): Options {
  if (typeof options === "object" && options !== null) return options;
  throw new TypeError(`the last argument is an object with options, not ${inspect(options)}`);
}

export function flag(value: boolean, name: string): boolean {
  if (typeof value === "boolean") return value;
  throw new TypeError(`${name} is true or false, not ${inspect(value)}`);
}

export function whole(number: number): number {
  if (Number.isSafeInteger(number) && number >= 0) return number;
  throw new RangeError(`an offset or a limit is a whole number from 0 up, not ${inspect(number)}`);
}

export function optional(number: number | undefined): number | undefined {
  return number === undefined ? undefined : whole(number);
}

/** Checks `after`, which can be longer than `word` allows. */
export function cursor(after: string): string {
  if (/^\P{White_Space}+$/u.test(after)) return after;
  throw new RangeError(`after takes the nextAfter of the previous page, not ${inspect(after)}`);
}

export function paging(options: PageOptions, encode: (after: string) => string) {
  const { after, limit, ...others } = anObject(options);
  refuseOthers(others, "a page");
  return { after: after === undefined || after === null ? undefined : encode(after), limit: optional(limit) };
}

export function jsonOf(topic: string, data: unknown): string {
  if (typeof data === "string") return JSON.stringify(data);
  const [, body] = encodedFor(topic, "data", data);
  if (typeof body === "string" && data !== undefined) return body;
  throw new TypeError("a person sends a text or a JSON value, not bytes or undefined");
}
