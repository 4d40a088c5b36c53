/** One connection to one node. */

import type { Socket } from "node:net";
import type { ConnectionOptions } from "node:tls";
import { clearInterval, crypto, net, nextTick, setInterval, tls } from "../forms/builtins.js";
import { shareClasses } from "../forms/copies.js";
import { Conflict, codeOf, Denied, NotPermitted, Refused, UnknownSeen } from "../forms/errors.js";
import type { Commands, Fields } from "../forms/message.js";
import { Latch } from "../forms/time.js";
import { openPlain } from "./login.js";

/**
 * A node's silence is measured in timer ticks instead of elapsed time. Ticks do not fire while this process's event
 * loop is blocked, so a blocked loop does not make the node look unresponsive.
 */
const TICK_MS = 250;
export const MAX_SILENT_TICKS = 8;
/** The lowest log format that this library works with. */
const MIN_FORMAT = 8;
const BYTES_PER_TICK = 25_000;
const MAX_LINE_LENGTH = 32 << 20;
/**
 * Commands that are issued in the same event-loop tick go out in one socket write. They are first joined into
 * strings of about this length.
 */
const WRITE_LENGTH = 1 << 16;
const REFUSALS: Record<string, typeof Refused> = {
  unauthorized: Denied,
  forbidden: Denied,
  not_permitted: NotPermitted,
  unknown_seen: UnknownSeen,
};
const HINTS: Record<string, string> = {
  unknown: "the node does not know this command; upgrade the cluster",
  id_conflict: "within the last ten minutes, this id was used for another message, or cancelled",
  too_large: "a message has at most so many bytes; store the data elsewhere, and send its name",
  offset_mismatch: "the topic ends at this offset",
  key_mismatch: "the key's value has this offset",
};

/** One node failed to serve a command. A retry at another node can still succeed. */
export class NodeFailed extends Error {
  constructor(
    text: string,
    readonly mayBeDone = false,
  ) {
    super(text);
  }
}

shareClasses({ NodeFailed });

/** The answer to a request: the final line of each command, and the records that preceded those lines. */
export class Answer {
  readonly lines: string[] = [];
  readonly records: Fields[] = [];

  word(at: number): string {
    return this.lines[0]?.split(" ")[at] ?? "";
  }

  document<T>(reviver?: Parameters<typeof JSON.parse>[1]): T {
    return JSON.parse(this.lines[0]?.replace(/^OK \S+ /, "") ?? "", reviver);
  }
}

function refusal(text: string): Refused {
  const { code } = new Refused(text);
  const Type = REFUSALS[code] ?? (/_(conflict|mismatch|stored)$/.test(code) ? Conflict : Refused);
  return new Type(HINTS[code] ? `${text}: ${HINTS[code]}` : text);
}

function isSuccess(text: string): boolean {
  return text.startsWith("OK ") || text.startsWith("PONG");
}

/** Returns the error for an answer that contains at least one failure line. */
function failureOf(address: string, { lines }: Answer): Error {
  const cause = lines.find((text) => !isSuccess(text) && !text.startsWith("ERR batch_refused"));
  if (cause === undefined) {
    const at = lines.findIndex((text) => /^OK (duplicate|delayed) /.test(text));
    const error = refusal(
      `already_stored ${lines[at]?.split(" ")[2] ?? "-"} is a duplicate, so the batch was not stored`,
    );
    return Object.assign(error, { index: at > 0 ? at - 1 : undefined });
  }
  if (/^(ERR (not_leader|unavailable|cannot_read)|REDIRECT )/.test(cause))
    return new NodeFailed(`${address}: ${cause}`);
  const index = lines[0]?.startsWith("OK batch") ? lines.indexOf(cause) - 1 : undefined;
  if (/^ERR (?!timeout_waiting_commit)/.test(cause)) return Object.assign(refusal(cause.slice(4)), { index });
  return new NodeFailed(`${address}: ${cause.slice(0, 200)}`, true);
}

/** A request that is waiting for its answer. The waiting requests form a linked list. */
interface Waiting {
  count: number;
  /**
   * The size of the commands in bytes. For short strings, the character count is used instead, because it is much
   * cheaper to compute.
   */
  bytes: number;
  answer: Answer;
  resolve: ((answer: Answer) => void) | undefined;
  reject: ((error: Error) => void) | undefined;
  next: Waiting | undefined;
}

export interface Credentials {
  tls: ConnectionOptions | undefined;
  login: string;
}

