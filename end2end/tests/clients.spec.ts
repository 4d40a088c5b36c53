// The gateway with the tools of other projects: two generators of clients, and Vite's proxy.
import { execFile, spawn } from 'node:child_process';
import { copyFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { expect, test } from '../fixtures/test.ts';

const CLIENTS = resolve(import.meta.dirname, '../clients');
const PYTHON_TOOLS = process.env.WIBER_PYTHON_TOOLS;
const PATH = [join(CLIENTS, 'node_modules/.bin'), PYTHON_TOOLS, process.env.PATH].filter(Boolean).join(':');
const env = { ...process.env, PATH, no_proxy: '*' };

/** Runs a shell command that must succeed, and returns its output. */
async function run(cwd: string, command: string): Promise<string> {
  return (await promisify(execFile)('sh', ['-c', `${command} >&2`], { cwd, env })).stderr;
}

test('the client of openapi-typescript publishes and reads', async ({ cluster }) => {
  test.slow();
  await cluster.startNodes();
  for (const name of ['calls.ts', 'package.json']) copyFileSync(join(CLIENTS, name), join(cluster.folder, name));
  symlinkSync(join(CLIENTS, 'node_modules'), join(cluster.folder, 'node_modules'));
  await run(cluster.folder, `openapi-typescript ${cluster.url}/api/openapi.json -o wiber.ts`);
  await run(cluster.folder, `tsc --strict --skipLibCheck --module nodenext --typeRoots '${CLIENTS}/../node_modules/@types' calls.ts`);
  await run(cluster.folder, `node calls.js ${cluster.url}`);
});

test('the client of openapi-python-client publishes and reads', async ({ cluster }) => {
  test.skip(!PYTHON_TOOLS && process.env.CI !== 'true', 'it needs Python 3.11 with venv');
  test.slow();
  await cluster.startNodes();
  copyFileSync(join(CLIENTS, 'calls.py'), join(cluster.folder, 'calls.py'));
  await run(cluster.folder, `openapi-python-client generate --url ${cluster.url}/api/openapi.json --meta none --fail-on-warning`);
  await run(CLIENTS, 'ruff check --no-cache calls.py');
  await run(cluster.folder, 'mypy --strict --follow-imports silent calls.py');
  await run(cluster.folder, `python calls.py ${cluster.url} ${cluster.token('publish')}`);
});

test("behind Vite's proxy, the refusal names the option that makes it work", async ({ cluster, context }) => {
  test.slow();
  const origin = `http://127.0.0.1:${cluster.ports.proxy}`;
  const proxy = { '/api': cluster.url, '/live': { target: cluster.url, ws: true } };
  const server = { host: '127.0.0.1', port: cluster.ports.proxy, strictPort: true, watch: null, proxy };
  writeFileSync(join(cluster.folder, 'vite.config.mjs'), `export default ${JSON.stringify({ server })}`);
  writeFileSync(join(cluster.folder, 'index.html'), '<title>app</title>');
  const vite = spawn('vite', { cwd: cluster.folder, env, stdio: ['pipe', 'ignore', 'inherit'] });
  try {
    await expect(() => fetch(origin)).toPass({ timeout: 60_000 });
    const page = await context.newPage();
    await page.goto(origin);
    const publish = () =>
      page.evaluate(async (token) => {
        const headers = { authorization: `Bearer ${token}` };
        return (await fetch('/api/topics/lobby/records', { method: 'POST', headers, body: 'hello' })).text();
      }, cluster.token('publish'));
    expect(await publish()).toContain(`--allow-origin ${origin}`);

    await cluster.stopGateway('SIGKILL');
    await cluster.startGateway(['--allow-origin', origin]);
    await cluster.startNodes();
    expect(await publish()).toContain('"offset":1');
    for (const source of ["EventSource('/api/events", "WebSocket('/live/records"]) {
      const first = `new Promise((got) => (new ${source}/lobby?start=true').onmessage = ({ data }) => data.includes('"text"') && got(data)))`;
      expect(await page.evaluate(first)).toContain('hello');
    }
  } finally {
    vite.kill('SIGKILL');
  }
});
