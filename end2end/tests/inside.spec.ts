// Tests a node's page, the indicators for Raft's invariants, and the dashboard's terminal.
import { appendFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { leaderOf } from '../fixtures/admin.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { Publisher } from '../fixtures/publisher.ts';
import { expect, test } from '../fixtures/test.ts';

// Turn tracing off, because a snapshot of 10,000 lines would block the page while a test measures its frames.
test.use({ trace: 'off' });

test.use({ gatewayOptions: ['--allow-faults'] });
const SOON = { timeout: 10_000 };

test('a node’s page shows its log, names a slow disk, and outlives the node', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  const leader = await cluster.startNodes();
  const id = cluster.ids.find((one) => one !== leader)!;
  await request.post('/dm/orders', { data: { message: 'secret body', message_id: '<u>first</u>' } });
  let html = '';
  await expect.poll(async () => (html = await (await request.get(`/nodes/${leader}`)).text()), SOON).toContain('&lt;u&gt;first');
  expect(html).not.toContain('secret body');
  expect(await (await request.get('/nodes/n9')).text()).toContain('There is no such node');

  const publisher = new Publisher(cluster.url, 'orders');
  const log = page.getByRole('region', { name: 'Its log' });
  try {
    await dashboard.open(`/nodes/${leader}?index=1`);
    await expect(log).toContainText('the members are n1, n2, n3');
    await expect(log).toContainText('orders <u>first</u>');
    await expect(page.getByRole('region', { name: 'Its files' })).toContainText('being written');
    await expect(page.getByRole('region', { name: 'Its peers' }).getByText('answers')).toHaveCount(2);
    await log.getByLabel('around entry').fill('9,000,000');
    await page.keyboard.press('Enter');
    await expect(log).toContainText('There is no entry 9,000,000');
    await page.goBack();
    await page.getByRole('navigation', { name: 'Nodes' }).getByRole('link', { name: id }).click();
    await expect(log.locator('[aria-current="true"]')).toHaveText('1');
    await expect(page.getByRole('region', { name: 'Its membership' })).toContainText(`${id} is a voter`);
    await expect(dashboard.terminal(id)).toContainText('follows');

    await request.post('/api/faults', { data: { kind: 'disk', node: id, amount: 120 } });
    await expect(dashboard.headline).toContainText('its disk is slow', SOON);
    await expect(page.locator('.multiples .alarm[data-selected="true"]')).toContainText(`${id} slow`);
    await expectGoodLooks(page, 'node-slow-disk');
    await page.getByRole('link', { name: 'Cluster', exact: true }).click();
    await expect(dashboard.row(id)).toContainText('slow disk');
    await page.goBack();
    await request.post('/api/faults/heal');
    await expect(dashboard.headline).toContainText('no trouble found', SOON);
  } finally {
    await publisher.stop();
  }

  // Allow a failed request for the log, because one can be in flight when the node is killed.
  expectedConsole.push(/\/log\b/);
  await dashboard.act(id, 'kill');
  await expect(dashboard.headline).toContainText(`${id} is stopped`);
  await expect(log).toContainText('from its last report');
  await expectGoodLooks(page, 'node-stopped');
});

test('the lights turn green with their first checks and stay so through failures', async ({ cluster, dashboard, page, request }) => {
  const lights = (state: string) => page.locator(`.invariants [data-state="${state}"]`);
  await dashboard.open('/faults');
  await expect(lights('not checked yet')).toHaveCount(5);
  await cluster.startNodes();
  const publisher = new Publisher(cluster.url, 'orders');
  const post = async (path: string, data?: object) => expect(await request.post(path, { data })).toBeOK();
  const progress = () => {
    const wanted = publisher.acknowledged.length + 15;
    return expect.poll(() => publisher.acknowledged.length, SOON).toBeGreaterThan(wanted);
  };
  try {
    await expect(lights('holds')).toHaveCount(5, SOON);
    for (const kind of ['cut', 'freeze', 'restart']) {
      const node = (await leaderOf(cluster.ports.nodes)).id;
      const others = cluster.ids.filter((id) => id !== node);
      if (kind === 'restart') await post(`/api/nodes/${node}/restart`);
      else if (kind === 'freeze') await post('/api/faults', { kind, node, amount: 1 });
      else for (const to of others) await post('/api/faults', { kind, node, to, amount: 1 });
      if (kind !== 'restart') await leaderOf(others.map((id) => cluster.port(id)));
      await post('/api/faults/heal');
      await progress();
    }
    await expect(await request.delete('/api/topics/orders')).toBeOK();
    await progress();
  } finally {
    await publisher.stop();
  }
  const report = (await (await request.get('/api/invariants')).json()) as { lights: { violation: unknown }[] };
  expect(report.lights.filter((light) => light.violation)).toEqual([]);

  // Fake a violation in the answer, because correct nodes never break an invariant.
  const facts = 'The committed entry 3 has term 1 and checksum 0a1b2c3d on n1, but term 2 and checksum 99887766 on n2.';
  const at_ms = Date.now();
  report.lights[1]!.violation = { at_ms, facts, nodes: ['n1', 'n2'], log_index: 3 };
  await page.route('**/api/invariants', (route) => route.fulfill({ json: report }));
  await expect(lights('broken')).toContainText(facts, SOON);
  await expect(lights('broken').getByRole('link', { name: 'the events' })).toHaveAttribute('href', `/timeline?at=${at_ms}`);
  await expectGoodLooks(page, 'invariants-broken');
  await page.getByRole('link', { name: 'entry 3 on n2' }).click();
  await expect(page.locator('.log-entries [aria-current="true"]')).toHaveText('3');
});

