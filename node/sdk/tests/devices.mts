/** A cluster with a port for users, and devices that use `wiber/browser` on a network that a test can break. */

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { Chat as Backend, Client, Message, userToken } from "wiber";
import {
  type Chat,
  type ConnectOptions,
  connect,
  type MessageStorage,
  type Thread,
  type ThreadOptions,
} from "wiber/browser";
import { WebSocket } from "ws";
import { until } from "./support.mjs";

const CALLS = [
  "edit",
  "react",
  "delete",
  "report",
  "set",
  "block",
  "unblock",
  "blocks",
  "leave",
  "participants",
] as const;

/** The app port has the place of the first node's NATS port. */
const APP_PORT_OFFSET = 1_200;

export const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, at) => first + at);
export const texts = (thread: Thread) => thread.getSnapshot().messages.map(({ data }) => data);

async function isFree(port: number): Promise<boolean> {
  const server = createServer().listen(port, "127.0.0.1");
  const [outcome] = await Promise.allSettled([once(server, "listening")]);
  await new Promise((resolve) => server.close(resolve));
  return outcome.status === "fulfilled";
}

/** Returns the first node's port. */
async function freePorts(lowest: number): Promise<number> {
  for (;;) {
    const first = lowest + 3 * randomInt(32);
    const ports = [0, 100, 200, 1_000, APP_PORT_OFFSET].flatMap((gap) => [0, 1, 2].map((at) => first + gap + at));
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return first;
  }
}

export class Site {
  readonly folder = mkdtempSync(join(tmpdir(), "wiber-browser-"));
  client!: Client;
  backend!: Backend;
  port = 0;
  output = "";
  #dashboard = "";
  #rooms = 0;
  readonly #lowestPort: number;
  #up: ChildProcess | undefined;
  readonly #limits: string;
  readonly #devices = new Set<Device>();

  /** Test files run at the same time, so each needs its own `lowestPort`. */
  constructor({ limits, lowestPort }: { limits: string; lowestPort: 6_000 | 6_300 | 6_600 }) {
    this.#lowestPort = lowestPort;
    this.#limits = limits;
  }

