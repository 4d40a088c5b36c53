/**
 * Takes the first secret from a gateway's `--app-secret-file`. No error quotes a line.
 *
 * Only the gateway judges the file. The library makes sure of no more than that it signs with neither a short secret
 * nor a public key.
 */

import { TextDecoder } from "./builtins.js";

const MIN_SECRET_BYTES = 32;
/** White space and invisible characters. The gateway ignores them at the start and the end of a line. */
const BLANKS = "[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+";
const PADDING = new RegExp(`^${BLANKS}|${BLANKS}$`, "g");
const PEM_BLOCK = /^-----BEGIN PUBLIC KEY-----\n[A-Za-z0-9+/= \t\n]*^-----END PUBLIC KEY-----$/gm;
/** PEM and its relatives, a JSON web key, an SSH key, and the exponent at the end of an RSA key. */
const KEY_TEXT = /---- ?(begin|end) |["']kty\\?["']|(ssh|ecdsa)-[^ ]+ aaaa|(idaqab|agmbaae=|caweaaq==|0203010001)$/i;
/** The first bytes of an encoded key, in hexadecimal digits. */
const KEY_BYTES = [
  // In DER: a key with its algorithm, a bare RSA key, and a certificate.
  /^30(..|81..|82....)30(..|81..|82....)06..(2a8|2b|608)/,
  /^30(4.024.|81..02(6.|81..)|82....02(81..|82....))00/,
  /^3082....30(81..|82....)(a003|02)/,
  // An SSH key, a PEM block, and a JSON object.
  /^(000000..(7373682d|65636473|736b2d)|(efbbbf)?2d2d2d2d2d|7b(20|0a|0d)*22([67].)+223a)/,
];
const BYTE_ORDER_MARKS: Record<string, string> = { fffe: "utf-16le", feff: "utf-16be" };

/** Decodes UTF-8, or UTF-16 with a byte order mark. Drops the mark of each file that was joined into `data`. */
export function decodeText(data: Uint8Array): string {
  const encoding = BYTE_ORDER_MARKS[Buffer.from(data).toString("hex", 0, 2)] ?? "utf-8";
  return new TextDecoder(encoding).decode(data).replaceAll("\n\ufeff", "\n");
}

/** Returns the first line of `secret` that is neither a comment nor a part of a `PUBLIC KEY` block. */
export function signingKey(secret: string | Uint8Array): string {
  // An unset environment variable arrives here as `undefined`.
  const text = typeof secret === "string" ? secret : decodeText(secret ?? Buffer.alloc(0));
  const lines = text.split(/[\r\n]/).map((line) => line.replace(PADDING, ""));
  const content = lines.filter((line) => !line.startsWith("#")).join("\n");
  const first = content.replace(PEM_BLOCK, "").split("\n").find(Boolean);
  if (!first)
    throw new RangeError("found no secret, and comments and public keys cannot sign: use `openssl rand -hex 32`");
  if (first.includes("\0") || first.includes("\ufffd"))
    throw new RangeError("the first secret is not text: save the file as UTF-8");
  if (isPublicKey(first))
    throw new RangeError("the first secret is a public key or a part of one, which cannot sign: remove it");
  if (Buffer.byteLength(first) < MIN_SECRET_BYTES)
    throw new RangeError("the first secret has fewer than 32 bytes: make one with `openssl rand -hex 32`");
  return first;
}

function isPublicKey(line: string): boolean {
  const readings = (line.match(/[\w+/-]{32,}/g) ?? []).flatMap((run) => [
    run.toLowerCase().replace(/^0x/, ""),
    Buffer.from(run.slice(0, 32), "base64").toString("hex"),
  ]);
  return KEY_TEXT.test(line) || readings.some((digits) => KEY_BYTES.some((start) => start.test(digits)));
}
