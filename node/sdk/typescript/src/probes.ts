/** Answers the probes of Kubernetes and of load balancers. */

import { events, loadHttp } from "./builtins.js";
import { refuseOthers } from "./line.js";
import { running } from "./signals.js";

export interface ProbeOptions {
  /** The address to listen at. The default is all addresses of the machine. */
  host?: string;
  /** The workers to answer for. The default is all that run in the process. */
  workers?: readonly { alive: boolean; joined: boolean }[];
}

export interface Probes {
  /** The port that the system has chosen, if 0 was given. */
  port: number;
  close(): void;
}

/**
 * Serves `GET /alive` and `GET /ready`. They answer 200 if there are workers and each is `alive`, or `joined`, and else
 * 503. The server keeps no process alive.
 */
export async function serveProbes(port: number, { host, workers, ...others }: ProbeOptions = {}): Promise<Probes> {
  refuseOthers(others, "serveProbes");
  const server = loadHttp().createServer(({ url = "" }, response) => {
    const [all, [path]] = [workers ?? [...running], url.split("?")];
    const asked = path === "/alive" ? "alive" : path === "/ready" ? "joined" : undefined;
    const holds = asked && all.length > 0 && all.every((worker) => worker[asked]);
    response.writeHead(holds ? 200 : asked ? 503 : 404, { "content-type": "text/plain", connection: "close" });
    response.end(asked ? `${holds ? "" : "not "}${asked}\n` : "ask for /alive or /ready\n");
  });
  server.on("connection", (socket) => socket.unref());
  await events.once(server.listen({ port, host }), "listening");
  return { port: (server.unref().address() as { port: number }).port, close: () => void server.close() };
}
