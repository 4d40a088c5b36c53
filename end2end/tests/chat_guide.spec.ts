// Runs the code of docs/chat/chat.md as it is printed, but on the test's own ports.
import { execFile, spawn } from 'node:child_process';
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { promisify } from 'node:util';
import { gzipSync } from 'node:zlib';
import { expect } from '@playwright/test';
import { Centrifuge, type Options } from 'centrifuge';
import { WebSocket } from 'ws';
import { BLOCKS, codeOf, EXAMPLE, GUIDE, installLibrary, SDK } from '../fixtures/chat.ts';
import { BINARIES, Cluster, ROOT } from '../fixtures/cluster.ts';
import { test } from '../fixtures/panics.ts';
import { until } from '../fixtures/processes.ts';

const lineCount = (name: string) => codeOf(name).split('\n').length;

async function newProject(folder: string): Promise<(program: string, ...words: string[]) => Promise<unknown>> {
  await installLibrary(folder);
  const packages = /^npm install (\w.*)/m.exec(GUIDE)![1]!.split(' ');
  for (const name of [...packages, '@types']) symlinkSync(join(EXAMPLE, 'node_modules', name), join(folder, 'node_modules', name));
  const failed = (error: Error & { stdout: string }) => Promise.reject(new Error(error.message + error.stdout));
  return (program, ...words) => promisify(execFile)(join(EXAMPLE, 'node_modules/.bin', program), words, { cwd: folder }).catch(failed);
}

test("the guide's excerpts are in the example's files", { tag: '@more' }, () => {
  const lines = (code: string) => code.trim().replace(/^ +/gm, '');
  const excerpts = BLOCKS.filter(({ name }) => name.includes('/'));
  expect(excerpts.length).toBeGreaterThan(3);
  for (const { name, code } of excerpts) expect(lines(readFileSync(join(EXAMPLE, name), 'utf8')), name).toContain(lines(code));
});

test('the library adds at most 14 KB to the SDK, compressed', { tag: '@more' }, async ({}, info) => {
  const folder = info.outputPath('project');
  const run = await newProject(folder);
  const sizeOf = async (imports: string[]) => {
    const code = imports.map((name, at) => `import * as m${at} from "${name}"; globalThis.m${at} = m${at};`).join('\n');
    writeFileSync(join(folder, 'index.html'), `<script type="module">${code}</script>`);
    await run('vite', 'build');
    const [script = ''] = readdirSync(join(folder, 'dist/assets'));
    return gzipSync(readFileSync(join(folder, 'dist/assets', script))).length;
  };
  const base = await sizeOf(['centrifuge', 'react']);
  const added = (await sizeOf(['centrifuge', 'react', 'wiber/browser', 'wiber/react'])) - base;
  console.log(`The library adds ${added} bytes to ${base}.`);
  expect(added).toBeLessThan(14_000);
});

test("the guide's test of a component passes", { tag: '@more' }, async ({}, info) => {
  const folder = info.outputPath('project');
  await installLibrary(folder);
  for (const name of ['centrifuge', 'react', 'vitest', 'jsdom', 'ws', '@testing-library']) symlinkSync(join(SDK, 'node_modules', name), join(folder, 'node_modules', name));
  writeFileSync(join(folder, 'lines.test.tsx'), codeOf('lines.test.tsx'));
  writeFileSync(join(folder, 'package.json'), '{}');
  const env = { ...process.env, PATH: BINARIES + delimiter + process.env.PATH, FORCE_COLOR: '0', NO_COLOR: '1' };
  const { stdout } = await promisify(execFile)(join(SDK, 'node_modules/.bin/vitest'), ['run'], { cwd: folder, env });
  expect(stdout).toMatch(/Tests +1 passed/);
});

test('the library loads from an import map', { tag: '@more' }, async ({ page }, info) => {
  const folder = info.outputPath('project');
  await newProject(folder);
  const imports = { centrifuge: '/centrifuge/build/index.mjs', 'wiber/browser': '/wiber/dist/browser.mjs' };
  const body = `<script type="importmap">${JSON.stringify({ imports })}</script>`;
  await page.route('**/*', (route) => {
    const { pathname } = new URL(route.request().url());
    return route.fulfill(pathname === '/' ? { body, contentType: 'text/html' } : { path: join(folder, 'node_modules', pathname), contentType: 'text/javascript' });
  });
  await page.goto('http://localhost/');
  expect(await page.evaluate(`import("wiber/browser").then(({ conversation }) => conversation("bob", "ada"))`)).toBe('dm:ada:bob');
});

