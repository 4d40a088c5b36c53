// Many readers of numbered messages. Each checks that it gets every number once and in order.
import { randomInt } from 'node:crypto';
import { WebSocket } from 'ws';
import type { Dialogue, Server } from './contenders.ts';
import { range, type Rig } from './rig.ts';

const OPENING_AT_ONCE = 100;
/**
 * Limits the sockets per source address. Linux has 28,000 ports for each address, and is slow to find a free port
 * when most are taken.
 */
const SOCKETS_PER_ADDRESS = 5_000;

/**
 * Returns a 100-byte message that starts with `~<number>~`, so that a reader can find the number without parsing
 * the frame.
 */
export function numberedMessage(number: number): string {
  return `~${number}~`.padEnd(100, 'x');
}

export class Audience {
  deliveries = 0;
  /** If true, a reader reconnects within a second after its socket closes. If false, a closed socket fails the test. */
  reconnects = false;
  /** For each call of `time`, the milliseconds until the first reader received the message. */
  readonly firstTimes: number[] = [];
  #firstAt_ms: number | undefined;
  /** Each audience uses its own source addresses, because the previous audience's ports stay in use for a minute. */
  readonly #network = `127.${randomInt(1, 255)}.${randomInt(255)}`;
  #readers = 0;
  #isClosed = false;
  #goal: { deliveries: number; reached: (at_ms: number) => void } | undefined;
  readonly #sockets = new Set<WebSocket>();

  constructor(rig: Rig, readonly server: Server) {
    rig.defer(() => {
      this.#isClosed = true;
      for (const socket of this.#sockets) socket.terminate();
    });
  }

  /** Adds one reader for each topic, and waits until all have subscribed. */
  async add(topics: string[]): Promise<void> {
    const left = topics.values();
    await Promise.all(range(OPENING_AT_ONCE).map(async () => {
      for (const topic of left) {
        const reader = this.#readers++;
        await new Promise<void>((subscribed) => this.#open(this.server.dialogue(topic, reader), reader, 0, subscribed));
      }
    }));
  }

  /** Publishes a message, and returns the milliseconds until `readers` readers have received it. */
  async time(topic: string, number: number, readers: number): Promise<number> {
    const arrival = new Promise<number>((reached) => (this.#goal = { deliveries: this.deliveries + readers, reached }));
    const began = performance.now();
    this.#firstAt_ms = undefined;
    await this.server.publish(topic, numberedMessage(number));
    const last = await arrival;
    this.firstTimes.push((this.#firstAt_ms ?? last) - began);
    return last - began;
  }

  #open(dialogue: Dialogue, reader: number, received: number, subscribed: () => void): void {
    if (this.#isClosed) return;
    const localAddress = `${this.#network}.${2 + Math.floor(reader / SOCKETS_PER_ADDRESS)}`;
    const socket = new WebSocket(dialogue.url(received), { perMessageDeflate: false, localAddress });
    let failure = '';
    this.#sockets.add(socket);
    socket.on('open', () => dialogue.greeting && socket.send(dialogue.greeting(received)));
    socket.on('message', (data) => {
      const frame = data.toString();
      const numbers = frame.match(/~\d+~/g);
      if (!numbers && dialogue.hear(frame, (text) => socket.send(text))) subscribed();
      for (const number of numbers ?? []) {
        if (number !== `~${received++}~`) throw new Error(`reader ${reader} expected message ${received - 1}, and got ${frame}`);
        this.#firstAt_ms ??= performance.now();
        if (++this.deliveries === this.#goal?.deliveries) this.#goal.reached(performance.now());
      }
    });
    socket.on('error', (error) => (failure = error.message));
    socket.on('close', (code, reason) => {
      this.#sockets.delete(socket);
      if (this.#isClosed) return;
      if (!this.reconnects) throw new Error(`the socket of reader ${reader} has ended: ${code} ${reason}${failure}`);
      setTimeout(() => this.#open(dialogue, reader, received, subscribed), Math.random() * 1_000);
    });
  }
}
