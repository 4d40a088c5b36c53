// Users of the unmodified SDK, with its defaults, have each message within 15 s or know that they are not connected. The
// faults of a gateway's links are rules of nftables, so these trials need root and a network namespace of their own.
import { execFileSync } from 'node:child_process';
import { networkInterfaces } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from '@playwright/test';
import { Centrifuge, type Subscription } from 'centrifuge';
import { WebSocket } from 'ws';
import { ADMIN } from '../fixtures/admin.ts';
import { Balancer } from './faults.ts';
import { call, eventually, type Rig, range, retried, test } from './rig.ts';
import { maxOpenFiles, percentile, report } from './usage.ts';
import { conversation } from './user.ts';

const BOUND_MS = 15_000;
/** The SDK notices a silent gateway after the 25 s between pings, and 10 s more. */
const PING_BOUND_MS = 36_000;
/** nftables knows the second gateway by its group. */
const GROUP = 7_001;

/** A user who follows one conversation and their news. */
class Reader {
  readonly client: Centrifuge;
  readonly channel: string;
  readonly subscriptions: Subscription[];
  /** When each offset arrived as a message, and as news. */
  readonly arrivals = [new Map<number, number>(), new Map<number, number>()];
  readonly offsets: number[] = [];
  /** The times at which the SDK showed that it was not subscribed. */
  readonly outages: { from: number; to: number }[] = [];
  hasLost = false;

  constructor(
    rig: Rig,
    readonly name: string,
    port: number,
  ) {
    const url = `ws://127.0.0.1:${port}/connection/websocket`;
    this.client = new Centrifuge(url, { token: rig.token(name), websocket: WebSocket });
    this.channel = conversation(name, 'shop');
    this.subscriptions = [this.channel, `#${name}`].map((channel, kind) => {
      const subscription = this.client.newSubscription(channel);
      subscription.on('state', () => this.#noteState());
      subscription.on('subscribed', ({ wasRecovering, recovered }) => {
        this.hasLost ||= kind === 0 && wasRecovering && !recovered;
      });
      subscription.on('publication', ({ offset, data }) => {
        if (kind === 0) this.offsets.push(offset as number);
        this.arrivals[kind]?.set(offset ?? data.offset, performance.now());
      });
      return subscription;
    });
    for (const subscription of this.subscriptions) subscription.subscribe();
    this.client.connect();
    rig.defer(() => this.client.disconnect());
  }

  get isSubscribed(): boolean {
    return this.subscriptions.every(({ state }) => state === 'subscribed');
  }

  /** Returns how long after `stored` the reader had the message and its news, or was told that it is not current. */
  waitedMs(offset: number, stored: number): number {
    const told = this.outages.find(({ to }) => to >= stored)?.from ?? Number.POSITIVE_INFINITY;
    const arrived = Math.max(...this.arrivals.map((times) => times.get(offset) ?? Number.POSITIVE_INFINITY));
    return Math.min(told, arrived) - stored;
  }

  #noteState(): void {
    const last = this.outages.at(-1);
    if (last?.to !== Number.POSITIVE_INFINITY)
      this.outages.push({ from: performance.now(), to: Number.POSITIVE_INFINITY });
    else if (this.isSubscribed) last.to = performance.now();
  }
}

function filter(...rules: string[]): void {
  const chain = `chain out { type filter hook output priority 0; ${rules.map((rule) => `${rule};`).join(' ')} }`;
  execFileSync('nft', ['--file', '-'], { input: `flush ruleset\ntable ip faults { ${chain}; }\n` });
}

function signal(rig: Rig, names: string[], name: string): void {
  for (const pid of rig.pids(names)) process.kill(pid, name);
}

async function health({ appPort }: { appPort: number }): Promise<number> {
  return (await fetch(`http://127.0.0.1:${appPort}/healthz`)).status;
}

test.beforeEach(() => {
  const isAlone = process.getuid?.() === 0 && Object.keys(networkInterfaces()).join() === 'lo';
  test.skip(!isAlone, 'needs root, and a network namespace of its own');
});

