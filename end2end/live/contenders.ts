// The servers that the benchmark compares. The same plain WebSocket client reads from all of them, so that the results
// do not depend on any SDK.
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import net from 'node:net';
import { join } from 'node:path';
import { call, type Rig } from './rig.ts';

/**
 * The client side of a server's protocol, for one reader. The object survives a reconnect, so that the reader can
 * resume.
 */
export interface Dialogue {
  /** `received` is the number of messages that the reader has. */
  url(received: number): string;
  greeting?(received: number): string;
  /** Handles a frame that contains no message. Returns whether the frame confirms the subscription. */
  hear(frame: string, send: (text: string) => void): boolean;
}

export interface Server {
  publish(topic: string, text: string): Promise<unknown>;
  dialogue(topic: string, reader: number): Dialogue;
}

export interface Contender {
  name: string;
  /** How long idle sockets are measured: one interval between the server's pings. */
  idleSeconds: number;
  start(rig: Rig, gateways: number): Promise<Server>;
}

function publisher(rig: Rig): Server['publish'] {
  return (topic, text) => call(rig.gateways[0].port, `/api/topics/${topic}/records`, text);
}

export const records: Contender = {
  name: 'records',
  idleSeconds: 15,
  async start(rig, gateways) {
    await rig.startWiber({ gateways });
    return {
      publish: publisher(rig),
      dialogue(topic) {
        let [first, origin] = [0, ''];
        return {
          url: (received) => `ws://127.0.0.1:${rig.gateways[0].port}/live/records/${topic}${first ? `?from=${first + received}${origin}` : ''}`,
          hear(text) {
            const frame = JSON.parse(text) as { event: string; next_offset: number; cluster?: string; log_index: number };
            if (frame.event !== 'connected') return false;
            first ||= frame.next_offset;
            // A gateway of version 0.3 sends no cluster id.
            if (frame.cluster) origin = `&cluster=${frame.cluster}&log_index=${frame.log_index}`;
            return true;
          },
        };
      },
    };
  },
};

export const appPort: Contender = {
  name: 'app-port',
  idleSeconds: 25,
  async start(rig, gateways) {
    await rig.startWiber({ gateways, hasAppPort: true });
    return {
      publish: publisher(rig),
      dialogue(channel, reader) {
        const connect = JSON.stringify({ id: 1, connect: { token: rig.token(`user${reader}`, [channel]) } });
        let start: { epoch?: string; offset?: number } | undefined;
        return {
          url: () => `ws://127.0.0.1:${rig.gateways[0].appPort}/connection/websocket`,
          greeting(received) {
            const recovery = start && { recover: true, epoch: start.epoch, offset: (start.offset ?? 0) + received };
            return `${connect}\n${JSON.stringify({ id: 2, subscribe: { channel, ...recovery } })}`;
          },
          hear(text, send) {
            if (text === '{}') send('{}');
            // Subscribe again, as an SDK would. The server demands a new subscription when a channel gets its first
            // record, because that record sets the channel's epoch.
            if (text.includes('"code":2500')) {
              start = undefined;
              send(JSON.stringify({ id: 3, subscribe: { channel, recover: true } }));
            }
            const replies = text.trim().split('\n').map((line) => JSON.parse(line) as { subscribe?: typeof start; error?: unknown });
            if (replies.some((reply) => reply.error)) throw new Error(text);
            const subscribed = replies.find((reply) => reply.subscribe)?.subscribe;
            start ??= subscribed;
            return subscribed !== undefined;
          },
        };
      },
    };
  },
};

export const socketIo: Contender = {
  name: 'socket.io',
  idleSeconds: 25,
  async start(rig) {
    const port = rig.cluster.ports.gateway;
    rig.spawn(this.name, process.execPath, [join(import.meta.dirname, 'socket_io.mjs'), `${port}`]);
    await rig.ready({ name: this.name, port }, '/');
    return {
      publish: (room, text) => call(port, `/${room}`, text),
      dialogue: (room) => ({
        url: () => `ws://127.0.0.1:${port}/socket.io/?EIO=4&transport=websocket`,
        // The packets of Engine.IO are 0 for open, 2 for ping and 3 for pong. Socket.IO connects with 40.
        hear(text, send) {
          if (text.startsWith('0')) send(`40${JSON.stringify({ room })}`);
          if (text === '2') send('3');
          return text.startsWith('40');
        },
      }),
    };
  },
};

export const nats: Contender = {
  name: 'nats-server',
  // Measure only briefly and without pings, because nats-server pings only every two minutes.
  idleSeconds: 5,
  async start(rig) {
    const { nats: port, gateway: socketPort, proxy: monitor } = rig.cluster.ports;
    const connect = 'CONNECT {"verbose":false}\r\n';
    const config = `listen: "127.0.0.1:${port}"\nhttp: "127.0.0.1:${monitor}"\nwebsocket { listen: "127.0.0.1:${socketPort}", no_tls: true }\n`;
    writeFileSync(rig.path('nats.conf'), config);
    rig.spawn(this.name, 'nats-server', ['--config', rig.path('nats.conf')]);
    await rig.ready({ name: this.name, port: monitor }, '/healthz');
    const link = net.connect({ host: '127.0.0.1', port, noDelay: true });
    rig.defer(() => link.destroy());
    await once(link, 'data');
    link.write(connect);
    return {
      publish: async (subject, text) => link.write(`PUB ${subject} ${text.length}\r\n${text}\r\n`),
      dialogue: (subject) => ({
        url: () => `ws://127.0.0.1:${socketPort}/`,
        greeting: () => `${connect}SUB ${subject} 1\r\nPING\r\n`,
        hear(text, send) {
          if (text.includes('PING\r\n')) send('PONG\r\n');
          return text.includes('PONG\r\n');
        },
      }),
    };
  },
};
