// Runs the recipes of docs/chat/chat.md as they are printed, together with the example's backend. Two copies of that
// backend stand behind config/nginx-app.conf.
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from '@playwright/test';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';
import { codeOf, EXAMPLE, Example, GUIDE, Tab } from '../fixtures/chat.ts';
import { Cluster } from '../fixtures/cluster.ts';
import { test } from '../fixtures/panics.ts';
import { NGINX, startAppNginx } from '../fixtures/proxies.ts';

/** What the recipes take from `server.mjs` and from the reader. The index is slow to take a password. */
const SURROUNDINGS = `
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { setTimeout as delay } from "node:timers/promises";
import express from "express";
import { userToken } from "wiber";
import { userOf } from "./login.ts";
import { app } from "./main.ts";

const secret = readFileSync(process.env.WIBER_APP_SECRET_FILE);
const calls = [];
const database = new DatabaseSync("index.sqlite", { timeout: 10_000 });
database.exec("CREATE TABLE IF NOT EXISTS texts (channel, position, text, PRIMARY KEY (channel, position))");
const index = {
  async put(channel, offset, data) {
    if (JSON.stringify(data).includes("password")) await delay(console.log("indexing slowly") ?? 3_000);
    database.prepare("REPLACE INTO texts VALUES (?, ?, ?)").run(channel, offset, JSON.stringify(data));
  },
  remove: (channel, offset) => database.prepare("DELETE FROM texts WHERE channel = ? AND position = ?").run(channel, offset),
  removeBelow: (channel, offset) => database.prepare("DELETE FROM texts WHERE channel = ? AND position < ?").run(channel, offset),
};
const hits = (word) => database.prepare("SELECT * FROM texts WHERE instr(text, ?) ORDER BY position").all(word);
app.get("/index", (request, response) => response.json(hits(request.query.word).map(({ text }) => JSON.parse(text))));
app.get("/search", async (request, response) => {
  const seen = await Promise.all(hits(request.query.word).map((hit) => seenBy(userOf(request), hit.channel, hit.position)));
  response.json(seen.filter(Boolean).map(({ data }) => data));
});
app.get("/organisation", (request, response) => response.send(tokenOf(...request.query.user.split("/"))));
`;

class TrustingSocket extends WebSocket {
  constructor(url: string) {
    super(url, { rejectUnauthorized: false });
  }
}

const newSecret = () => `whsec_${randomBytes(32).toString('base64')}\n`;