test('a terminal takes 5,000 lines a second, searches them and fills the window', async ({ cluster, dashboard, page, context }) => {
  await cluster.startNodes();
  await dashboard.open('/terminals');
  const screen = dashboard.terminal('n1');
  const lines = screen.locator('.block > div');
  const button = (name: string) => page.locator('.tty[data-node="n1"] header').getByRole('button', { name });
  await page.getByRole('button', { name: '10,000' }).click();
  await expect(page).toHaveURL(/lines=10000/);
  await expect(page.locator('.tty[data-link="live"]')).toHaveCount(3);

  // Use an element handle instead of a locator. A locator visits every element of the page, which takes seconds with
  // 10,000 lines.
  const element = (await screen.elementHandle())!;
  await page.getByRole('searchbox').focus();
  const gaps = await page.evaluateHandle(() => {
    const gaps: number[] = [];
    const frame = (before: number) => requestAnimationFrame((now) => (gaps.push(now - before), frame(now)));
    requestAnimationFrame(frame);
    return gaps;
  });
  const printFrameGaps = async (what: string) => {
    const sorted = (await gaps.evaluate((gaps) => gaps.splice(0))).sort((a, b) => a - b).map(Math.round);
    console.log(`${what}: median gap between frames ${sorted[sorted.length >> 1]} ms, longest ${sorted.at(-1)} ms`);
  };
  const line = (n: number) => `\x1b[2m12:03:04.567\x1b[0m \x1b[32m INFO\x1b[0m storage flushed Batch ${n} of the flood\n`;
  const started = Date.now();
  for (let n = 0; n < 15_000; n += 100) {
    appendFileSync(cluster.consoleLog('n1'), Array.from({ length: 100 }, (_, i) => line(n + i)).join(''));
    await delay(Math.max(0, started + n / 5 - Date.now()));
  }
  await printFrameGaps('5,000 lines a second');
  const shown = () =>
    element.evaluate((screen) => {
      const lines = screen.querySelectorAll('.block > div');
      const isAtEnd = screen.scrollHeight - screen.scrollTop - screen.clientHeight < 6;
      return [lines.length, lines[lines.length - 1]?.textContent, isAtEnd];
    });
  await expect.poll(shown, SOON).toEqual([10_000, expect.stringContaining('Batch 14999 '), true]);
  await element.evaluate(async (screen, gaps) => {
    await new Promise(requestAnimationFrame);
    await new Promise(requestAnimationFrame);
    gaps.length = 0;
    for (let step = 0; step < 30; step++) {
      screen.scrollTop -= 400;
      await new Promise(requestAnimationFrame);
    }
  }, gaps);
  await printFrameGaps('scrolling through 10,000 lines');

  await page.keyboard.insertText('batch 123');
  await page.keyboard.type('4');
  await expect(lines).toHaveCount(10);
  await expect(screen.locator('mark').first()).toHaveText('Batch 1234');
  await context.grantPermissions(['clipboard-read', 'clipboard-write']);
  await button('copy').click();
  await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toMatch(/^(12:03.* flood\n){10}$/);
  await page.getByRole('button', { name: 'wrap' }).click();
  await expect(lines.first()).toHaveCSS('white-space', 'pre');
  await expectGoodLooks(page, 'terminals-search');

  await button('full screen').click();
  await expect(dashboard.terminal('n2')).toBeHidden();
  const box = (await screen.boundingBox())!;
  expect([box.width > 1_400, box.height > 780]).toEqual([true, true]);
  await page.keyboard.press('Escape');
  await expect(dashboard.terminal('n2')).toBeVisible();
  await expect(button('full screen')).toBeFocused();
  await button('clear').click();
  await expect(lines).toHaveCount(0);
});

test('a terminal has no socket for a remote node or in a hidden tab', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  const detail = 'n3 runs on another machine, so its log can only be read there.';
  let [refused, open] = [0, 0];
  await page.routeWebSocket(/n3\/logs/, (socket) => {
    refused++;
    socket.send(JSON.stringify({ event: 'unavailable', detail }));
    void socket.close();
  });
  page.on('websocket', (socket) => {
    if (!socket.url().includes('/logs')) return;
    open++;
    socket.on('close', () => open--);
  });
  await dashboard.open('/terminals');
  await expect(dashboard.terminal('n3')).toContainText(detail);
  appendFileSync(cluster.consoleLog('n1'), 'while visible\n');
  await expect(dashboard.terminal('n1')).toContainText('while visible');
  await expect(page.locator('.tty[data-node="n3"]')).toHaveAttribute('data-link', 'idle');
  expect([refused, open]).toEqual([1, 2]);

  const hide = (value: boolean) =>
    page.evaluate((value) => {
      Object.defineProperty(document, 'hidden', { value, configurable: true });
      document.dispatchEvent(new Event('visibilitychange', { bubbles: true }));
    }, value);
  await hide(true);
  await expect.poll(() => open).toBe(0);
  appendFileSync(cluster.consoleLog('n1'), 'while hidden\n');
  await hide(false);
  await expect(dashboard.terminal('n1')).toContainText('while hidden');
  await expect(dashboard.terminal('n1').getByText('while visible')).toHaveCount(1);
});
