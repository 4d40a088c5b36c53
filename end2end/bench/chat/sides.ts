// The systems that are compared: Wiber and the rival, each with three copies of the data and with one.
import { randomBytes } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { leaderOf, type Status, status } from '../../fixtures/admin.ts';
import { freePorts } from '../../fixtures/ports.ts';
import { call, eventually, PATIENCE_MS } from '../../live/rig.ts';
import { type Cap, userToken } from '../../live/token.ts';
import { type Client, SocketIoClient, WiberClient } from './client.ts';
import { findPostgres, startPostgres } from './postgres.ts';
import { Servers } from './servers.ts';

const SECRET = randomBytes(32).toString('hex');
const CAPS: Cap[] = [{ channels: ['room.*'], match: 'wildcard', allow: ['sub', 'pub', 'hst', 'prs'] }];
/** The browser tests' workers use this range of ports last. */
const PORT_RANGE = 9;

export interface Setup {
  /** The folders with Wiber's programs, with PostgreSQL's, and for the data. */
  programs: string;
  postgres: string | undefined;
  data: string;
  sendsSeen: boolean;
}

export interface Side {
  servers: Servers;
  sendsSeen: boolean;
  /** Whether deliveries out of order are a failure. Otherwise, they are only counted. */
  promisesOrder: boolean;
  connect(user: string): Client;
  /** The rival has no list of participants: whoever subscribes to a room is in it. */
  addParticipant?(room: string, user: string): Promise<void>;
  /** Called once the conversations exist. */
  filled?(): void;
  raft?(): Promise<Status | undefined>;
}

export const SIDES = {
  wiber3: { title: 'Wiber, three nodes', start: (setup: Setup) => startWiber(setup, 3) },
  pg3: { title: 'Socket.IO, PostgreSQL with two standbys', start: (setup: Setup) => startRival(setup, 3) },
  wiber1: { title: 'Wiber, one node', start: (setup: Setup) => startWiber(setup, 1) },
  pg1: { title: 'Socket.IO, one PostgreSQL', start: (setup: Setup) => startRival(setup, 1) },
};
export type SideName = keyof typeof SIDES;

function healthy(port: number): Promise<void> {
  return eventually('the port for users is ready', () =>
    call(port, '/healthz').then(
      () => true,
      () => false,
    ),
  );
}

async function startWiber({ programs, data, sendsSeen }: Setup, copies: number): Promise<Side> {
  const servers = new Servers(data);
  const { nodes, gateway, extraNode: appPort } = await freePorts(PORT_RANGE);
  const ports = nodes.slice(0, copies);
  const members = ports.map((port, place) => ({ id: `n${place + 1}`, host: '127.0.0.1', port }));
  writeFileSync(join(servers.folder, 'cluster.yaml'), JSON.stringify({ nodes: members }));
  writeFileSync(join(servers.folder, 'app.secret'), SECRET, { mode: 0o600 });
  const common = ['--config=cluster.yaml', '--data-root=data'];
  for (const { id } of members) servers.start(id, join(programs, 'wiber-node'), [...common, `--id=${id}`]);
  await leaderOf(ports, PATIENCE_MS);
  servers.start('gateway', join(programs, 'wiber-gateway'), [
    ...common,
    '--bind=127.0.0.1',
    `--port=${gateway}`,
    `--app-port=${appPort}`,
    '--app-secret-file=app.secret',
    // The rival has no rate limits either.
    '--app-limit=messages=100000,reads=100000',
  ]);
  await healthy(appPort);
  // Keep the work of starting out of the first row.
  await delay(1_000);
  return {
    servers,
    sendsSeen,
    promisesOrder: true,
    connect: (user) => new WiberClient(appPort, userToken(SECRET, user, CAPS)),
    async addParticipant(room, user) {
      const url = `http://127.0.0.1:${gateway}/api/rooms/${room}/participants/${user}`;
      const token = readFileSync(join(servers.folder, 'data/operate.token'), 'utf8').trim();
      const answer = await fetch(url, { method: 'PUT', headers: { authorization: `Bearer ${token}` } });
      const text = await answer.text();
      if (!answer.ok) throw new Error(`${url}: ${answer.status} ${text}`);
    },
    raft: () => status(ports[0]!),
  };
}

async function startRival({ postgres, data }: Setup, copies: number): Promise<Side> {
  const servers = new Servers(data);
  const { nodes, extraNode: appPort } = await freePorts(PORT_RANGE);
  const query = await startPostgres(servers, findPostgres(postgres), nodes.slice(0, copies));
  const args = [join(import.meta.dirname, 'rival.js'), appPort, nodes[0]!, SECRET];
  servers.start('socket.io', process.execPath, args, { env: { ...process.env, NODE_ENV: 'production' } });
  await healthy(appPort);
  return {
    servers,
    sendsSeen: false,
    promisesOrder: false,
    connect: (user) => new SocketIoClient(appPort, userToken(SECRET, user, CAPS)),
    filled: () => query('ANALYZE'),
  };
}