test("the guide's whole chat works, and so does its code for the plain SDK", { tag: '@more' }, async ({ context }, info) => {
  expect(lineCount('index.html') + lineCount('main.tsx')).toBeLessThanOrEqual(60);
  expect(lineCount('server.mjs')).toBeLessThanOrEqual(15);
  const cluster = await Cluster.create(info.parallelIndex);
  const { proxy: port, extraNode: appPort } = cluster.ports;
  const onOwnPorts = (text: string) => text.replace(/\b8000\b/, `${appPort}`).replace(/\b3000\b/, `${port}`);
  const folder = join(cluster.folder, 'project');
  mkdirSync(folder);
  symlinkSync(cluster.dataRoot, join(folder, '.data'));
  const run = await newProject(folder);
  for (const name of ['index.html', 'main.tsx', 'server.mjs']) writeFileSync(join(folder, name), onOwnPorts(codeOf(name)));
  const [, inReadme] = /^```tsx\n(.*?)^```/ms.exec(readFileSync(join(ROOT, 'README.md'), 'utf8'))!;
  writeFileSync(join(folder, 'readme.tsx'), inReadme!);
  await run('tsc', ...'--strict --noEmit --jsx react-jsx --module preserve --target es2022 main.tsx readme.tsx'.split(' '));
  await run('vite', 'build');

  let backend: ReturnType<typeof spawn> | undefined;
  let client: Centrifuge | undefined;
  try {
    await cluster.startGateway(['--no-open', ...onOwnPorts(/^npx wiber up (.*)/m.exec(GUIDE)![1]!).split(' ')], ['wiber', 'up']);
    backend = spawn('node', ['server.mjs'], { cwd: folder, stdio: 'inherit' });
    const url = `http://127.0.0.1:${port}`;
    await until('the backend answers', () => fetch(url).catch(() => undefined), 30_000);
    const [ada, bob] = [await context.newPage(), await context.newPage()];
    await ada.goto(`${url}/?user=ada`);
    await bob.goto(`${url}/?user=bob`);
    await ada.getByPlaceholder('Write to').fill('bob');
    await ada.keyboard.press('Enter');
    await ada.getByLabel('Message').fill('Lunch at noon?');
    await ada.keyboard.press('Enter');
    await expect(bob.getByRole('heading')).toHaveText('bob is connected, with 1 unread');
    await bob.getByRole('button', { name: 'ada (1) Lunch at noon?' }).click();
    await expect(bob.getByRole('heading')).toHaveText('bob is connected, with 0 unread');
    await bob.getByLabel('Message').fill('Yes');
    await expect(ada.getByText('bob is typing…')).toBeVisible();
    await bob.keyboard.press('Enter');
    await expect(ada.locator('main p')).toHaveText(['ada: Lunch at noon?', 'bob: Yes']);

    const patient = await context.newPage();
    await patient.route('**/token*', (route) => route.fulfill({ status: 502 }), { times: 1 });
    await patient.goto(url);
    await expect(patient.getByRole('heading')).toContainText('ada is connected');

    const forger = await context.newPage();
    const token = await (await fetch(`${url}/token?user=eve`, { method: 'POST' })).text();
    await forger.route('**/token*', (route) => route.fulfill({ body: token.replace(/[^.]+$/, 'A'.repeat(43)) }));
    await forger.goto(url);
    await expect(forger.getByRole('alert')).toContainText('invalid token');

    const shown = new Set<string>();
    const show = (...values: unknown[]) => shown.add(JSON.stringify(values));
    const given = {
      Centrifuge: function (address: string, options: Partial<Options>) {
        return (client = new Centrifuge(address, { ...options, websocket: WebSocket }));
      },
      url: `ws://127.0.0.1:${appPort}/connection/websocket`,
      getToken: async () => (await fetch(`${url}/token?user=bob`, { method: 'POST' })).text(),
      ...{ me: 'bob', channel: 'dm:ada:bob', readUpTo: 2 },
      ...{ showRows: show, showRow: show, showPage: show, showRecord: show },
    };
    await new Function(...Object.keys(given), `return (async () => {${codeOf('plain SDK')}})()`)(...Object.values(given));
    await expect(ada.locator('main p').last()).toHaveText('bob: Hi');
    for (const part of ['"read_by_other"', '"more_before"', '"data":"Hi"']) await expect.poll(() => [...shown].join()).toContain(part);
  } finally {
    client?.disconnect();
    backend?.kill();
    await cluster.dispose();
  }
});
