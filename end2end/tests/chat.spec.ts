// Follows docs/chat.md: its files are served from another origin, and two people talk through two gateways.
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { appendFileSync, copyFileSync, mkdirSync, readFileSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, type Page, test as base } from '@playwright/test';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';
import { leaderOf } from '../fixtures/admin.ts';
import { BINARIES, Cluster, ROOT } from '../fixtures/cluster.ts';
import { Flood } from '../fixtures/flood.ts';
import { until } from '../fixtures/processes.ts';
import { NGINX, startAppNginx } from '../fixtures/proxies.ts';

const GUIDE = readFileSync(join(ROOT, 'docs/chat.md'), 'utf8');
const SDK = join(ROOT, 'node/sdk');
const TSC = join(SDK, 'node_modules/.bin/tsc');
const WIBER = join(BINARIES, 'wiber');

class Guide {
  readonly children: ChildProcess[] = [];
  readonly appPorts: [number, number];

  constructor(readonly cluster: Cluster) {
    this.appPorts = [cluster.ports.extraNode, cluster.ports.extraNode + 1];
  }

  get #options() {
    return { cwd: this.cluster.folder, env: { ...process.env, WIBER_ADDR: this.cluster.ports.nodes.map((port) => `127.0.0.1:${port}`).join() } };
  }

  async run(program: string, ...words: string[]): Promise<string> {
    const running = promisify(execFile)(program, words, this.#options);
    return (await running.catch((error) => Promise.reject(new Error(`${error.message}${error.stdout}`)))).stdout.trim();
  }

  async serve(port: number, program: string, ...words: string[]): Promise<ChildProcess> {
    const child = spawn(program, words, { ...this.#options, stdio: 'ignore' });
    this.children.push(child);
    await until(`${program} answers`, () => fetch(`http://127.0.0.1:${port}/healthz`).catch(() => undefined), 60_000);
    return child;
  }

  secondGateway(): Promise<ChildProcess> {
    const words = `--port 0 --bind 127.0.0.1 --data-root second --app-port ${this.appPorts[1]} --app-secret-file .data/app.secret`;
    return this.serve(this.appPorts[1], join(BINARIES, 'wiber-gateway'), '--config', this.cluster.config, ...words.split(' '));
  }

  /**
   * Writes the guide's files, installs their packages, and checks their types. A code block without a file name is
   * appended to the previous file.
   */
  async write(): Promise<void> {
    const path = (name: string) => join(this.cluster.folder, name);
    for (const folder of ['public', 'node_modules/wiber']) mkdirSync(path(folder), { recursive: true });
    let file = '';
    for (const [, code = ''] of GUIDE.matchAll(/^```(?:js|html)\n(.*?)^```/gms)) {
      file = /^(?:\/\/|<!--) (\S+\.\w+)/.exec(code)?.[1] ?? file;
      // The test has no load balancer. Instead, the `port` parameter in the page's URL chooses the gateway.
      const balanced = code.replace(':8000', ':" + new URLSearchParams(location.search).get("port") + "');
      appendFileSync(path(file), balanced.replace('listen(3000', `listen(${this.cluster.ports.proxy}`));
    }
    symlinkSync(this.cluster.dataRoot, path('.data'));
    symlinkSync(join(ROOT, 'end2end/node_modules/centrifuge'), path('node_modules/centrifuge'));
    for (const name of ['node_modules/express', 'node_modules/@types']) symlinkSync(join(SDK, name), path(name));
    copyFileSync(join(SDK, 'typescript/package.json'), path('node_modules/wiber/package.json'));
    await this.run(TSC, '--project', join(SDK, 'typescript'), '--outDir', path('node_modules/wiber/dist'));
    const check = '--ignoreConfig --noEmit --allowJs --checkJs --strict false --skipLibCheck --types node --module nodenext';
    await this.run(TSC, ...check.split(' '), 'server.mjs', 'notify.mjs', 'public/chat.mjs');
  }

  async open(page: Page, user: string, gateway: 0 | 1): Promise<void> {
    page.on('pageerror', (error) => expect.soft(error, user).toBeUndefined());
    await page.goto(`http://localhost:${this.cluster.ports.proxy}/?user=${encodeURIComponent(user)}&port=${this.appPorts[gateway]}`);
    await expect(page.locator('#state')).toHaveText('connected', { timeout: 60_000 });
  }
}

const test = base.extend<{ guide: Guide }>({
  guide: async ({}, use, info) => {
    const guide = new Guide(await Cluster.create(info.parallelIndex));
    try {
      await guide.write();
      const flags = /^npx wiber up (.*)/m.exec(GUIDE)![1]!.replace('8000', `${guide.appPorts[0]}`).split(' ');
      await guide.cluster.startGateway(['--no-open', '--bind', '127.0.0.1', ...flags], ['wiber', 'up']);
      await guide.serve(guide.cluster.ports.proxy, 'node', 'server.mjs');
      await leaderOf(guide.cluster.ports.nodes, 60_000);
      await use(guide);
    } finally {
      for (const child of guide.children) child.kill('SIGKILL');
      await guide.cluster.dispose();
    }
  },
});
test.use({ viewport: { width: 840, height: 380 }, ignoreHTTPSErrors: true });

async function enter(page: Page, field: string, text: string): Promise<void> {
  await page.getByPlaceholder(field).fill(text);
  await page.getByPlaceholder(field).press('Enter');
}

test('two people talk through two gateways, until one of them is removed', { tag: '@main' }, async ({ guide, page: ada, context }, info) => {
  const [{ cluster }, bob, second] = [guide, await context.newPage(), await guide.secondGateway()];
  const lines = ['Lunch at noon?', 'Yes, at the usual place.', 'See you there!'] as const;
  await guide.open(ada, 'ada', 0);
  await guide.open(bob, 'bob', 1);

  await enter(ada, 'Write to', 'bob');
  await expect(ada.locator('#present')).toHaveText('is away');
  await enter(ada, 'Message', lines[0]);
  await bob.getByRole('link', { name: 'ada (1)' }).click();
  await expect(bob.locator('#list a')).toHaveText(['ada']);
  await expect(ada.locator('#present')).toHaveText('is here');

  await fetch(`${cluster.url}/cluster/node/${(await leaderOf(cluster.ports.nodes)).id}/kill`, { method: 'POST' });
  await enter(bob, 'Message', lines[1]);
  await expect(ada.locator('#messages li')).toHaveCount(2);
  await enter(ada, 'Message', lines[2]);
  await guide.run('node', 'notify.mjs');
  await expect(ada.locator('#list li')).toHaveText(['shop (1)Your order has shipped.', `bob${lines[2]}`]);
  await expect(async () => {
    await bob.getByPlaceholder('Message').press('x');
    await expect(ada.locator('#typing')).toBeVisible({ timeout: 300 });
  }).toPass();
  // This is docs/pictures/chat.png.
  await ada.screenshot({ path: info.outputPath('chat.png') });

  second.kill('SIGKILL');
  await expect(ada.locator('#present')).toHaveText('is away', { timeout: 60_000 });
  await enter(bob, 'Message', 'written <b>offline</b>');
  const restarted = await guide.secondGateway();
  await bob.reload();
  for (const page of [ada, bob]) await expect(page.locator('#messages li')).toHaveText([...lines, 'written <b>offline</b>']);

  await guide.run(WIBER, 'users', 'remove', 'bob');
  await expect(bob.locator('#state')).toHaveText('disconnected');
  // Ada's phone is offline during the erasure.
  const phone = await context.newPage();
  await guide.open(phone, 'ada', 1);
  await enter(phone, 'Write to', 'bob');
  await expect(phone.locator('#messages li')).toHaveCount(4);
  restarted.kill('SIGKILL');
  await expect(phone.locator('#state')).toHaveText('connecting');
  const erased = await fetch(`${cluster.url}/api/users/erase`, { method: 'POST', body: '{"user":"bob"}' });
  expect(await erased.json()).toEqual({ erased: 1 });
  await expect(ada.locator('#list a')).toHaveText(['shop (1)']);
  await expect(ada.locator('#messages li')).toHaveCount(0);
  await guide.secondGateway();
  await expect(phone.locator('#messages li')).toHaveCount(0, { timeout: 60_000 });
  await guide.open(bob, 'bob', 1);
});

test('a message without an answer is stored once, the page lists once for each connection, and the dashboard counts users and refusals', { tag: '@more' }, async ({ guide, page, context }) => {
  const { cluster } = guide;
  const messages = Array.from({ length: 35 }, (_, number) => ({ topic: 'dm:ada:bob', text: `bob: ${number}` }));
  await fetch(`${cluster.url}/api/batch`, { method: 'POST', body: JSON.stringify({ messages }) });
  const token = await guide.run(WIBER, 'token', 'ada');
  await page.route('**/token?*', (route) => route.fulfill({ body: token }));
  const sends: string[] = [];
  let lists = 0;
  await page.routeWebSocket(/connection/, (socket) => {
    const server = socket.connectToServer();
    socket.onMessage((frame) => {
      sends.push(...(String(frame).match(/"seen":\d+/g) ?? []));
      if (frame.includes('"method":"conversations"')) lists++;
      server.send(frame);
    });
    server.onMessage((frame) => (frame.includes('"duplicate":false') ? socket.close({ code: 3000 }) : socket.send(frame)));
  });
  await guide.open(page, 'ada', 0);
  await page.getByRole('link', { name: 'bob (35)' }).click();
  await expect(page.locator('#messages li')).toHaveCount(30);
  await page.getByRole('button', { name: 'Older messages' }).click();
  await enter(page, 'Message', 'once');
  await expect(page.locator('#messages li')).toHaveText([...messages.map((_, number) => `${number}`), 'once']);
  await expect(page.locator('#unsent li')).toHaveCount(0);
  expect(sends).toEqual(['"seen":35', '"seen":35']);
  await expect(page.locator('#list li')).toHaveText(['bobonce']);
  expect(lists).toBeLessThanOrEqual(2);

  const dashboard = await context.newPage();
  const card = dashboard.locator('.app-users');
  await dashboard.goto(`${cluster.url}/clients`);
  await expect(card).toContainText('1 user is connected, with 1 socket and 2 subscriptions.');
  await fetch(`${cluster.url}/api/users/remove`, { method: 'POST', body: '{"user":"ada"}' });
  await expect(page.locator('#state')).toHaveText('disconnected');
  await page.reload();
  await expect(page.locator('#state')).toHaveText('disconnected');
  await expect(card).toContainText('0 users are connected');
  await expect(card.getByRole('row', { name: 'removed user' })).toContainText('2');
});

test('the page shows any data from any name, and why a message waits', { tag: '@more' }, async ({ guide, page }) => {
  const values = [{ toString: 1 }, [{ toString: 1, valueOf: 1 }], null, false, 0, '', '<img src=x>'];
  const texts = values.map((value) => (typeof value === 'string' ? value : JSON.stringify(value)));
  let isFull = false;
  await page.routeWebSocket(/connection/, (socket) => {
    const server = socket.connectToServer();
    socket.onMessage((frame) => {
      if (!isFull || !frame.includes('"method":"send"')) return server.send(frame);
      socket.send(JSON.stringify({ id: JSON.parse(`${frame}`).id, error: { code: 100, message: 'no disk space', temporary: true } }));
    });
  });
  await guide.open(page, 'ada', 0);
  for (const [name, channel] of [['__proto__', 'dm:__proto__:ada'], ['é #<b>:*%', 'dm:ada:é%20#<b%3E%3A%2A%25']] as const) {
    const token = await guide.run(WIBER, 'token', name);
    const stranger = new Centrifuge(`ws://127.0.0.1:${guide.appPorts[0]}/connection/websocket`, { token, websocket: WebSocket, timeout: 60_000 });
    stranger.connect();
    try {
      // The page gets the values first as history, and then live.
      for (const expected of [texts, [...texts, ...texts]]) {
        for (const value of values) await stranger.publish(channel, value);
        await page.getByRole('link', { name }).click();
        await expect(page.locator('#messages li')).toHaveText(expected);
      }
    } finally {
      stranger.disconnect();
    }
  }

  isFull = true;
  await enter(page, 'Message', 'Who are you?');
  await expect(page.locator('#unsent li')).toHaveText(['Who are you? (no disk space)']);
  isFull = false;
  await expect(page.locator('#messages .mine')).toHaveText(['Who are you?']);
  await guide.open(page, 'é #<b>:*%', 0);
  await expect(page.locator('#list a')).toHaveText(['ada (1)']);
});

test('two people chat through nginx with TLS, while a third floods the port and the leader is killed', async ({ guide, page: ada, context }) => {
  test.skip(process.platform !== 'linux' || (!NGINX && process.env.CI !== 'true'), 'needs nginx and a second loopback address');
  test.slow();
  const [{ cluster }, [app, tls], bob] = [guide, guide.appPorts, await context.newPage()];
  await guide.run('openssl', .../sudo openssl (.*)/.exec(GUIDE)![1]!.split(' '));
  await startAppNginx(cluster, { tls, app, backend: cluster.ports.proxy });
  const flood = new Flood(tls, await guide.run(WIBER, 'token', 'eve'), 'dm:ada:eve');
  try {
    await expect.poll(() => [...flood.refusals], { timeout: 60_000 }).toContain(429);
    await ada.goto(`https://localhost:${tls}/?user=ada#bob`);
    await bob.goto(`https://localhost:${tls}/?user=bob#ada`);
    await expect(ada.locator('#present')).toHaveText('is here', { timeout: 60_000 });
    await expect(ada.getByRole('link', { name: 'eve' })).toBeVisible();

    const leader = await leaderOf(cluster.ports.nodes);
    const lines = (name: string) => Array.from({ length: 8 }, (_, number) => `${name} ${number}`);
    const people = Object.entries({ ada, bob });
    await Promise.all(people.map(async ([name, page]) => {
      for (const line of lines(name)) {
        await enter(page, 'Message', line);
        if (line === 'ada 3') expect((await fetch(`${cluster.url}/cluster/node/${leader.id}/kill`, { method: 'POST' })).ok).toBe(true);
      }
    }));
    for (const [name, page] of people) {
      await expect(page.locator('#unsent li')).toHaveCount(0, { timeout: 60_000 });
      await expect(page.locator('#messages .mine')).toHaveText(lines(name));
    }
    await expect(ada.locator('#messages li')).toHaveCount(16);
    await expect(bob.locator('#messages li')).toHaveText(await ada.locator('#messages li').allTextContents());
  } finally {
    flood.stop();
  }
});