/** Returns a socket and the login command to send on it. The socket can still be connecting. */
async function connect(address: string, access: Credentials): Promise<[Socket, string]> {
  const at = address.lastIndexOf(":");
  const [host, port] = [address.slice(0, at).replace(/[[\]]/g, ""), Number(address.slice(at + 1))];
  const servername = net.isIP(host) ? undefined : host;
  if (access.tls) return [tls.connect({ host, port, servername, ...access.tls }), access.login];
  if (!access.login) return [net.connect({ host, port }), ""];
  return openPlain(host, port, access.login).catch((error: NodeJS.ErrnoException) => {
    const reason = error.code === "ECONNREFUSED" ? "connection refused" : error.message || error.code;
    throw error instanceof Denied ? error : new NodeFailed(`${address}: ${reason}`);
  });
}

export class Connection {
  cluster = "";
  /**
   * The name that identifies this connection in a `REVOKE`, which makes the cluster refuse the connection's
   * changes.
   */
  name = "";
  /**
   * The `REVOKE` request in progress, if any. Concurrent callers share this one promise. `REVOKE` makes the cluster
   * refuse late writes from connections that this client has lost.
   */
  revoking: Promise<void> | undefined;
  members: string[] = [];
  /** Whether an unanswered command keeps the process alive. An idle connection never keeps the process alive. */
  keepsProcess = true;
  /**
   * Receives the lines that the node pushes to a subscriber or a group member. If it returns a promise, reading
   * from the socket pauses until the promise settles.
   */
  onPush: ((text: string) => Promise<void> | undefined) | undefined;
  closesWhenSilent = true;
  /**
   * Whether the connection is retired: no new commands are sent on it, and it closes once the pending commands are
   * answered.
   */
  isRetired = false;
  silentTicks = 0;
  readonly closed = new Latch();
  #failure: NodeFailed | Denied | undefined;
  #isPushing = false;
  readonly #socket: Socket;
  #first: Waiting | undefined;
  #last: Waiting | undefined;
  #unwritten = "";
  readonly #watch = setInterval(() => this.#tick(), TICK_MS).unref();

  private constructor(
    readonly address: string,
    socket: Socket,
  ) {
    this.#socket = socket;
    void this.#read(socket.setNoDelay().setEncoding("utf8").unref());
  }

  /** Connects, logs in, and asks the node for its cluster. */
  static async open(address: string, access: Credentials): Promise<Connection> {
    const [socket, login] = await connect(address, access);
    const connection = new Connection(address, socket);
    try {
      if (login) await connection.#logIn(login);
      await connection.askMembers();
      return connection;
    } catch (error) {
      connection.close();
      throw error;
    }
  }

