// A connection of the unmodified `centrifuge` package, and the results of the calls that the tests of rooms make.
import { setTimeout as delay } from 'node:timers/promises';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';
import { PATIENCE_MS, type Rig } from '../rig.ts';

export interface Row {
  channel: string;
  offset: number;
  read: number;
  unread: number;
  last: { offset: number; user: string | null; text: string | null } | null;
  participants?: number;
  blocked?: true;
}

export interface List {
  conversations: Row[];
  unread_total: number;
}

export interface News {
  type: string;
  channel: string;
  offset: number;
  user?: string | null;
  conversation?: Row;
}

export interface Publication {
  offset?: number;
  data: unknown;
  tags?: Record<string, string>;
}

export interface Sent {
  offset: number;
  duplicate: boolean;
}

/** The code 103. If an earlier attempt had no answer, that attempt may have taken effect. */
export class Denied {
  constructor(readonly isCertain: boolean) {}
}

export class Socket {
  readonly client: Centrifuge;

  /** `watch` gets each reply and push, also those that the SDK hides because it is not subscribed. */
  constructor(rig: Rig, token: string, port: number, watch?: (line: string) => void) {
    class Watched extends WebSocket {
      constructor(url: string) {
        super(url);
        if (watch) this.on('message', (data) => data.toString().trim().split('\n').forEach(watch));
      }
    }
    const options = { token, websocket: Watched, minReconnectDelay: 100, maxReconnectDelay: 1_000 };
    this.client = new Centrifuge(`ws://127.0.0.1:${port}/connection/websocket`, options);
    this.client.connect();
    rig.defer(() => this.client.disconnect());
  }

  call<T>(method: string, data: object): Promise<T | Denied> {
    return this.repeat(`${method} ${JSON.stringify(data)}`, async () => (await this.client.rpc(method, data)).data);
  }

  /** Like `call`, but throws if the call is denied. */
  async permitted<T>(method: string, data: object): Promise<T> {
    const result = await this.call<T>(method, data);
    if (result instanceof Denied) throw new Error(`${method} ${JSON.stringify(data)} was denied`);
    return result;
  }

  /** Repeats `attempt` after temporary errors. Throws for each final error but 103. */
  async repeat<T>(what: string, attempt: () => Promise<T>): Promise<T | Denied> {
    const deadline = performance.now() + PATIENCE_MS;
    for (let isFirst = true; ; isFirst = false) {
      try {
        return await attempt();
      } catch (error) {
        const { code } = error as { code: number };
        if (code === 103) return new Denied(isFirst);
        // The codes below 100 are the SDK's own, such as that of a timeout.
        const isTemporary = code <= 100 || code === 111;
        if (!isTemporary || performance.now() > deadline) throw new Error(`${what}: ${JSON.stringify(error)}`);
        await delay(200);
      }
    }
  }
}
