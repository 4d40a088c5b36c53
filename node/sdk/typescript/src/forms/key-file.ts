/**
 * Reads a gateway's `--app-secret-file` by the gateway's own rule. No error quotes a line.
 *
 * The rule is explained in `node/support/net/src/secrets/key_file.rs`, and tested with `node/sdk/tests/key-files.json`.
 */

// biome-ignore-all lint/suspicious/noControlCharactersInRegex: the rule looks for control characters

import { TextDecoder } from "./builtins.js";

const MIN_SECRET_BYTES = 32;
const MARK = "# wiber: secret";
const [BEGIN, END] = ["-----BEGIN PUBLIC KEY-----", "-----END PUBLIC KEY-----"];

const anyOf = (...patterns: RegExp[]) => new RegExp(patterns.map(({ source }) => source).join("|"), "s");

/** White space and invisible characters at the start or the end of a line. */
const PADDING = anyOf(
  /^[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+/,
  /[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+$/,
);
/** What remains of bytes in another encoding. */
const NOT_TEXT = /[\x00\ufffd]/;
/** A run of base64 or hexadecimal digits. */
const ENCODED = /[\w+/-]{32,}/g;
/** A line between `BEGIN` and `END`. */
const PEM_BODY = /^[A-Za-z0-9+/= \t]+$/;
/** A space, or a script that needs no spaces. Beside other keys, such a line may be a title. */
const PROSE = / |[^\x00-\u0dff]/;
/** A UUID or a thumbprint, in lower case. Beside a public key, such a line may be that key's id. */
const KEY_ID = /^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{40}|[\w-]{43})$/;
/** Joined words and numbers. Beside another key, such a line may be that key's name. */
const LABEL = anyOf(
  /^(([A-Z]?[a-z]+|[A-Z]+)[0-9]*[_.:@=-]+|[0-9]+[_.:-]){2,}[A-Za-z]*[0-9]*:?$/,
  /^([A-Z][a-z]{2,})+[0-9]*$/,
);
/** Text that is never a secret, in lower case. */
const PUBLIC = anyOf(
  // PEM and its relatives, JSON web keys, and SSH keys.
  /---- ?(begin|end) |["']kty\\?["']|(ssh|ecdsa)-[^ ]+ aaaa/,
  // The end of an RSA key, which is its exponent.
  /(idaqab|agmbaae=|caweaaq==|0203010001)$/,
  // A token, an address, a certificate's names, and a comment.
  /eyj[\w-]{8,}\.eyj|^["'<]?https?:\/\/|^(subject|issuer) ?[=:].*=|^# /,
);
/** The first bytes of public data, in hexadecimal digits. */
const PUBLIC_BYTES = anyOf(
  // In DER: a key with its algorithm, a bare RSA key, and a certificate.
  /^30(..|81..|82....)30(..|81..|82....)06..(2a8|2b|608)/,
  /^30(4.024.|81..02(6.|81..)|82....02(81..|82....))00/,
  /^3082....30(81..|82....)(a003|02)/,
  // An SSH key, a PEM block, and a JSON object.
  /^000000..(7373682d|65636473|736b2d)|^(efbbbf)?2d2d2d2d2d/,
  /^7b(20|0a|0d)*22([67].)+223a/,
);
/** Text that is a secret only below the mark, in lower case, with the reason. Random secrets almost never match. */
const DOUBTS = Object.entries({
  "has an invisible character": anyOf(
    /[\x00-\x1f\x7f-\xa0\xad\u2000-\u200f\u2028-\u202f\u2060-\u206f\ufeff]/,
    /\xef\xbb\xbf/,
  ),
  "is in quotes": anyOf(/^b?["'`\xab\u2018-\u201e].*["'`\xbb\u2018-\u201e][,;]?$/),
  "looks like a placeholder": anyOf(
    /\$\(.* |\$\{[\w.]{3,}[}:]|^[$%](env:|\()?\w+[)%]?$|^\$\(<|\{\{ |openssl /,
    /(change|replace)[ _-]?(me|this)([^a-z]|$)|^(your|a-string)[ _-].*secret/,
  ),
  "looks like a name with a value": anyOf(
    /^[\w .-]*(secret|key|token|jwt|password|kid|print)[\w-]*[=:][^=]/,
    /^(subject|issuer|serial|modulus|not(before|after)|sha-?(1|256|512)|md5|arn|urn|did)[=:]/,
    /^[a-z][\w ()./-]*(: | =|= )|^[\w ]+=.* |^(export|set) \w+=|^cn=[\w.*-]+(,|$)/,
  ),
  "looks like an address or a path": anyOf(
    /[a-z]{2}:\/\/|^[a-z]:\\[\w .-]+\\/,
    /^\/(etc|home|mnt|opt|root|run|secrets|srv|tmp|users|usr|var)\//,
    /^(~|\.\.?)\/[\w./-]+$|^[\w/]*(\/\w*[_.-]|[_.-][\w.-]*\/)[\w./-]*$/,
    /^[\w@.\\-]+\.(com|org|net|io|dev|json|pem|pub|crt|key|secret|txt)$/,
  ),
  "looks like a comment or markup": anyOf(
    /^[!#-&(-/:-@[-`|~].* |^rem | (#|\/\/|;)|# |^[ -/:-@[-`{-~\u2010-\u259f]+$/,
    /^;[\w+/=.-]+$|^(\/\/|--)[0-9a-f]+$|^\{|^(\[|<|\/\*)[\w.!"-]+(\]|>|\*\/)$|^<\w+>.*<\//,
    /^"[\w-]+" ?:|-----/,
  ),
  "looks like a public key or a fingerprint": anyOf(
    /^(ssh-|ecdsa-|pk_live_|pk_test_)|^age1[0-9a-z]{58}$|([0-9a-f]{2}:){8}/,
    /^([0-9a-f]{2,4} +){8}|^(0x)?04([0-9a-f]{128}|[0-9a-f]{192})$/,
  ),
});

const trim = (line: string) => line.split(PADDING).join("");
const lower = (line: string) => line.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());

/** Decodes UTF-8 or UTF-16, and drops the byte order mark of each file that was joined into `data`. */
export function decodeText(data: Uint8Array): string {
  const start = Buffer.from(data).toString("latin1", 0, 6);
  let encoding = "utf-8";
  if (/^(\xff\xfe)?([^\0]\0){2}/.test(start)) encoding = "utf-16le";
  else if (/^(\xfe\xff)?(\0[^\0]){2}/.test(start)) encoding = "utf-16be";
  return new TextDecoder(encoding).decode(data).replaceAll("\n\ufeff", "\n");
}

/** Returns the first secret in the content of a key file, or else `secret` itself if it is a plain secret. */
export function signingKey(secret: string | Uint8Array): string {
  // An unset environment variable arrives here as `undefined`.
  const data = typeof secret === "string" ? Buffer.from(secret) : (secret ?? Buffer.alloc(0));
  const text = decodeText(data);
  try {
    return firstSecret(text);
  } catch (error) {
    // A single value needs no mark, because the caller has passed it as the secret. A line end shows a file.
    const plain = new TextDecoder().decode(data).trim();
    const isNoSecret = !NOT_TEXT.test(text) && (/^#|[\r\n]/.test(text) || isPublic(trim(text)));
    if (Buffer.byteLength(plain) < MIN_SECRET_BYTES || plain.includes("\n") || isNoSecret) throw error;
    return plain;
  }
}

function firstSecret(text: string): string {
  const refusal = (at: number, fault: string) => new RangeError(`line ${at + 1} of the secret ${fault}`);
  const lines = text.split(/\r\n?|\n/).map(trim);
  const secrets: [number, string][] = [];
  let openKeyAt: number | undefined;
  for (const [at, line] of lines.entries()) {
    if (!line || line.startsWith("#")) continue;
    if (openKeyAt === undefined) {
      if (line === BEGIN) openKeyAt = at;
      else secrets.push([at, line]);
    } else if (line === END) openKeyAt = undefined;
    else if (!PEM_BODY.test(line)) break;
  }
  if (openKeyAt !== undefined) throw refusal(openKeyAt, "begins an incomplete public key: copy the whole key again");
  for (const [at, line] of secrets) {
    if (NOT_TEXT.test(line)) throw refusal(at, "is not text: save the file as UTF-8");
    if (isPublic(line)) throw refusal(at, "is public text, or a key in another form: remove it");
    if (Buffer.byteLength(line) < MIN_SECRET_BYTES)
      throw refusal(at, "has fewer than 32 bytes: remove it, or make a secret with `openssl rand -hex 32`");
    const doubt = lines[at - 1] !== MARK && doubtOf(line, secrets.length, lines.includes(BEGIN));
    if (doubt)
      throw refusal(
        at,
        `${doubt}: correct or remove it. If the whole line is a secret, put the line \`${MARK}\` above it`,
      );
  }
  const repeat = secrets.slice(1).find(([, line]) => line === secrets[0]?.[1]);
  if (repeat) throw refusal(repeat[0], "repeats the first one: remove it, or make a new secret");
  if (secrets[0]) return secrets[0][1];
  throw new RangeError("found no secret, and comments and public keys cannot sign: use `openssl rand -hex 32`");
}

function doubtOf(line: string, secrets: number, hasPublicKey: boolean): string | undefined {
  const lowered = lower(line);
  const found = DOUBTS.find(([, pattern]) => pattern.test(lowered));
  if (found) return found[0];
  const isNote = (hasPublicKey || secrets > 1) && (PROSE.test(line) || LABEL.test(line));
  return isNote || (hasPublicKey && KEY_ID.test(lowered)) ? "looks like a note on another key" : undefined;
}

function isPublic(line: string): boolean {
  const readings = (line.match(ENCODED) ?? []).flatMap((run) => [
    run.toLowerCase().replace(/^0x/, ""),
    Buffer.from(run.slice(0, 32), "base64").toString("hex"),
  ]);
  return PUBLIC.test(lower(line)) || readings.some((digits) => PUBLIC_BYTES.test(digits));
}