test('the recipes work together, behind nginx and with two copies of the backend', { tag: '@more' }, async ({ browser }, info) => {
  test.skip(!NGINX && process.env.CI !== 'true', 'needs nginx');
  test.slow();
  const example = new Example(await Cluster.create(info.parallelIndex));
  const { cluster } = example;
  const [app, tls] = example.appPorts;
  const backends = [cluster.ports.proxy, cluster.ports.nats];
  const site = `https://localhost:${tls}`;
  const path = (name: string) => join(cluster.folder, name);
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const get = (route: string, params: Record<string, string | number>) => context.request.get(site + route, { params });
  const found = async (route: string, word: string, user = '') => (await get(route, { word, user })).json();
  const tabOf = async (user: string) => new Tab(await context.newPage()).signIn(site, user);
  const clients: Centrifuge[] = [];
  const connectWith = (token: string) => {
    const client = new Centrifuge(`wss://localhost:${tls}/connection/websocket`, { token, websocket: TrustingSocket, timeout: 30_000 });
    clients.push(client);
    client.connect();
    return client;
  };

  const writeBackend = (queueCode: string[]) => {
    const recipes = ['recipes', 'files', 'organisations'].map(codeOf);
    writeFileSync(path('chat/server/recipes.mjs'), [SURROUNDINGS, ...recipes, ...queueCode].join('\n'));
  };
  const startCopy = (port: number) =>
    example.startNode('chat/server/recipes.mjs', {
      PORT: `${port}`,
      WIBER_ADDR: cluster.ports.nodes.map((each) => `127.0.0.1:${each}`).join(),
      WIBER_APP_SECRET_FILE: join(cluster.dataRoot, 'app.secret'),
      WIBER_APP_CHECK_SECRET_FILE: path('check.secret'),
    });

  try {
    await example.install();
    await example.run(join(EXAMPLE, 'node_modules/.bin/vite'), 'build', 'chat');
    await example.run('openssl', .../sudo openssl (.*)/.exec(GUIDE)![1]!.split(' '), '-addext', 'subjectAltName=DNS:localhost');
    const secrets = [newSecret(), newSecret()];
    writeFileSync(path('check.secret'), secrets[0]!);
    writeFileSync(path('chat/server/dispatch.ts'), '');
    writeBackend([codeOf('search')]);
    cluster.environment.SSL_CERT_FILE = path('fullchain.pem');
    const flags = `--no-open --bind 127.0.0.1 --app-port ${app} --app-queue chat --app-events --app-check ${site}/check`.split(' ');
    await cluster.startGateway([...flags, '--app-check-secret-file', path('check.secret')], ['wiber', 'up']);
    await example.untilHealthy(app);
    let copies = await Promise.all(backends.map(startCopy));
    await startAppNginx(cluster, { tls, app, backends });
    const [ada, bob] = await Promise.all([tabOf('ada'), tabOf('bob')]);

    await test.step('search follows edits and deletions, and shows a user only what they can see', async () => {
      await ada.startGroup('Hiking', ['bob']);
      await ada.write('early note');
      await ada.write('note with my password');
      await expect.poll(() => example.output).toContain('indexing slowly');
      await ada.choose('password', 'Delete for everybody');
      await ada.press('Details');
      await ada.enter('Add a person', 'cy');
      await expect(ada.page.locator('#people li')).toHaveCount(3);
      await ada.press('Close');
      await ada.write('late draft');
      await ada.chooseField('late draft', 'Edit', 'late note');
      await expect.poll(() => found('/index', 'note')).toEqual(['early note', 'late note']);
      await example.untilJobsHaveEnded(['chat', 'search']);
      expect(await found('/index', 'password')).toEqual([]);
      const seen = await Promise.all(['bob', 'cy', 'eve', ''].map((user) => found('/search', 'note', user)));
      expect(seen).toEqual([['early note', 'late note'], ['late note'], [], []]);
    });

    await test.step('a deploy shares the queue, while the secret of the check changes', async () => {
      writeBackend([codeOf('search').replace(/^new Worker\("chat".*/m, ''), codeOf('shared queue')]);
      writeFileSync(path('check.secret'), secrets.join(''));
      for (const copy of copies) {
        copy.kill('SIGTERM');
        await once(copy, 'exit');
      }
      copies = await Promise.all(backends.map(startCopy));
      await ada.startConversation('dora');
      await ada.write('An unread note');
      writeFileSync(path('check.secret'), secrets[1]!);
      await ada.startConversation('assistant');
      await ada.write('A turnip');
      await expect(ada.unsent).toContainText('No turnips, please.');
      await ada.write('Hello');
      await expect(ada.messages).toHaveText(['Hello', /word by word\.$/]);
      await expect.poll(() => found('/index', 'stand-in')).toEqual([expect.stringMatching(/word by word\.$/)]);
    });

    await test.step('a photo is fetched only by those who can see its message', async () => {
      await bob.open('Hiking');
      const channel = new URLSearchParams(new URL(bob.page.url()).hash.slice(1)).get('chat')!;
      const upload = (bytes: number) =>
        ada.page.evaluate<{ file: string }>(`(async (channel, file, user, thread) => { ${codeOf('upload')}; return thread.sent; })(
          "${channel}", new File([new Uint8Array(${bytes}).fill(7)], "photo.jpg"),
          "ada", { send(data) { this.sent = data; } })`);
      await expect(upload(26 << 20)).rejects.toThrow();
      const data = await upload(3_000_000);
      const send = async (user: string, to: string): Promise<number> =>
        (await connectWith(await example.run('wiber', 'token', user)).rpc('send', { channel: to, id: 'photo', data })).data.offset;
      const offset = await send('ada', channel);
      const photo = await get('/files', { channel, offset, user: 'bob' });
      expect((await photo.body()).equals(Buffer.alloc(3_000_000, 7))).toBe(true);
      expect(photo.headers()).toMatchObject({ 'content-disposition': 'attachment; filename=photo.jpg', 'cache-control': 'private, no-store' });

      await example.run('wiber', 'rooms', 'remove', channel, 'bob');
      await example.run('wiber', 'rooms', 'add', channel, 'late');
      const statusFor = async (user: string, where = { channel, offset }) => (await get('/files', { ...where, user })).status();
      expect(await Promise.all(['cy', 'bob', 'late', 'eve', ''].map((user) => statusFor(user)))).toEqual([200, 404, 404, 404, 401]);
      expect(await statusFor('bob', { channel: 'dm:bob:eve', offset: await send('bob', 'dm:bob:eve') })).toBe(404);
      for (const where of [{ channel }, { offset }, { channel: 'a b', offset }, { channel, offset: -1 }] as Record<string, string | number>[])
        expect((await get('/files', { ...where, user: 'ada' })).status()).toBe(404);
      await example.run('wiber', 'rooms', 'delete-message', channel, `${offset}`);
      expect(await statusFor('ada')).toBe(404);
    });

    await test.step('users write only within their organisation', async () => {
      const client = connectWith(await (await get('/organisation', { user: 'acme/mo' })).text());
      const outcome = (method: string, data: object) => client.rpc(method, data).then(() => 'done', ({ code }) => code);
      const own = ['dm:acme/al:acme/mo', 'dm:acme/mo:acme/zoe'];
      const foreign = ['dm:acme/mo:other/al', 'dm:acme-2/al:acme/mo', 'dm:acme/al:acme/zoe', 'dm:acme/al:acme/mona', 'dm:acme/mo:ada'];
      for (const channel of [...own, ...foreign]) {
        const outcomes = [await outcome('send', { channel, id: '1', data: 'Hi' }), await outcome('messages', { channel }), await outcome('read', { channel, offset: 1 })];
        expect(outcomes, channel).toEqual(Array(3).fill(own.includes(channel) ? 'done' : 103));
      }
      const { conversations } = (await client.rpc('conversations', {})).data;
      expect(conversations.map((row: { with: string }) => row.with)).toEqual(['acme/zoe', 'acme/al']);
    });

    await test.step('a mail leaves once, and a deleted group leaves the index', async () => {
      await ada.open('Hiking');
      await ada.press('Details');
      await ada.press('Delete the group');
      await ada.press('Yes, delete');
      await expect.poll(() => found('/index', 'note')).toEqual(['An unread note']);
      await example.untilJobsHaveEnded(['chat', 'search', 'assistant', 'mail']);
      expect(example.mails.filter((mail) => mail.includes('dora'))).toEqual(['Mail to "dora": "1 unread message from ada"']);
    });
  } finally {
    await info.attach('output', { body: example.output });
    for (const client of clients) client.disconnect();
    await context.close();
    await example.dispose();
  }
});
