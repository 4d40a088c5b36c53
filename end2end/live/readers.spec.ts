// Tests that sockets and event streams resume as docs/reference/http.md describes, while nodes and gateways are killed.
import http from 'node:http';
import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from '@playwright/test';
import { WebSocket } from 'ws';
import { Faults, ROUNDS } from './faults.ts';
import { eventually, range, type Rig, test } from './rig.ts';

const PATHS = ['/live/records/room.a', '/live/records/room.*', '/live/topic/room.a', '/api/events/room.a', '/api/events/room.*'];

interface Frame {
  event: string;
  cluster?: string;
  log_index?: number;
  payload?: { text: string; offset: number; logical_time: number; log_index?: number };
}

/** A reader that starts at the first record, and switches to another gateway whenever its connection ends. */
class Reader {
  received = 0;
  #link: { pause(): void; resume(): void } | undefined;
  #isPaused = false;
  #isClosed = false;
  #lastEventId = '';
  readonly #position: URLSearchParams;

  constructor(readonly rig: Rig, readonly path: string, gateway: number) {
    this.#position = new URLSearchParams(path.endsWith('*') ? 'after=0' : 'from=1');
    rig.defer(() => (this.#isClosed = true));
    void this.#follow(gateway);
  }

  setPaused(isPaused: boolean): void {
    this.#isPaused = isPaused;
    this.#link?.[isPaused ? 'pause' : 'resume']();
  }

  async #follow(gateway: number): Promise<void> {
    while (!this.#isClosed) {
      const url = `http://127.0.0.1:${this.rig.gateways[gateway++ % 2]!.port}${this.path}`;
      await new Promise<void>((ended) => (this.path.startsWith('/api') ? this.#openStream(url, ended) : this.#openSocket(url, ended)));
      this.#link = undefined;
      await delay(100);
    }
  }

  #openSocket(url: string, ended: () => void): void {
    const socket = new WebSocket(`${url}?${this.#position}`);
    socket.on('error', () => socket.terminate()).on('close', ended);
    socket.on('message', (data) => this.#take(JSON.parse(data.toString())));
    socket.on('open', () => {
      this.#link = socket;
      this.setPaused(this.#isPaused);
    });
  }

  #openStream(url: string, ended: () => void): void {
    const request = http.get(`${url}?start=true`, { agent: false, headers: { 'last-event-id': this.#lastEventId } }, (input) => {
      const fields = new Map<string, string>();
      const lines = createInterface({ input }).on('error', () => lines.close()).on('close', ended);
      lines.on('line', (line) => {
        const colon = line.indexOf(':');
        if (colon >= 0) return void fields.set(line.slice(0, colon), line.slice(colon + 1).trimStart());
        if (line !== '') return;
        const data = fields.get('data');
        if (data) this.#take(fields.has('event') ? JSON.parse(data) : { event: 'record', payload: JSON.parse(data) });
        this.#lastEventId = fields.get('id') ?? this.#lastEventId;
        fields.clear();
      });
      this.#link = input;
      this.setPaused(this.#isPaused);
    });
    request.on('error', ended);
  }

  #take({ event, cluster, log_index, payload }: Frame): void {
    if (event === 'skipped' || event === 'ended') throw new Error(`${this.path} reports a loss: ${event}`);
    const logIndex = payload?.log_index ?? log_index;
    if (cluster) this.#position.set('cluster', cluster);
    if (logIndex && this.#position.has('cluster')) this.#position.set('log_index', `${logIndex}`);
    if (!payload) return;
    const number = Number.parseInt(payload.text);
    if (number !== this.received++) throw new Error(`${this.path} expected record ${this.received - 1}, and got ${number}`);
    if (this.#position.has('from')) this.#position.set('from', `${payload.offset + 1}`);
    else this.#position.set('after', `${payload.logical_time}`);
  }
}

test('prompt, slow and late readers get every record once and in order through kills', async ({ rig }) => {
  await rig.startWiber({ hasFaults: true });
  const join = (gateway: number) => PATHS.map((path) => new Reader(rig, path, gateway));
  const [prompt, slow, late] = [[...join(0), ...join(1)], join(0), [] as Reader[]];
  let [stored, isWriting] = [0, true];
  const store = async (count: number, bytes: number) => {
    await rig.store(range(count).map((place) => ({ topic: 'room.a', text: `${stored + place}`.padEnd(bytes, '-') })));
    stored += count;
  };
  const complete = (readers: Reader[]) => {
    const goal = stored;
    return eventually(`the readers have ${goal} records`, () => readers.every((reader) => reader.received >= goal));
  };
  await store(1, 10);
  await complete([...prompt, ...slow]);

  // Store more data than the kernel buffers for a socket, so that the paused readers fall behind inside the gateway.
  for (const reader of slow) reader.setPaused(true);
  for (const _ of range(6)) await store(50, 20_000);
  await complete(prompt);

  const writing = (async () => {
    while (isWriting) await Promise.all([store(1 + (stored % 3), 100), delay(20)]);
  })();
  rig.defer(() => (isWriting = false));
  const faults = new Faults(rig, () => stored, 20);
  for (const round of ROUNDS) {
    for (const [place, id] of rig.cluster.ids.entries()) {
      for (const reader of slow) reader.setPaused(place !== 1);
      await faults.killNode(id);
    }
    late.push(...join(round));
    await faults.killEachGateway();
    for (const reader of slow) reader.setPaused(false);
    await faults.isolateLeader();
    await complete([...prompt, ...slow, ...late]);
  }
  await faults.progress();
  isWriting = false;
  await writing;
  const all = [...prompt, ...slow, ...late];
  await complete(all);
  expect(all.map((reader) => reader.received)).toEqual(all.map(() => stored));
});
