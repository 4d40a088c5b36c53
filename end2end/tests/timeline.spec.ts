// Tests the Timeline page: its arrows match real events, every view has a URL, and past events stay reachable under
// load.
import { readFileSync } from 'node:fs';
import type { Page } from '@playwright/test';
import { Trace, type TraceEvent } from '../fixtures/admin.ts';
import { ask } from '../fixtures/line.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { Publisher } from '../fixtures/publisher.ts';
import { expect, test } from '../fixtures/test.ts';

test.use({ gatewayOptions: ['--allow-faults'] });

const choose = (page: Page, group: string, name: string) =>
  page.getByRole('group', { name: group, exact: true }).getByText(name, { exact: true }).click();
const pixels = (page: Page) => page.locator('canvas').evaluate((canvas: HTMLCanvasElement) => canvas.toDataURL());

async function exported(page: Page, format: string): Promise<string> {
  const [download] = await Promise.all([page.waitForEvent('download'), choose(page, 'export', format)]);
  return readFileSync(await download.path(), 'utf8');
}

test('every arrow matches the send and the receive in the events of the two nodes', { tag: '@main' }, async ({
  cluster,
  dashboard,
}) => {
  await cluster.startNodes();
  const traces = cluster.ports.nodes.map((port) => new Trace(port));
  await dashboard.open('/timeline');
  for (let n = 1; n <= 5; n++) await cluster.publish('lobby', `message ${n}`);
  await expect.poll(() => exported(dashboard.page, 'JSON')).toContain('"offset":5');
  const light = await pixels(dashboard.page);
  await dashboard.page.emulateMedia({ colorScheme: 'dark' });
  await expect.poll(async () => (await pixels(dashboard.page)) === light).toBe(false);
  await expectGoodLooks(dashboard.page, 'timeline-live');
  await dashboard.pause();
  await expect(dashboard.arrowElements('append')).not.toHaveCount(0);
  const arrows = await dashboard.arrows();

  // The test's own event streams from the nodes can lag behind the gateway's. Wait until they contain the events for
  // every arrow.
  const key = (event: TraceEvent) => `${event.kind} ${event.node} ${event.rpc!.id} ${event.rpc!.leg}`;
  const byKey = new Map<string, TraceEvent>();
  await expect(async () => {
    for (const event of traces.flatMap((trace) => trace.events.splice(0))) {
      if (event.rpc) byKey.set(key(event), event);
    }
    for (const arrow of arrows) {
      expect(byKey.has(`send ${arrow.from} ${arrow.rpcId} ${arrow.leg}`)).toBe(true);
      expect(byKey.has(`receive ${arrow.to} ${arrow.rpcId} ${arrow.leg}`)).toBe(true);
    }
  }, 'events of every arrow').toPass({ timeout: 30_000 });
  for (const trace of traces) await trace.stop();

  for (const arrow of arrows) {
    const send = byKey.get(`send ${arrow.from} ${arrow.rpcId} ${arrow.leg}`)!;
    const receive = byKey.get(`receive ${arrow.to} ${arrow.rpcId} ${arrow.leg}`)!;
    expect({ ...arrow }).toEqual({
      rpcId: send.rpc!.id,
      leg: send.rpc!.leg,
      kind: send.rpc!.kind,
      from: receive.peer,
      to: send.peer,
      sendLamport: send.lamport,
      receiveLamport: receive.lamport,
    });
    expect(receive.rpc).toEqual(send.rpc);
    expect(receive.lamport, 'Lamport time of the receive').toBeGreaterThan(send.lamport);
  }
  // Check three things: each message has exactly one arrow, both requests and responses appear, and all three nodes
  // send.
  expect(new Set(arrows.map((arrow) => `${arrow.rpcId} ${arrow.leg}`)).size).toBe(arrows.length);
  expect(new Set(arrows.map((arrow) => arrow.leg))).toEqual(new Set(['request', 'response']));
  expect(new Set(arrows.map((arrow) => arrow.from)).size).toBeGreaterThanOrEqual(3);
});

