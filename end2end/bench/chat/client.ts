// One user's connection, in Centrifugo's protocol or in Socket.IO's.
import { setTimeout as delay } from 'node:timers/promises';
import type { Answer, Arguments, Method, News, Publication } from './calls.ts';
import { type Listener, TextSocket } from './text_socket.ts';

/** The id under which the answer to connecting arrives. */
const CONNECT_ID = 1;

interface Reply {
  error?: { message: string; temporary?: boolean };
  result?: unknown;
}

export abstract class Client implements Listener {
  onPublication?: (publication: Publication, channel: string) => void;
  onNews?: (news: News) => void;
  /** Called when a call was refused with a temporary error, and will be repeated. */
  onRetry?: () => void;
  protected readonly socket: TextSocket;
  readonly #waiting = new Map<number, (reply: Reply) => void>();
  readonly #admission = this.#reply(CONNECT_ID);
  #lastId = CONNECT_ID;

  constructor(
    port: number,
    path: string,
    protected readonly token: string,
  ) {
    this.socket = new TextSocket(port, path, this);
  }

  abstract opened(): void;
  abstract received(text: string): void;
  protected abstract encode(id: number, method: Method, data: object): string;

  async connected(): Promise<void> {
    const { error } = await this.#admission;
    if (error) throw new Error(`connecting was refused: ${JSON.stringify(error)}`);
  }

  async call<M extends Method>(method: M, data: Arguments<M>): Promise<Answer<M>> {
    for (;;) {
      const id = ++this.#lastId;
      this.socket.send(this.encode(id, method, data));
      const { error, result } = await this.#reply(id);
      if (!error) return result as Answer<M>;
      if (!error.temporary) throw new Error(`${method} ${JSON.stringify(data)} was refused: ${JSON.stringify(error)}`);
      this.onRetry?.();
      await delay(100);
    }
  }

  close(): void {
    this.socket.close();
  }

  protected settle(id: number, reply: Reply): void {
    this.#waiting.get(id)!(reply);
    this.#waiting.delete(id);
  }

  #reply(id: number): Promise<Reply> {
    return new Promise((resolve) => this.#waiting.set(id, resolve));
  }
}

interface CentrifugoFrame {
  id?: number;
  error?: Reply['error'];
  rpc?: { data: unknown };
  push?: { channel: string; pub?: { data: unknown } };
}

export class WiberClient extends Client {
  constructor(port: number, token: string) {
    super(port, '/connection/websocket', token);
  }

  opened(): void {
    this.socket.send(JSON.stringify({ id: CONNECT_ID, connect: { token: this.token } }));
  }

  received(text: string): void {
    for (const line of text.split('\n')) if (line) this.#take(JSON.parse(line));
  }

  protected encode(id: number, method: Method, data: object): string {
    return JSON.stringify(method === 'subscribe' ? { id, subscribe: data } : { id, rpc: { method, data } });
  }

  #take({ id, error, rpc, push }: CentrifugoFrame): void {
    if (id) this.settle(id, { error, result: rpc?.data ?? {} });
    // An empty frame is a ping, and also its answer.
    else if (!push) this.socket.send('{}');
    else if (push.pub && push.channel[0] === '#') this.onNews?.(push.pub.data as News);
    else if (push.pub) this.onPublication?.(push.pub as Publication, push.channel);
  }
}

/** The prefixes of Engine.IO's and Socket.IO's packets. */
const PACKET = { open: '0', ping: '2', pong: '3', connect: '40', event: '42', answer: '43', refusal: '44' };

export class SocketIoClient extends Client {
  constructor(port: number, token: string) {
    super(port, '/socket.io/?EIO=4&transport=websocket', token);
  }

  opened(): void {
    // The server speaks first.
  }

  received(text: string): void {
    if (text.startsWith(PACKET.event)) {
      const event: ['news', News] | ['pub', Publication, string] = JSON.parse(text.slice(2));
      if (event[0] === 'news') this.onNews?.(event[1]);
      else this.onPublication?.(event[1], event[2]);
    } else if (text.startsWith(PACKET.answer)) {
      const idEnd = text.indexOf('[');
      const [result]: [Pick<Reply, 'error'>] = JSON.parse(text.slice(idEnd));
      this.settle(Number(text.slice(2, idEnd)), { error: result.error, result });
    } else if (text.startsWith(PACKET.open)) this.socket.send(PACKET.connect + JSON.stringify({ token: this.token }));
    else if (text.startsWith(PACKET.connect)) this.settle(CONNECT_ID, {});
    else if (text.startsWith(PACKET.refusal)) this.settle(CONNECT_ID, { error: { message: text } });
    else if (text === PACKET.ping) this.socket.send(PACKET.pong);
    else throw new Error(`an unexpected packet: ${text}`);
  }

  protected encode(id: number, method: Method, data: object): string {
    return `${PACKET.event}${id}${JSON.stringify([method, data])}`;
  }
}
