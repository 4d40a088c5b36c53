/**
 * A client's CA certificate and login. Both are reloaded from their files, so they can be rotated without a
 * restart.
 */

import { fs, types } from "../forms/builtins.js";
import { Denied } from "../forms/errors.js";
import { decodeText } from "../forms/key-file.js";
import { line, word } from "../forms/line.js";
import { log } from "../forms/log.js";
import { Connection, type Credentials } from "./connection.js";

const readText = (file: string) => decodeText(fs.readFileSync(file));

function tlsOptions(tls: true | string | object): object {
  if (typeof tls === "string") return tlsOptions(fs.readFileSync(tls));
  return types.isUint8Array(tls) ? { ca: decodeText(tls).trim() } : tls === true ? {} : tls;
}

function loginOf(user: string, password = ""): string {
  const secret = password.trim();
  if (!secret || secret.includes("\n") || /:/.test(user))
    throw new RangeError(`the user ${`${user}`.split(":")[0]} needs a password of one line, apart from its name`);
  return line(["AUTH", word(user, "a user"), secret]);
}

function readAgain(file: string | undefined, use: (text: string) => void): void {
  try {
    // Reload only a regular file, because a pipe can be read only once. Ignore an empty file: another process could
    // still be writing it, and an empty CA would make TLS trust the system's CAs.
    const text = file && fs.statSync(file, { throwIfNoEntry: false })?.isFile() && readText(file).trim();
    if (text) use(text);
  } catch (error) {
    log.warnOnce(`${file} cannot be used, so its earlier content stays: ${error}`);
  }
}

export class Access {
  /**
   * Uses a `#` field to hide the password. `inspect` and `JSON.stringify` would show a field that is merely
   * `private`.
   */
  readonly #credentials: Credentials;
  readonly #caFile: string | undefined;
  readonly #passwordFile: string | undefined;

  constructor(
    tls: boolean | string | object | undefined,
    readonly user: string,
    password: string | undefined,
  ) {
    const file = user && !password ? process.env.WIBER_PASSWORD_FILE : undefined;
    const secret = password || (file ? readText(file) : process.env.WIBER_PASSWORD);
    this.#credentials = { login: user && loginOf(user, secret), tls: tls ? tlsOptions(tls) : undefined };
    this.#caFile = typeof tls === "string" ? tls : undefined;
    this.#passwordFile = file;
  }

  /**
   * Connects to a node. Rereads the CA file each time, but the password file only after the node refuses the
   * password.
   */
  async open(address: string): Promise<Connection> {
    const credentials = this.#credentials;
    const { login } = credentials;
    readAgain(this.#caFile, (ca) => {
      credentials.tls = { ca };
    });
    try {
      return await Connection.open(address, credentials);
    } catch (error) {
      if (!(error instanceof Denied)) throw error;
      readAgain(this.#passwordFile, (password) => {
        credentials.login = loginOf(this.user, password);
      });
      if (credentials.login === login) throw error;
      return Connection.open(address, credentials);
    }
  }
}
