/** Signs the tokens of an application's users. */

import { crypto } from "../forms/builtins.js";
import { checkPerson } from "../forms/conversation.js";
import { signingKey } from "../forms/key-file.js";
import { checkedNames } from "../forms/line.js";

/** The calls of the users' port that a token must name. */
export type UserCall = "participants" | "leave" | "block" | "unblock" | "delete";
/** More calls of the users' port that a token must name. */
export type FurtherCall = "edit" | "react" | "set" | "blocks" | "report";

/** @internal */
export const CALLS: (UserCall | FurtherCall)[] = [
  "participants",
  "leave",
  "block",
  "unblock",
  "delete",
  "edit",
  "react",
  "set",
  "blocks",
  "report",
];

export interface UserTokenOptions {
  /** How long the token is valid. The default is one hour. */
  ttlMs?: number;
  /** The further calls that the user may make. The default is none. */
  calls?: readonly UserCall[];
  /** Further claims, such as `caps` or `info`. */
  claims?: Record<string, unknown>;
}

/** Like `UserTokenOptions`, but `calls` can also name a `FurtherCall`. */
export interface FurtherTokenOptions extends Omit<UserTokenOptions, "calls"> {
  /** The further calls that the user may make. The default is none. */
  calls?: readonly (UserCall | FurtherCall)[];
}

/**
 * Returns a signed token that lets `user` connect to a gateway's `--app-port`. `secret` is a secret, or the
 * content of the gateway's `--app-secret-file`, whose first secret signs.
 */
export function userToken(user: string, secret: string | Uint8Array, options?: UserTokenOptions): string;
/** The same for a user who may make a `FurtherCall`. */
export function userToken(user: string, secret: string | Uint8Array, options?: FurtherTokenOptions): string;
export function userToken(user: string, secret: string | Uint8Array, options: FurtherTokenOptions = {}): string {
  checkPerson(user);
  const { ttlMs = 3_600_000, calls, claims, ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`userToken has no option ${unknown}; a claim goes into the option claims`);
  const key = signingKey(secret);
  if (!Number.isFinite(ttlMs) || ttlMs <= 0) throw new RangeError("ttlMs must be positive and finite");
  const allowed = calls === undefined ? {} : { calls: checkedNames(calls, CALLS, "calls") };
  const iat = Math.floor(Date.now() / 1_000);
  const parts = [
    { alg: "HS256", typ: "JWT" },
    { iat, exp: iat + Math.ceil(ttlMs / 1_000), ...claims, ...allowed, sub: user },
  ];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${signed}.${crypto.createHmac("sha256", key).update(signed).digest("base64url")}`;
}
