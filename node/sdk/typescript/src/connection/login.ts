/** Logs in without TLS. The password is sent unencrypted only if the node is on loopback or offers no TLS. */

import type { Socket } from "node:net";
import { clearInterval, events, net, setInterval } from "../forms/builtins.js";
import { Denied } from "../forms/errors.js";
import { log } from "../forms/log.js";

/** Timeouts count timer ticks instead of elapsed time, so that a blocked event loop is not blamed on the node. */
const [TICK_MS, MAX_SILENT_TICKS] = [250, 8];
const MAX_ANSWER_LENGTH = 1 << 20;
/** `TLS_START` is an empty TLS record. A node without TLS answers it with the alert `NO_TLS`. */
const [TLS_START, NO_TLS] = ["\x16\x03\x01\x00\x00", "\x15\x03\x03\x00\x02\x02\x28"];
const IN_CLEAR = "the cluster has no TLS, so the password is sent unencrypted; turn TLS on, and set WIBER_TLS_CA";
const NO_LOGIN = "the node offers TLS, so this client works without a login; set WIBER_TLS_CA to send the password";

async function withTimeout<T>(socket: Socket, step: Promise<T>): Promise<T> {
  let ticks = 0;
  const watch = setInterval(() => ++ticks > MAX_SILENT_TICKS && socket.destroy(new Error("no answer")), TICK_MS);
  return step.finally(() => clearInterval(watch));
}

async function connect(host: string, port: number): Promise<Socket> {
  const socket = net.connect({ host, port });
  await withTimeout(socket, events.once(socket, "connect"));
  return socket;
}

async function answerOf(socket: Socket, question: string): Promise<string> {
  const read = async () => {
    let text = "";
    for await (const chunk of socket.setEncoding("latin1")) {
      text += chunk;
      if (text.includes("\n") || text.length > MAX_ANSWER_LENGTH) break;
    }
    return text;
  };
  socket.write(question);
  const answer = await withTimeout(socket, read());
  if (answer && !answer.startsWith("ERR unavailable too many")) return answer;
  throw new Error(answer.trim() || "the node has closed the connection");
}

/**
 * Connects without TLS. Returns the connection, and the login to send on it, which may be empty.
 *
 * Unless the node is on loopback, it is probed first: the password is sent only if the node has users and no TLS.
 * Each probe uses a connection of its own.
 */
export async function openPlain(host: string, port: number, login: string): Promise<[Socket, string]> {
  const socket = await connect(host, port);
  const peer = socket.remoteAddress ?? "";
  if (/^(::1$|(::ffff:)?127\.)/.test(peer)) return [socket, login];
  // Make all further connections to the IP address `peer`, because the host name may resolve to another machine next
  // time.
  const ask = async (question: string) => answerOf(await connect(peer, port), question);
  const first = await answerOf(socket, "NODES\n");
  let isNeeded = first.startsWith("ERR unauthorized: this node requires a user");
  if (first.startsWith("ERR unauthorized") && !isNeeded)
    throw new Denied("untrusted: a password is not sent without TLS; name the cluster's ca.pem in WIBER_TLS_CA");
  if (!isNeeded) {
    // The node does not require a login here. Find out whether it accepts one, because a login restricts the client to
    // its user's rights. The probe sends only the user's name, not the password.
    const answer = await ask(`${login.split(" ", 2).join(" ")}\n`);
    if (answer.startsWith("ERR unknown")) throw new Denied("unauthorized: this node has no users");
    if (!/^(ERR unauthorized: wrong user|OK authenticated)/.test(answer))
      throw new Error("the answer is not that of a node; is this the client port?");
    isNeeded = answer.startsWith("ERR") && (await ask(TLS_START)) === NO_TLS;
  }
  log.warnOnce(isNeeded ? IN_CLEAR : NO_LOGIN);
  return [await connect(peer, port), isNeeded ? login : ""];
}