test('zoom, filters and the selection are in the URL, and the diagram exports', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await cluster.publish('rare', 'once');
  for (let n = 1; n <= 12; n++) await cluster.publish('lobby', `message ${n}`);
  await dashboard.open('/timeline');
  await page.getByRole('group', { name: 'Space-time diagram' }).press('ArrowLeft');
  await expect(page).toHaveURL(/at=.*event=/);
  const first = page.url();
  await page.keyboard.press('ArrowLeft');
  await expect(page).not.toHaveURL(first);
  await page.keyboard.press('ArrowRight');
  await expect(page).toHaveURL(first);
  await page.keyboard.press('Escape');

  const arrows = dashboard.arrowElements();
  const before = await arrows.count();
  await choose(page, 'zoom', 'in');
  await expect.poll(() => arrows.count()).toBeLessThan(before);
  await choose(page, 'nodes', 'n3');
  await choose(page, 'show', 'flush');
  await expect(page).toHaveURL(/zoom=200&hide=flush,reads,heartbeats&without=n3/);
  await expect(page.locator('[data-from=n3], [data-to=n3], .image .flush')).toHaveCount(0);
  for (let n = 0; n < 3; n++) await page.goBack();
  await expect(arrows).toHaveCount(before);
  await page.goForward();
  await expect(page.locator('.zoom-level')).toHaveText('200%');
  await choose(page, 'zoom', 'out');

  const shown = await page.locator('.shown').innerText();
  await page.mouse.move(400, 450);
  await page.mouse.down();
  await page.mouse.move(700, 450, { steps: 3 });
  await page.mouse.up();
  await expect(page.locator('.shown')).not.toHaveText(shown);

  await page.getByLabel('topic', { exact: true }).fill('rare');
  await page.keyboard.press('Enter');
  await expect(page).toHaveURL(/topic=rare/);
  await expect(dashboard.arrowElements('append')).toHaveCount(4);
  await page.locator('.image .deliver').click({ force: true });
  await expect(page.getByRole('link', { name: 'Follow this message' })).toHaveAttribute('href', /topic=rare&offset=1/);

  const events = JSON.parse(await exported(page, 'JSON')) as { topic?: string }[];
  expect(new Set(events.flatMap((event) => event.topic ?? []))).toEqual(new Set(['rare']));
  const [pattern, , ...lines] = (await exported(page, 'ShiViz')).split('\n');
  const parsed = [...lines.join('\n').matchAll(new RegExp(pattern!, 'g'))].map((match) => match.groups!);
  expect(parsed).toHaveLength(events.length);
  const counts: Record<string, number> = {};
  for (const { host, clock } of parsed) {
    counts[host!] = (counts[host!] ?? 0) + 1;
    expect(JSON.parse(clock!)[host!]).toBe(counts[host!]);
  }
  const stroke = await arrows.first().evaluate((arrow) => getComputedStyle(arrow).stroke);
  await page.goto(`data:image/svg+xml,${encodeURIComponent(await exported(page, 'SVG'))}`);
  await expect(page.locator('parsererror')).toHaveCount(0);
  await expect(arrows.first()).toHaveCSS('stroke', stroke);
});

test('an election stays reachable under load, and a restart explains its jump', async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  await dashboard.open('/timeline');
  const elections = page.getByRole('group', { name: 'Elections' }).getByRole('link');
  await expect(elections).toHaveCount(1);
  await page.request.post(`/api/nodes/${leader}/kill`, { failOnStatusCode: true });
  await expect(elections).toHaveCount(2);
  await expect(page.locator('.election-marks i')).toHaveCount(2);
  await page.request.post(`/api/nodes/${leader}/start`, { failOnStatusCode: true });
  await expect(page.locator('.oddities')).toContainText(`jumps because ${leader} restarted`);
  await dashboard.pause();
  await expect(page.locator('.image')).toContainText(/t counts from.*after the jump, from\s*16,7\d\d,000/);
  const ticks = await page.locator('.image .axis-number').allTextContents();
  expect(ticks.join(' ')).toMatch(/^(\+(\d,)?\d+\s*){3,}$/);
  const numbers = ticks.map((tick) => Number(tick.replace(',', '')));
  expect(numbers).toEqual([...numbers].sort((a, b) => a - b));
  await expectGoodLooks(page, 'timeline-jump');
  await dashboard.press('go live');

  // These messages push the election out of the live view's trace.
  const publisher = new Publisher(cluster.url, 'load');
  try {
    await expect.poll(() => publisher.acknowledged.length).toBeGreaterThan(80);
    const link = (await elections.last().getAttribute('href'))!;
    expect(await (await page.request.get(link)).text(), 'rendered by the server').toContain('Replay this election');
    await dashboard.open(link);
  } finally {
    await publisher.stop();
  }
  await expect(page.locator('.selected-event h3')).toContainText('leads term');
  await expect(page.locator('.image .selected')).toBeInViewport();
  await expectGoodLooks(page, 'timeline-election');

  await page.getByRole('slider').press('Home');
  await expect(page.locator('.shown')).toContainText('The trace begins later');
  await page.getByRole('slider').press('End');
  await expect(page).toHaveURL(/\/timeline$/);
  await expect(page.locator('canvas')).toBeVisible();
  await choose(page, 'show', 'heartbeats');
  await expect(page.locator('.shown')).toContainText('Sampled: at least');
});