  async #logIn(login: string): Promise<void> {
    await this.ask(login).catch((error: Error) => {
      if (codeOf(error) === "unknown") throw new Denied("unauthorized: this node has no users");
      if (!/\b(AUTH|auth)\b/.test(error.message.replace(this.address, ""))) throw error;
      // Throw a different error, because the server's answer quotes the login command, which contains the password.
      throw new NodeFailed(`${this.address}: the answer is not that of a node; is this the client port?`);
    });
  }

  async takeName(): Promise<void> {
    this.name = crypto.randomBytes(8).toString("hex");
    await this.ask(`CONNECTION ${this.name}\n`);
  }

  /**
   * Throws `NodeFailed` if the cluster's log format is too low. The request is then tried again, because a cluster
   * that is just being founded can report a low format for a moment.
   */
  async checkFormat(): Promise<void> {
    let found: string;
    try {
      found = (await this.ask("FORMAT\n")).word(2);
      if (Number(found) >= MIN_FORMAT) return;
    } catch (error) {
      if (codeOf(error) !== "unknown") throw error;
      found = "4 or older";
    }
    const problem = `the cluster has log format ${found}, but this program needs format ${MIN_FORMAT}`;
    throw new NodeFailed(`${this.address}: ${problem}: upgrade the nodes`);
  }

  async askMembers(): Promise<void> {
    const [, , cluster = "", ...members] = (await this.ask("NODES\n")).lines.join().split(" ");
    this.cluster = cluster;
    this.members = members.map((member) => member.slice(member.indexOf("=") + 1));
  }

  /** Sends commands, and waits for `count` final lines. Throws an error for the first line that reports a failure. */
  ask(commands: Commands, count = 1): Promise<Answer> {
    return new Promise((resolve, reject) => this.send(commands, count, resolve, reject));
  }

  /** Like `ask`, without a promise. */
  send(commands: Commands, count = 1, resolve?: Waiting["resolve"], reject?: Waiting["reject"]): void {
    if (this.#failure) return void reject?.(new NodeFailed(this.#failure.message));
    const waiting = {
      count,
      bytes: commands.length < BYTES_PER_TICK ? commands.length : Buffer.byteLength(commands),
      answer: new Answer(),
      resolve,
      reject,
      next: undefined,
    };
    if (this.#last) this.#last.next = waiting;
    else this.#first = waiting;
    this.#last = waiting;
    if (this.keepsProcess) this.#watch.ref();
    if (!this.#socket.writableCorked) {
      this.#socket.cork();
      nextTick(() => {
        this.#write();
        this.#socket.uncork();
      });
    }
    if (typeof commands !== "string") {
      this.#write();
      this.#socket.write(commands);
    } else {
      if (this.#unwritten.length > WRITE_LENGTH) this.#write();
      this.#unwritten += commands;
    }
  }

  #write(sent?: () => void): void {
    if (this.#unwritten && !this.#failure) this.#socket.write(this.#unwritten, sent);
    this.#unwritten = "";
  }

  /**
   * Sends a command and ignores its answer. Resolves once the command has been written to the socket, or the
   * connection has closed.
   */
  tell(command: string): Promise<void> {
    if (this.#failure) return Promise.resolve();
    this.send(command);
    return new Promise((sent) => this.#write(() => sent()));
  }

  close(reason = "closed"): void {
    if (this.closed.isSet) return;
    this.#failure ??= new NodeFailed(`${this.address}: ${reason}`, true);
    this.isRetired = true;
    clearInterval(this.#watch);
    this.#socket.destroy();
    this.closed.set();
    let waiting = this.#first;
    this.#first = this.#last = undefined;
    for (; waiting; waiting = waiting.next) waiting.reject?.(this.#failure);
  }

  async #read(chunks: AsyncIterable<string>): Promise<void> {
    let rest = "";
    try {
      for await (const chunk of chunks) {
        const lines = chunk.split("\n");
        lines[0] = rest + lines[0];
        rest = lines.pop() ?? "";
        this.silentTicks = 0;
        if (rest.length > MAX_LINE_LENGTH) return this.close("a line is too long");
        for (const text of lines) {
          if (this.closed.isSet) return;
          const pushing = this.#handleLine(text);
          this.#isPushing = pushing !== undefined;
          if (pushing) await pushing;
          this.#isPushing = false;
        }
      }
      this.close("the node has closed the connection");
    } catch (error) {
      const { code = "", message } = error as NodeJS.ErrnoException;
      if (!this.cluster && /CERT|_SIGNATURE|ERR_(SSL|TLS)|EPROTO/.test(code)) {
        this.#failure ??= new Denied(
          `untrusted: ${this.address}: ${message.trim()}; check the CA, and that the node has TLS`,
        );
      }
      this.close(code === "ECONNREFUSED" ? "connection refused" : message || code);
    }
  }

  #handleLine(text: string): Promise<void> | undefined {
    if (this.onPush && /^(RECORD|LIVE|LAG|ENDED|JOBEND|SKIPPED|DELETED) /.test(text)) return this.onPush(text);
    const first = this.#first;
    if (!first) {
      this.close(text.slice(0, 200));
    } else if (text.startsWith("RECORD ")) {
      first.answer.records.push(JSON.parse(text.slice(7)));
    } else {
      const count = first.answer.lines.push(text);
      // Wait until every command of the request has its reply line. Do not wait if the node has refused the first line
      // of a batch, because it then closes the connection.
      if (count < first.count && !(count === 1 && /^ERR usage: (BATCH|DONE)/.test(text))) return;
      this.#first = first.next;
      // Unlink the answered request. If V8 has moved it to the old generation, its `next` pointer would keep all later
      // requests alive until a full garbage collection.
      first.next = undefined;
      if (!this.#first) {
        this.#last = undefined;
        this.#watch.unref();
      }
      if (first.answer.lines.every(isSuccess)) first.resolve?.(first.answer);
      else first.reject?.(failureOf(this.address, first.answer));
    }
  }

  #tick(): void {
    const first = this.#first;
    this.silentTicks = first && !this.#isPushing ? this.silentTicks + 1 : 0;
    if (this.closesWhenSilent && this.silentTicks > MAX_SILENT_TICKS + (first?.bytes ?? 0) / BYTES_PER_TICK)
      this.close("no answer");
    if (this.isRetired && !first) this.close();
  }
}
