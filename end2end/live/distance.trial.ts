// Users of the unmodified SDK, with its default timeouts, while the nodes are 20 ms apart. These trials compare times,
// so they need an idle machine.
import assert from 'node:assert/strict';
import { expect } from '@playwright/test';
import { Centrifuge, type Subscription } from 'centrifuge';
import { WebSocket } from 'ws';
import { ADMIN } from '../fixtures/admin.ts';
import { eventually, PATIENCE_MS, type Rig, range, retried, test } from './rig.ts';
import { report } from './usage.ts';
import { conversation } from './user.ts';

test.beforeEach(async ({ rig }) => {
  await rig.startWiber({ gateways: 1, hasAppPort: true, hasFaults: true });
  const { ids, ports } = rig.cluster;
  for (const [place, node] of ids.entries()) {
    for (const to of ids.filter((other) => other !== node)) {
      const answer = await fetch(`http://127.0.0.1:${ports.nodes[place]! + ADMIN}/faults/set`, {
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify({ kind: 'delay', node, to, amount: 10 }),
      });
      expect(answer.status).toBe(200);
    }
  }
});

class Page {
  readonly client: Centrifuge;
  readonly subscriptions: Subscription[];
  connections = 0;

  constructor(rig: Rig, name: string, conversations: number) {
    const url = `ws://127.0.0.1:${rig.gateways[0].appPort}/connection/websocket`;
    this.client = new Centrifuge(url, { token: rig.token(name), websocket: WebSocket });
    this.client.on('connected', () => this.connections++);
    this.subscriptions = range(conversations).map((at) => this.client.newSubscription(conversation(name, `c${at}`)));
    for (const subscription of this.subscriptions) subscription.subscribe();
    this.client.connect();
    rig.defer(() => this.client.disconnect());
  }

  async ready(): Promise<void> {
    await Promise.all(this.subscriptions.map((subscription) => subscription.ready(PATIENCE_MS)));
  }
}

test('500 subscriptions are ready within a second', async ({ rig }) => {
  await new Page(rig, 'first', 1).ready();
  const began = performance.now();
  await new Page(rig, 'agent', 500).ready();
  const took_ms = performance.now() - began;
  report('from connecting until 500 subscriptions are ready', took_ms, 'ms');
  expect(took_ms).toBeLessThan(1_000);
});

test('an overload of subscriptions ends by itself', async ({ rig }) => {
  const began = performance.now();
  const pages = range(200).map((at) => new Page(rig, `agent${at}`, 150));
  await Promise.all(pages.map((page) => page.ready()));
  const connections = pages.reduce((sum, page) => sum + page.connections, 0);
  report('until 200 pages with 150 subscriptions each are ready', (performance.now() - began) / 1_000, 's');
  report('their connections', connections, '');
  expect(connections).toBeLessThan(1.5 * pages.length);
});

test('an overload of messages ends by itself, and each is stored once', async ({ rig }) => {
  const pages: Page[] = [];
  while (pages.length < 4_000) {
    pages.push(...range(200).map((at) => new Page(rig, `writer${pages.length + at}`, 0)));
    await eventually('the pages are connected', () => pages.every(({ connections }) => connections > 0));
  }
  // The nodes keep up with this process, unless they stall.
  const signalNodes = (signal: string) => rig.pids([...rig.cluster.ids]).map((pid) => process.kill(pid, signal));
  signalNodes('SIGSTOP');
  setTimeout(signalNodes, 3_000, 'SIGCONT');
  let attempts = 0;
  const began = performance.now();
  await Promise.all(
    pages.map(async ({ client }, at) => {
      for (const seen of range(5)) {
        const { data } = await retried(() => {
          attempts++;
          return client.rpc('send', { channel: conversation(`writer${at}`, 'shop'), id: `m${seen}`, data: 'hi', seen });
        });
        assert.equal(data.offset, seen + 1);
      }
    }),
  );
  report('until 4,000 users have sent five messages each', (performance.now() - began) / 1_000, 's');
  report('refused attempts', attempts - 5 * pages.length, '');
  expect(attempts).toBeGreaterThan(5 * pages.length);
  expect(pages.filter(({ connections }) => connections > 1)).toEqual([]);
});
