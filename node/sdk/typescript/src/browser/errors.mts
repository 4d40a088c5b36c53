/** Why something was refused. */

/**
 * - `refused`: your backend's check has said no, and `message` is its reason.
 * - `denied`: the user lacks the right, is blocked, or their token does not name the call.
 * - `limit`: the message is too large, or another limit is reached.
 * - `invalid`: an argument is wrong, or the message is gone.
 * - `unsupported`: the gateway does not offer this.
 * - `uncertain`: the message may have been stored before. Its chat was restored or emptied, or 0.6.0 has saved it.
 * - `busy`, `offline`: the library tries again by itself.
 * - `signed_out`: there is no valid token of this user.
 * - `closed`: the chat was closed, or the change was discarded.
 * - `storage`: the change cannot be saved.
 */
export type ProblemCode =
  | "refused"
  | "denied"
  | "limit"
  | "invalid"
  | "unsupported"
  | "uncertain"
  | "busy"
  | "offline"
  | "signed_out"
  | "closed"
  | "storage";

export interface Problem {
  code: ProblemCode;
  message: string;
}

/** What a promise of the library rejects with. */
export class ChatError extends Error implements Problem {
  override name = "ChatError";
  readonly code: ProblemCode;

  constructor(code: ProblemCode, message: string) {
    super(message);
    this.code = code;
  }
}

export const SIGNED_OUT = new ChatError("signed_out", "nobody is signed in");

const FINAL_CODES: Record<number, ProblemCode> = {
  103: "denied",
  106: "limit",
  108: "unsupported",
  112: "uncertain",
  403: "refused",
};

/** Translates what `centrifuge` rejects with. */
export function errorOf(cause: unknown): ChatError {
  if (cause instanceof ChatError) return cause;
  const { code, message, temporary } = cause as { code?: number; message: string; temporary?: boolean };
  if (temporary) return new ChatError("busy", message);
  // Codes below 100 are the SDK's own, such as a timeout.
  if (code !== undefined && code < 100) return new ChatError("offline", message);
  const text = code === 112 ? "the chat was restored or emptied meanwhile" : message;
  return new ChatError(FINAL_CODES[code ?? 0] ?? "invalid", text);
}

export function problemOf(cause: unknown): Problem {
  const { code, message } = errorOf(cause);
  return { code, message };
}

/** Lets the caller ignore a promise whose failure a snapshot shows. */
export function optional<Result>(promise: Promise<Result>): Promise<Result> {
  promise.catch(() => undefined);
  return promise;
}

/** For the details of a thread, which it lacks if the user may not see them, or if a room has too many people. */
export function tolerate(cause: unknown): undefined {
  const error = errorOf(cause);
  if (!["denied", "limit", "invalid", "closed"].includes(error.code)) console.warn("wiber:", error);
}