test('200 users keep the bound through cuts, freezes and slow links', async ({ rig }) => {
  await rig.startWiber({ hasAppPort: true, hasFaults: true });
  const [first, second] = rig.gateways;
  await rig.kill(second.name);
  process.setgid?.(GROUP);
  rig.revive(second.name);
  process.setgid?.(0);
  await rig.ready(second);
  rig.defer(() => filter());
  const balancer = await new Balancer().listen(rig);
  const readers = range(200).map((at) => new Reader(rig, `user${at}`, balancer.port));
  const { ids, ports } = rig.cluster;
  const portsOf = (nodes: string[]) => nodes.map((id) => ports.nodes[ids.indexOf(id)] as number);
  const cut = (numbers: number[]) => `meta skgid ${GROUP} tcp dport { ${numbers.join(', ')} } drop`;
  let offset = 0;

  /** Sends each user a message every second for `seconds` after `fault`. Returns how many users were told. */
  const endure = async (what: string, seconds: number, fault: () => unknown, bound_ms = BOUND_MS) => {
    // The previous fault has driven the users to the first gateway, so let the balancer spread them again.
    await eventually('the second gateway is healthy', async () => (await health(second)) === 200);
    await delay(2_000);
    for (const { client } of readers) client.disconnect();
    for (const { client } of readers) client.connect();
    await eventually('all users are subscribed', () => readers.every((reader) => reader.isSubscribed));
    const [began, stored] = [performance.now(), new Map<number, number>()];
    const outages = () => readers.filter((reader) => reader.outages.some(({ from }) => from > began)).length;
    await fault();
    while (performance.now() < began + seconds * 1_000) {
      const messages = readers.map(({ channel }) => ({ topic: channel, id: `m${offset}`, text: 'x'.repeat(200) }));
      await retried(() => call(first.port, '/api/batch', JSON.stringify({ messages })));
      stored.set(++offset, performance.now());
      await delay(1_000);
    }
    filter();
    signal(rig, [...ids, second.name], 'SIGCONT');
    await retried(() => call(first.port, '/api/faults/heal', ''));
    await eventually('all messages arrive', () => readers.every(({ offsets }) => offsets.at(-1) === offset));
    await delay(1_000);
    const waits = readers.flatMap((reader) => [...stored].map(([at, time]) => reader.waitedMs(at, time)));
    report(`${what}: the longest wait, with ${outages()} users told`, percentile(waits, 100) / 1_000, 's');
    expect(percentile(waits, 100), what).toBeLessThan(bound_ms);
    return outages();
  };
  const leader = async () => (await rig.leader()).id;

  expect(await endure('the leader is frozen', 20, async () => signal(rig, [await leader()], 'SIGSTOP'))).toBe(0);
  expect(await endure('a gateway is cut from the leader', 20, async () => filter(cut(portsOf([await leader()]))))).toBe(
    0,
  );
  expect(await endure('a gateway is cut from all nodes', 20, () => filter(cut(portsOf([...ids]))))).toBeGreaterThan(50);
  await endure('a gateway reaches only an isolated leader', 20, async () => {
    const alone = await leader();
    const others = ids.filter((id) => id !== alone);
    filter(cut(portsOf(others)));
    for (const [node, to] of others.flatMap((other) => [
      [alone, other],
      [other, alone],
    ])) {
      await call(first.port, '/api/faults', JSON.stringify({ kind: 'cut', node, to, amount: 1 }));
    }
  });
  await endure('a gateway gets 20 kB a second', 30, () => {
    const [all, mark] = [portsOf([...ids]).join(', '), `ct mark ${GROUP}`];
    const limit = `${mark} tcp sport { ${all} } limit rate over 20 kbytes/second burst 64 kbytes drop`;
    filter(`meta skgid ${GROUP} tcp dport { ${all} } ct mark set ${GROUP}`, limit);
  });
  const freeze = () => signal(rig, [second.name], 'SIGSTOP');
  expect(await endure('a gateway is frozen', 40, freeze, PING_BOUND_MS)).toBeGreaterThan(50);
  for (const { name, offsets, hasLost } of readers) {
    expect({ offsets, hasLost }, name).toEqual({ offsets: range(offset).map((at) => at + 1), hasLost: false });
  }

  filter(cut(portsOf([...ids]).map((port) => port + ADMIN)));
  await eventually('a gateway without admin ports is unhealthy', async () => (await health(second)) === 503);
  expect(await health(first)).toBe(200);
});

test('10,000 users are back within 30 s after a minute without a majority', async ({ rig }) => {
  test.skip(maxOpenFiles() < 12_000, 'needs 12,000 open files');
  await rig.startWiber({ hasAppPort: true });
  const readers = range(10_000).map((at) => new Reader(rig, `user${at}`, rig.gateways[at % 2 ? 1 : 0].appPort));
  const areBack = () => readers.every((reader) => reader.isSubscribed);
  const began = performance.now();
  await eventually('all users are subscribed', areBack, 180_000);
  report('until 10,000 users who connect at once are subscribed', (performance.now() - began) / 1_000, 's');
  await rig.store(readers.map(({ channel }) => ({ topic: channel, text: 'before' })));
  await eventually('all have a message', () => readers.every(({ offsets }) => offsets.length === 1));

  const stopped = rig.cluster.ids.slice(0, 2);
  for (const id of stopped) await rig.kill(id);
  await delay(60_000);
  expect(readers.filter((reader) => reader.isSubscribed)).toHaveLength(0);
  for (const id of stopped) rig.revive(id);
  const revived = performance.now();
  const { term } = await rig.leader();
  await eventually('all users are back', areBack);
  const took_ms = performance.now() - revived;
  report('from the start of the nodes until all users are back', took_ms / 1_000, 's');
  expect(took_ms).toBeLessThan(30_000);
  expect((await rig.leader()).term).toBe(term);
  expect(readers.filter(({ hasLost }) => hasLost)).toHaveLength(0);
});