  async start(): Promise<void> {
    const first = this.port ? this.port - APP_PORT_OFFSET : await freePorts(this.#lowestPort);
    const nodes = [0, 1, 2].map((at) => ({ id: `n${at + 1}`, host: "127.0.0.1", port: first + at }));
    this.port = first + APP_PORT_OFFSET;
    mkdirSync(join(this.folder, "config"), { recursive: true });
    writeFileSync(join(this.folder, "config/cluster.yaml"), `nodes: ${JSON.stringify(nodes)}\n`);
    const words = ["up", "--no-open", "--bind=127.0.0.1", `--app-port=${this.port}`, "--app-reports=reports"];
    const up = spawn("wiber", words, {
      cwd: this.folder,
      env: { ...process.env, GATEWAY_PORT: "0", WIBER_APP_LIMIT: this.#limits },
    });
    this.#up = up;
    this.output = "";
    for (const stream of [up.stdout, up.stderr]) {
      stream.on("data", (text) => {
        this.output += text;
      });
    }
    await until(() => /^Nodes: .*\n/m.test(this.output) || up.exitCode !== null);
    const addresses = /^Nodes: .*/m.exec(this.output)?.[0].match(/(?<= at )[^,]+/g) ?? assert.fail(this.output);
    this.#dashboard = /http:\/\/127\.0\.0\.1:\d+/.exec(this.output)?.[0] ?? assert.fail(this.output);
    this.client = new Client(addresses.join());
    this.backend = new Backend({ client: this.client });
    await until(async () => (await fetch(`http://127.0.0.1:${this.port}/healthz`)).ok);
  }

  async stop(): Promise<void> {
    this.client?.close();
    if (this.#up?.kill("SIGTERM")) await once(this.#up, "exit");
  }

  async end(): Promise<void> {
    this.closeDevices();
    await this.stop();
    rmSync(this.folder, { recursive: true });
  }

  closeDevices(): void {
    for (const device of this.#devices) device.chat.close();
    this.#devices.clear();
  }

  async wiber(...words: string[]): Promise<string> {
    return (await promisify(execFile)("wiber", words, { cwd: this.folder })).stdout;
  }

  async restart(node: string): Promise<void> {
    const token = readFileSync(join(this.folder, ".data/operate.token"), "utf8").trim();
    const headers = { authorization: `Bearer ${token}` };
    for (const action of ["kill", "start"]) {
      const answer = await fetch(`${this.#dashboard}/api/nodes/${node}/${action}`, { method: "POST", headers });
      assert(answer.ok, await answer.text());
    }
  }

  get url(): string {
    return `ws://127.0.0.1:${this.port}/connection/websocket`;
  }

  token(user: string): string {
    return userToken(user, readFileSync(join(this.folder, ".data/app.secret")), { calls: CALLS });
  }

  /** Returns a new room whose n-th message has the data n, and the names of two new people who have read it. */
  async newRoom(messages = 0): Promise<{ channel: string; ada: string; bob: string }> {
    const channel = `room.${++this.#rooms}`;
    const ada = `ada${this.#rooms}`;
    const bob = `bob${this.#rooms}`;
    await this.backend.importChats([
      { type: "room", channel },
      ...[ada, bob].map((user) => ({ type: "participant", channel, user })),
      ...range(1, messages).map((data) => ({ type: "message", channel, user: bob, time: 1e12, data })),
    ]);
    return { channel, ada, bob };
  }

  /** Stores the numbers from `first` to `last` as messages of `sender`. */
  async publish(channel: string, sender: string, first: number, last: number): Promise<void> {
    for (let from = first; from <= last; from += 500) {
      const numbers = range(from, Math.min(from + 499, last));
      await this.client.batch(numbers.map((number) => new Message(channel, number, { headers: { sender } })));
    }
  }

  device(user: string, options: Partial<ConnectOptions> = {}, isOnline = true): Device {
    const device = new Device(this.url, isOnline, {
      getToken: () => this.token(user),
      ...options,
    });
    this.#devices.add(device);
    return device;
  }
}

export class FakeStorage implements MessageStorage {
  readonly items = new Map<string, string>();
  key = (index: number) => [...this.items.keys()][index] ?? null;
  getItem = (key: string) => this.items.get(key) ?? null;
  setItem = (key: string, value: string) => void this.items.set(key, value);
  removeItem = (key: string) => void this.items.delete(key);

  get length(): number {
    return this.items.size;
  }
}

export class Device {
  readonly chat: Chat;
  /** All frames that the device has sent. */
  readonly sent: string[] = [];
  /** All answers and events that have reached it. */
  readonly received: string[] = [];
  /** While this is true, commands reach the gateway, and nothing comes back. */
  isDeaf = false;
  /** Chooses answers that never arrive. */
  isLate = (_answer: string) => false;
  #isOnline: boolean;
  readonly #sockets = new Set<WebSocket>();

  constructor(url: string, isOnline: boolean, options: Partial<ConnectOptions>) {
    this.#isOnline = isOnline;
    const device = this;
    class Breakable extends WebSocket {
      constructor(address: string) {
        super(address);
        device.#sockets.add(this);
        this.on("close", () => device.#sockets.delete(this));
        if (!device.#isOnline) queueMicrotask(() => this.terminate());
      }

      override send(frame: string): void {
        device.sent.push(frame);
        super.send(frame);
      }

      override emit(event: string | symbol, ...details: unknown[]): boolean {
        if (event !== "message") return super.emit(event, ...details);
        const answers = `${details[0]}`.split("\n").filter((answer) => !device.isDeaf && !device.isLate(answer));
        device.received.push(...answers);
        return answers.length === 0 || super.emit(event, answers.join("\n"), false);
      }
    }
    this.chat = connect({ url, websocket: Breakable, minReconnectDelay: 20, maxReconnectDelay: 200, ...options });
  }

  /** Returns the arguments of all calls of this method. */
  calls(method: string): Record<string, unknown>[] {
    const commands = this.sent.flatMap((frame) => frame.split("\n")).map((command) => JSON.parse(command));
    return commands.filter(({ rpc }) => rpc?.method === method).map(({ rpc }) => rpc.data);
  }

  cut(): void {
    this.#isOnline = false;
    for (const socket of this.#sockets) socket.terminate();
    this.#sockets.clear();
  }

  mend(): void {
    if (this.isDeaf) this.cut();
    this.isDeaf = false;
    this.#isOnline = true;
  }

  async open(channel: string, options?: ThreadOptions): Promise<Thread> {
    const thread = this.chat.open(channel, options);
    await until(() => thread.getSnapshot().loaded);
    return thread;
  }
}

/** Waits until `look` returns `expected`. */
export async function becomes(look: () => unknown, expected: unknown): Promise<void> {
  await eventually(() => assert.deepEqual(look(), expected));
}

export async function eventually(check: () => unknown): Promise<void> {
  for (const endMs = Date.now() + 45_000; ; await new Promise((resolve) => setTimeout(resolve, 30))) {
    try {
      await check();
      return;
    } catch (error) {
      if (Date.now() > endMs) throw error;
    }
  }
}
