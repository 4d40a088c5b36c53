// Tests the users' port with the stock SDK, through the shipped nginx file and a slow link.
import { execFileSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { expect } from '@playwright/test';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';
import { NGINX, startAppNginx } from '../fixtures/proxies.ts';
import { SlowLink } from '../fixtures/slow_link.ts';
import { eventually, range, retried, test } from '../live/rig.ts';
import { conversation } from '../live/user.ts';

const MISSED_IN_EACH = 6;
const PATIENCE_MS = 120_000;

test('a page with 500 subscriptions loses its slow link, and goes on', { tag: '@more' }, async ({ rig }) => {
  test.skip(!NGINX && process.env.CI !== 'true', 'needs nginx');
  await rig.startWiber({ gateways: 1, hasAppPort: true });
  const certificate = '-x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout privkey.pem -out fullchain.pem';
  execFileSync('openssl', ['req', ...certificate.split(' ')], { cwd: rig.cluster.folder, stdio: 'pipe' });
  const tls = rig.cluster.ports.proxy;
  await startAppNginx(rig.cluster, { tls, app: rig.gateways[0].appPort, backends: [rig.gateways[0].port] });
  const link = new SlowLink({ targetPort: tls, bytesPerSecond: 50_000, oneWayMs: 50 });
  rig.defer(() => link.close());
  rig.defer(() => page.disconnect());
  class TrustingSocket extends WebSocket {
    constructor(url: string) {
      super(url, { ca: readFileSync(rig.path('fullchain.pem')), family: 4 });
    }
  }
  const agent = randomUUID();
  const url = `wss://localhost:${await link.listen()}/connection/websocket`;
  const page = new Centrifuge(url, { token: rig.token(agent), websocket: TrustingSocket });

  const endings: string[] = [];
  page.on('disconnected', ({ reason }) => endings.push(reason));
  const threads = range(500).map(() => {
    const offsets: (number | undefined)[] = [];
    const subscription = page.newSubscription(conversation(agent, randomUUID()));
    subscription.on('publication', ({ offset }) => offsets.push(offset));
    subscription.on('unsubscribed', ({ reason }) => endings.push(reason));
    subscription.subscribe();
    return { subscription, offsets };
  });
  const subscribedCount = () => threads.filter(({ subscription }) => subscription.state === 'subscribed').length;
  const receivedCount = () => threads.reduce((sum, { offsets }) => sum + offsets.length, 0);
  const writeToAll = (count: number) =>
    rig.store(
      range(count).flatMap(() =>
        threads.map(({ subscription }) => ({ topic: subscription.channel, text: 'x'.repeat(100) })),
      ),
    );
  const send = (id: string) => retried(() => page.rpc('send', { channel: conversation(agent, 'ada'), id, data: id }));

  page.connect();
  await eventually('all are subscribed', () => subscribedCount() === threads.length, PATIENCE_MS);
  await writeToAll(1);
  await send('before');
  await eventually('the first messages have arrived', () => receivedCount() === threads.length, PATIENCE_MS);

  link.lose();
  await eventually('the page has noticed', () => subscribedCount() === 0);
  await writeToAll(MISSED_IN_EACH);
  link.restore();
  const total = threads.length * (1 + MISSED_IN_EACH);
  await eventually('the recovery is under way', () => endings.length > 0 || receivedCount() > total / 4, PATIENCE_MS);
  expect(endings).toEqual([]);
  await send('during');
  expect(receivedCount(), 'the answer has passed most of the recovery').toBeLessThan((total * 3) / 4);

  await eventually('the page has caught up', () => receivedCount() >= total, PATIENCE_MS);
  const expected = range(1 + MISSED_IN_EACH).map((number) => number + 1);
  for (const { offsets } of threads) expect(offsets).toEqual(expected);
  expect(endings).toEqual([]);
});
