/** Answers the probes of Kubernetes and of load balancers. */

import { events, loadHttp } from "../forms/builtins.js";
import { refuseOthers } from "../forms/line.js";
import { running } from "./signals.js";

export interface ProbeOptions {
  /** The address to listen at. The default is all addresses of the machine. */
  host?: string;
  /** The workers that the probes check. The default is all workers that run in this process. */
  workers?: readonly { alive: boolean; joined: boolean }[];
}

export interface Probes {
  /** The port that the server listens on. Useful if you passed 0 to let the system choose. */
  port: number;
  close(): void;
}

/**
 * Serves `GET /alive` and `GET /ready`. `/alive` answers 200 if every worker is `alive`, and `/ready` answers 200
 * if every worker is `joined`. Otherwise, or if there are no workers, they answer 503. The server does not keep the
 * process alive.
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
