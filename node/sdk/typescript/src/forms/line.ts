/** Writes the commands of the line protocol. */

import { crypto, inspect, types } from "./builtins.js";
import { log } from "./log.js";

export const GROUP = "workers";

const producer = crypto.randomBytes(8).toString("hex");
let lastNumber = 0;

/** Returns a new id, `<producer>-<number>`. The cluster never stores an id of this form twice. */
export function newId(): string {
  return `${producer}-${++lastNumber}`;
}

function isName(value: unknown): boolean {
  return typeof value === "string" ? value !== "" : typeof value === "bigint" || Number.isFinite(value);
}

export function word(value: unknown, what: string): string {
  if (isName(value) && /^[^\s\p{Cc}]{1,256}$/u.test(String(value))) return String(value);
  throw new RangeError(`${what} has 1 to 256 characters, without white space or control characters: ${inspect(value)}`);
}

export function isPattern(topic: string): boolean {
  return topic.split(".").some((part) => part === "*" || part === ">");
}

export function oneTopic(topic: string): string {
  if (isPattern(word(topic, "a topic"))) throw new RangeError(`${topic} is a pattern, which only subscribe takes`);
  return topic;
}

/** Validates a job name, a worker name or a version, and returns it as a string. */
export function label(text: unknown, what: string): string | undefined {
  if (text === undefined || text === null) return undefined;
  if (isName(text) && !/\p{Cc}/u.test(`${text}`) && Buffer.byteLength(`${text}`) <= 256) return `${text}`;
  throw new RangeError(`${what} has 1 to 256 bytes, without control characters: ${inspect(text)}`);
}

/** Checks the name of a step, a wait, a signal or a join. */
export function stepName(name: unknown): string {
  return label(name ?? "", "the name of a step or a signal") as string;
}

export function required(text: unknown, what: string): string {
  if (typeof text === "string" && /^\w[\w./-]*$/.test(text)) return text;
  if (isName(text)) return encodeURIComponent(Buffer.from(String(text)).toString());
  throw new RangeError(`${what} is a number or a text that is not empty, not ${inspect(text)}`);
}

export function escaped(text: unknown, what: string): string | undefined {
  return text === undefined || text === null ? undefined : required(text, what);
}

export function checkedNames(names: readonly string[], known: readonly string[], what: string): readonly string[] {
  if (Array.isArray(names) && names.every((name) => known.includes(name))) return names;
  throw new RangeError(`${what} is a list with some of ${known.join(", ")}, not ${inspect(names)}`);
}

export function unixSeconds(time: Date | undefined): string | undefined {
  if (time === undefined) return undefined;
  if (types.isDate(time) && !Number.isNaN(time.getTime())) return (time.getTime() / 1000).toFixed(3);
  throw new RangeError(`expected a valid Date, not ${time}`);
}

/**
 * Formats a command line. The option `aB: 1` becomes `--a-b 1`, and `aB: true` becomes `--a-b`. Options that are
 * `undefined` or `false` are left out.
 */
export function line(words: (string | number)[], options: Record<string, unknown> = {}): string {
  let command = words.join(" ");
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || value === false) continue;
    command += ` --${name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`;
    if (value !== true) command += ` ${value}`;
  }
  return `${command}\n`;
}

/**
 * Returns ` --name value`, or "" if `value` is `undefined`. Code that runs for every job calls this instead of
 * `line`, which is slow.
 */
export function option(name: string, value: string | number | undefined): string {
  return value === undefined ? "" : ` --${name} ${value}`;
}

export function settings(values: Record<string, unknown>): Record<string, string> {
  const given = Object.entries(values).filter(([, value]) => value !== undefined);
  for (const [name, value] of given) {
    if (/rate$/i.test(name) && /\/\s*[\d.]+\s*$/.test(String(value)))
      log.warnOnce(`the ${name} ${value} has no unit, and so means ${value}ms; write that, or ${value}s`);
  }
  return Object.fromEntries(given.map(([name, value]) => [name, word(String(value).replaceAll(" ", ""), name)]));
}

export function headerOptions(headers: Record<string, string>): string {
  let options = "";
  for (const name of Object.keys(headers)) {
    if (!/^[\w.-]{1,64}$/.test(name))
      throw new RangeError(`the name of a header has 1 to 64 of A-Z a-z 0-9 . _ -, not "${name}"`);
    if (typeof headers[name] !== "string")
      log.warnOnce(
        `the header ${name} has the type ${typeof headers[name]}, but arrives as a string; convert it first`,
      );
    options += ` --header ${name}=${escaped(`${headers[name]}` || undefined, "") ?? ""}`;
  }
  return options;
}

const HINTS: [option: RegExp, hint: string][] = [
  [/^(attempts|retries|maxRetries|maxAttempts)$/, "the limit of attempts is maxDeliveries"],
  [/^backoff/, "backoffMs is a setting of the queue"],
  [
    /(delay|timeout|ttl|grace|every|maxRun|keepDone|keepResult)$/i,
    "times are milliseconds, with names such as delayMs",
  ],
];

/** Throws if `others` contains any option. This catches misspelled options in programs without type checks. */
export function refuseOthers(others: object, what: string): void {
  const [name] = Object.keys(others);
  if (!name) return;
  const hint = HINTS.find(([option]) => option.test(name))?.[1];
  throw new TypeError(`${what} has no option ${name}${hint ? `; ${hint}` : ""}`);
}
