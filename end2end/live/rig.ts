// Three nodes and two gateways as separate processes, so that a test can measure or kill each of them.
import { type ChildProcess, spawn } from 'node:child_process';
import { randomBytes, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, openSync, readFileSync, writeFileSync } from 'node:fs';
import http from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { leaderOf, type Status } from '../fixtures/admin.ts';
import { BINARIES, Cluster } from '../fixtures/cluster.ts';
import { test as base } from '../fixtures/panics.ts';
import { endAllBelow, until } from '../fixtures/processes.ts';
import { userToken } from './token.ts';

export const PATIENCE_MS = 60_000;

export interface Gateway {
  name: string;
  port: number;
  appPort: number;
}

export interface Message {
  topic: string;
  text: string;
}

export class Rig {
  readonly gateways: [Gateway, Gateway];
  readonly #secret = randomBytes(32).toString('hex');
  readonly #processes = new Map<string, ChildProcess>();
  readonly #cleanups: (() => void)[] = [];
  #isDisposed = false;

  constructor(readonly cluster: Cluster) {
    const { gateway, proxy, extraNode } = cluster.ports;
    this.gateways = [
      { name: 'gateway-1', port: gateway, appPort: extraNode },
      { name: 'gateway-2', port: proxy, appPort: extraNode + 1 },
    ];
  }

  /** Starts a program whose output goes to `<name>.log`. */
  spawn(name: string, program: string, args: string[]): void {
    if (this.#isDisposed) throw new Error('the test has ended');
    const log = openSync(this.path(`${name}.log`), 'a');
    // The tests act as the backend without a token.
    const env = { ...process.env, WIBER_INSECURE: 'true' };
    this.#processes.set(name, spawn(program, args, { cwd: this.cluster.folder, env, stdio: ['ignore', log, log] }));
    closeSync(log);
  }

  path(file: string): string {
    return join(this.cluster.folder, file);
  }

  /** Returns the ids of the named processes, or of all. */
  pids(names = [...this.#processes.keys()]): number[] {
    return names.map((name) => this.#processes.get(name)!.pid!);
  }

  async kill(name: string): Promise<void> {
    const child = this.#processes.get(name)!;
    if (!child.kill('SIGKILL')) throw new Error(`${name} has ended by itself:\n${this.#log(name)}`);
    await once(child, 'exit');
  }

  /** Starts a killed process with the same arguments, and optionally with another program. */
  revive(name: string, program?: string): void {
    const { spawnfile, spawnargs } = this.#processes.get(name)!;
    this.spawn(name, program ?? spawnfile, spawnargs.slice(1));
  }

  leader(): Promise<Status> {
    return leaderOf(this.cluster.ports.nodes, PATIENCE_MS);
  }

  async startWiber({
    gateways = 2,
    hasAppPort = false,
    hasFaults = false,
    nodeProgram = join(BINARIES, 'wiber-node'),
    gatewayProgram = join(BINARIES, 'wiber-gateway'),
  } = {}): Promise<void> {
    const { config, ids } = this.cluster;
    for (const id of ids) {
      const [, args] = this.cluster.nodeCommand(id, hasFaults ? ['--allow-faults'] : []);
      this.spawn(id, nodeProgram, args);
    }
    await this.leader();
    writeFileSync(this.path('app.secret'), `${this.#secret}\n`, { mode: 0o600 });
    for (const gateway of this.gateways.slice(0, gateways)) {
      const own = ['--bind', '127.0.0.1', '--port', `${gateway.port}`, '--data-root', this.path(gateway.name)];
      const app = hasAppPort ? ['--app-port', `${gateway.appPort}`, '--app-secret-file', this.path('app.secret')] : [];
      this.spawn(gateway.name, gatewayProgram, ['--config', config, ...own, ...app]);
      await this.ready(gateway);
    }
  }

  /** Waits until a process answers a request with 200. */
  async ready({ name, port }: { name: string; port: number }, path = '/api/topics?limit=1'): Promise<void> {
    await eventually(`${name} answers`, () => {
      if (this.#processes.get(name)!.exitCode !== null) throw new Error(`${name} has ended:\n${this.#log(name)}`);
      return call(port, path).then(() => true, () => false);
    });
  }

  /** Stores each message exactly once and in order, using any gateway that is running. */
  async store(messages: Message[]): Promise<void> {
    for (let first = 0; first < messages.length; first += 1_000) {
      const body = JSON.stringify({ messages: messages.slice(first, first + 1_000).map((one) => ({ ...one, id: randomUUID() })) });
      let attempt = 0;
      await retried(() => call(this.gateways[++attempt % 2]!.port, '/api/batch', body));
    }
  }

  /** Signs a token for the app port, as an application's backend does. */
  token(user: string, readable: string[] = [], calls?: string[]): string {
    return userToken(this.#secret, user, readable.map((channel) => ({ channels: [channel], allow: ['sub', 'hst'] })), calls);
  }

  /** Registers a function to run at the end of the test, before the processes are killed. */
  defer(cleanup: () => void): void {
    this.#cleanups.push(cleanup);
  }

  logs(): { name: string; text: string }[] {
    return [...this.#processes.keys()].map((name) => ({ name, text: this.#log(name) }));
  }

  async dispose(): Promise<void> {
    this.#isDisposed = true;
    for (const cleanup of this.#cleanups) cleanup();
    await Promise.all([...this.#processes.values()].filter((child) => child.kill('SIGKILL')).map((child) => once(child, 'exit')));
    // A test may have started a proxy, too.
    await endAllBelow(this.cluster.folder);
  }

  #log(name: string): string {
    return readFileSync(this.path(`${name}.log`), 'utf8').slice(-50_000);
  }
}

export const test = base.extend<{ rig: Rig }>({
  rig: async ({}, use, info) => {
    const rig = new Rig(await Cluster.create(info.parallelIndex));
    await use(rig);
    if (info.status !== info.expectedStatus) {
      for (const { name, text } of rig.logs()) writeFileSync(info.outputPath(`${name}.log`), text);
    }
    await rig.dispose();
  },
});

/** Sends a GET, or a POST with `body`, and fails unless the status is 200. `fetch` would add a millisecond to each measurement. */
export async function call(port: number, path: string, body?: string): Promise<string> {
  const answer = await new Promise<http.IncomingMessage>((resolve, reject) => {
    http.request({ host: '127.0.0.1', port, path, method: body === undefined ? 'GET' : 'POST' }, resolve).on('error', reject).end(body);
  });
  const content = await text(answer);
  if (answer.statusCode !== 200) throw new Error(`${path}: ${answer.statusCode} ${content}`);
  return content;
}

export async function eventually(what: string, holds: () => boolean | Promise<boolean>, timeout_ms = PATIENCE_MS): Promise<void> {
  await until(what, async () => (await holds()) || undefined, timeout_ms);
}

/** Repeats `attempt` until it succeeds. After `PATIENCE_MS`, throws its last error. */
export async function retried<T>(attempt: () => Promise<T>): Promise<T> {
  const deadline = performance.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (performance.now() > deadline) throw error;
      await new Promise((resolve) => setTimeout(resolve, 200));
    }
  }
}

export function range(count: number): number[] {
  return [...Array(count).keys()];
}
