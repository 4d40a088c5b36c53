/** Where the library reports failed jobs and lost nodes. */

export interface Logger {
  warn(text: string): void;
  info(text: string): void;
}

let logger: Logger = { warn: (text) => console.warn(`wiber: ${text}`), info: () => {} };

/** Replaces the default, which prints only the warnings. `console`, pino and winston fit. */
export function setLogger(replacement: Logger): void {
  logger = replacement;
}

/** @internal */
export const log: Logger = { warn: (text) => logger.warn(text), info: (text) => logger.info(text) };
