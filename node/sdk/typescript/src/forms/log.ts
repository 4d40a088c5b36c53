/** Where the library reports failed jobs and lost nodes. */

import { shared } from "./copies.js";

export interface Logger {
  /** Logs dead jobs and failed hooks. If this method is missing, they are logged with `warn`. */
  error?(text: string): void;
  /** Logs failed attempts, outages, and calls that are probably mistakes. */
  warn(text: string): void;
  /** Logs events such as a worker joining or stopping, or the loss of a node. */
  info(text: string): void;
}

/**
 * The maximum number of warnings that `warnOnce` remembers. At this limit it forgets them all, so each warning can
 * be logged again.
 */
const MAX_WARNED = 1_000;
const warned = new Set<string>();
const current = shared<{ logger: Logger }>("log", {
  logger: {
    error: (text) => console.error(`wiber: error: ${text}`),
    warn: (text) => console.warn(`wiber: ${text}`),
    info: () => {},
  },
});

/**
 * Replaces the default logger, which prints only errors and warnings. You can pass `console`, or a pino or winston
 * logger.
 */
export function setLogger(replacement: Logger): void {
  current.logger = replacement;
}

/** @internal Escapes control characters, which another program can put into the name of a job. */
export function printable(text: string): string {
  return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (found) => `\\u{${found.codePointAt(0)?.toString(16)}}`);
}

function write(level: keyof Logger, text: string): void {
  const { logger } = current;
  try {
    (logger[level] ?? logger.warn).call(logger, text);
  } catch (error) {
    // Fall back to stderr, because a broken logger must not keep a job from being answered.
    process.stderr.write(`wiber: ${text}\nwiber: the logger has failed: ${error}\n`);
  }
}

/** @internal */
export const log = {
  error: (text: string) => write("error", text),
  warn: (text: string) => write("warn", text),
  info: (text: string) => write("info", text),
  /** Warns once for each `cause`. */
  warnOnce(text: string, cause = text): void {
    if (warned.has(cause)) return;
    if (warned.size === MAX_WARNED) warned.clear();
    warned.add(cause);
    write("warn", text);
  },
};
