/**
 * Test helpers: they build fake jobs, capture enqueued jobs, and start a private cluster. They work with
 * `node:test`, Jest, Vitest or any other runner.
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { WiberError } from "./forms/errors.js";
import { log } from "./forms/log.js";
import { type Client, clusterOverride, defaultClient, VARIABLES } from "./messages/client.js";
import { CALLS, type FurtherTokenOptions, userToken } from "./messages/token.js";
import { running } from "./worker/signals.js";

export { capture, type Enqueued } from "./connection/capture.js";
export { type MadeJob, type MadeJobOptions, makeJob } from "./jobs/made.js";

/** Three nodes and a gateway. */
export interface TemporaryCluster {
  client: Client;
  addresses: string;
  natsUrl: string;
  /** The URL of the web page and the HTTP API. */
  url: string;
  /** Stops the workers that use `client`, discards the cluster, and restores the environment variables. */
  stop(): Promise<void>;
}

/** A temporary cluster that also has a port for users. */
export interface ChatCluster extends TemporaryCluster {
  /** The address to which a page connects. */
  appUrl: string;
  /** Returns a token of this user. By default, it names all calls. */
  token(user: string, options?: FurtherTokenOptions): string;
}

export interface ChatClusterOptions {
  /** Opens the port for users. Further flags of `wiber up` can take the place of `true`, such as `["--app-queue=chat"]`. */
  users: true | readonly string[];
  exclusive?: boolean;
}

/** The context of a test of `node:test` or Vitest. */
export interface TestContext {
  after?(end: () => Promise<void>): void;
  onTestFinished?(end: () => Promise<void>): void;
}

function program(): string {
  try {
    return require.resolve("wiber-server/bin/wiber", { paths: [process.cwd(), __dirname] });
  } catch {
    return "wiber";
  }
}

/**
 * Starts a cluster with `wiber up --temporary`. It runs until `stop` is called or `test` ends. Meanwhile
 * `WIBER_ADDR` points to this cluster, so queues without their own client use it. A worker connects as soon as it
 * is created. So if a module creates a worker, import that module only after this call.
 *
 * With `exclusive`, every client uses this cluster instead of its configured addresses, and any running workers are
 * stopped.
 */
export function temporaryCluster(
  test?: TestContext,
  options?: { exclusive?: boolean | undefined },
): Promise<TemporaryCluster>;
/** The same for a chat. It also sets `WIBER_APP_URL` and `WIBER_APP_SECRET_FILE`, which a backend can use. */
export function temporaryCluster(test: TestContext | undefined, options: ChatClusterOptions): Promise<ChatCluster>;
export async function temporaryCluster(
  test?: TestContext,
  { exclusive = false, users }: Partial<ChatClusterOptions> = {},
): Promise<TemporaryCluster | ChatCluster> {
  for (const { queueName } of running)
    log.warn(`the worker of ${queueName} belongs to another cluster; create it after temporaryCluster`);
  if (exclusive) await Promise.allSettled([...running].map((worker) => worker.stop()));
  const flags = users ? ["--app-port=0", ...(users === true ? [] : users)] : [];
  const up = spawn(program(), ["up", "--temporary", ...flags], { stdio: ["ignore", "pipe", "inherit"] });
  await once(up, "spawn").catch((cause) => {
    throw new WiberError("cannot start the program `wiber`; install the package wiber-server", { cause });
  });
  const [exited, printed] = [once(up, "exit"), new Map(VARIABLES.map((name) => [name, ""]))];
  for await (const text of createInterface(up.stdout)) {
    const [name = "", value = ""] = text.split(/=(.*)/);
    if (printed.set(name, value).has(users ? "WIBER_TOKEN_FILE" : "WIBER_URL")) break;
  }
  const [addresses = "", natsUrl = "", url] = ["WIBER_ADDR", "NATS_URL", "WIBER_URL"].map((name) => printed.get(name));
  if (!url) throw new WiberError("`wiber up --temporary` has failed; the cause is on stderr");
  // Do not let the cluster keep this process alive if `stop` is forgotten. The cluster ends with this process anyway.
  up.stdout.destroy();
  up.unref();
  const earlier = [...printed.keys()].map((name) => [name, process.env[name]] as const);
  Object.assign(process.env, Object.fromEntries(printed));
  const client = defaultClient();
  if (exclusive) clusterOverride.cluster = client.cluster;
  const stop = async () => {
    await Promise.allSettled(
      [...running].filter((worker) => worker.cluster === client.cluster).map((worker) => worker.stop()),
    );
    client.close();
    if (exclusive) clusterOverride.cluster = undefined;
    for (const [name, value] of earlier.splice(0)) {
      if (value === undefined) delete process.env[name];
      else process.env[name] = value;
    }
    up.ref();
    up.kill();
    await exited;
  };
  if (test?.after) test.after(stop);
  else test?.onTestFinished?.(stop);
  const cluster = { client, addresses, natsUrl, url, stop };
  if (!users) return cluster;
  const secret = readFileSync(printed.get("WIBER_APP_SECRET_FILE") as string);
  return {
    ...cluster,
    appUrl: printed.get("WIBER_APP_URL") as string,
    token: (user, options) => userToken(user, secret, { calls: CALLS, ...options }),
  };
}