test('reads leave a message on the timeline, and are shown on request', async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  const follower = cluster.port(cluster.ids.find((id) => id !== leader)!);
  await dashboard.open('/timeline');
  await cluster.publish('lobby', 'stay');
  for (let n = 0; n < 40; n++) await ask(follower, 'READ lobby --last 1 --strong', /^OK/);
  await choose(page, 'show', 'reads');
  await expect.poll(() => exported(page, 'JSON')).toMatch(/^(?!.*lobby).*read_index/s);
  await dashboard.open('/timeline');
  await expect.poll(() => exported(page, 'JSON')).toMatch(/^(?!.*read_index).*lobby/s);
});

test('read markers and a replay leave room for what the user did', async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  const follower = cluster.ids.find((id) => id !== leader)!;
  const post = (path: string, data?: object) => page.request.post(`/api/${path}`, { data, failOnStatusCode: true });
  const image = page.locator('.image');
  for (const offset of [1, 2]) {
    await post('conversations/messages', { from: 'bob', to: 'ada', text: 'Lunch?' });
    await post('conversations/read', { person: 'ada', with: 'bob', offset });
    await post('conversations/read', { person: 'bob', with: 'ada', offset });
  }
  await dashboard.open('/timeline');
  await expect.poll(() => exported(page, 'JSON')).toContain('"offset":2');
  await choose(page, 'show', 'reads');
  await expect.poll(() => exported(page, 'SVG')).toContain('a read marker');
  await choose(page, 'show', 'reads');
  await expect(async () => {
    const events = JSON.parse(await exported(page, 'JSON')) as TraceEvent[];
    const kinds = events.filter(({ node }) => node === leader).map(({ kind }) => kind);
    const round = kinds.slice(kinds.lastIndexOf('append'));
    expect(round).toContain('deliver');
    expect(round.filter((kind) => kind === 'send').length).toBeLessThanOrEqual(6);
  }).toPass({ timeout: 30_000 });
  await expectGoodLooks(page, 'timeline-markers');

  for (let n = 0; n < 600; n++) await cluster.publish('lobby', `message ${n}`);
  await post(`nodes/${follower}/kill`);
  await post(`nodes/${follower}/start`);
  // Wait for the role event in the export, because the role's label is drawn only if there is space for it.
  await expect.poll(() => exported(page, 'JSON')).toContain('"kind":"role"');
  await expect.poll(() => exported(page, 'SVG')).toContain('replays its log');
  await dashboard.pause();
  await expect(image).toContainText(`${follower} restarted`);
  await expect(image).toContainText('replays its log');
  await expectGoodLooks(page, 'timeline-replay');
});

test('the slider leads back to the live view from a pause at its right end', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open(`/timeline?at=${Date.now() + 60_000}.000`);
  await page.getByRole('slider').press('End');
  await expect(page).toHaveURL(/\/timeline$/);
});

test('a false clock leaves every node in the raw view', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open('/timeline?axis=raw');
  for (const [skew_ms, said] of [
    [-3 * 86_400_000, /n3’s clock is 3\sd.* behind/],
    [5_000, /n3’s clock is 5.0\ss ahead/],
  ] as const) {
    await page.request.post('/api/fn/clock_fault', { data: { node: 'n3', skew_ms }, failOnStatusCode: true });
    // Retry until the paused diagram shows the clock difference. The nodes send their events independently, so some
    // events can still be missing when the test pauses the page.
    await expect(async () => {
      await page.getByRole('slider').press('End');
      for (let n = 1; n <= 3; n++) await cluster.publish('lobby', `message ${n}`);
      await expect(page.locator('.oddities')).toContainText(said, { timeout: 1_000 });
      await page.locator('.timeline').getByRole('button', { name: 'pause' }).click();
      await expect(page.locator('.image')).toContainText('clocks differ', { timeout: 1_000 });
      for (const id of cluster.ids) await expect(page.locator(`[data-from=${id}]`).first()).toBeInViewport({ timeout: 1_000 });
    }).toPass({ timeout: 30_000 });
  }
  await expectGoodLooks(page, 'timeline-false-clock');
});
