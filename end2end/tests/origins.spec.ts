// Runs the manual's example as a web app that is served from a different origin than the gateway.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { expect, test } from '../fixtures/test.ts';

const MANUAL = readFileSync(new URL('../../docs/operate/security.md', import.meta.url), 'utf8');
const EXAMPLE = /```js\n([^]*?)```/.exec(MANUAL)?.[1];

test('an allowed origin chats in three ways and resumes, and another one gets nothing', { tag: '@more' }, async ({ cluster, context }) => {
  const allowed = `http://localhost:${cluster.ports.proxy}`;
  await cluster.stopGateway('SIGKILL');
  await cluster.startGateway(['--allow-origin', allowed]);
  await cluster.startNodes();
  const script = `const gateway = '${new URL(cluster.url).origin}', token = '${cluster.token('publish')}';
    const show = (way, text) => text && document.getElementById(way).append(text, ';');`;
  const app = createServer((_, response) => {
    response.setHeader('content-type', 'text/html');
    response.end(`<p id=socket><p id=events><p id=pattern><script>${script}</script><script type=module>${EXAMPLE}</script>`);
  });
  await new Promise<void>((listens) => app.listen(cluster.ports.proxy, '127.0.0.1', listens));
  try {
    const page = await context.newPage();
    await page.goto(allowed);
    await expect(page.locator('#socket, #events')).toHaveText(['hello;', 'hello;']);
    const made = await fetch(new URL('/api/events/*/ticket', cluster.url), { method: 'POST' });
    const stream = `gateway + '/api/events/*?ticket=${((await made.json()) as { ticket: string }).ticket}'`;
    await page.evaluate(`new Promise((connected) => {
      const all = new EventSource(${stream});
      all.onmessage = (event) => show('pattern', JSON.parse(event.data).text);
      all.addEventListener('connected', () => connected());
    })`);

    await cluster.stopGateway('SIGKILL');
    await cluster.startGateway(['--allow-origin', allowed]);
    await cluster.publish('lobby', 'meanwhile');
    await expect(page.locator('#events, #pattern')).toHaveText(['hello;meanwhile;', 'meanwhile;']);

    await page.goto(`http://127.0.0.1:${cluster.ports.proxy}`);
    const outcomes = await page.evaluate(`Promise.all([
      fetch(gateway + '/api/topics/lobby/records').then(() => 'open', () => 'error'),
      ...[new EventSource(${stream}), new WebSocket(gateway.replace('http', 'ws') + '/live/records/lobby', ['wiber', 'token.' + token])]
        .map((source) => new Promise((ended) => (source.onopen = source.onerror = (event) => ended(event.type)))),
    ])`);
    expect(outcomes).toEqual(['error', 'error', 'error']);
  } finally {
    app.close();
    app.closeAllConnections();
  }
});
