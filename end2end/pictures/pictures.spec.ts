// Takes the manual's screenshots from a running cluster: `./dev pictures`.
import { resolve } from 'node:path';
import { Publisher } from '../fixtures/publisher.ts';
import { expect, test } from '../fixtures/test.ts';

const FOLDER = resolve(import.meta.dirname, '../../docs/pictures');
const CONVO = 'dm:ada:grace';

test.use({ deviceScaleFactor: 1.5 });

test('screenshots of the Cluster and Timeline pages', async ({ cluster, dashboard }) => {
  const { page } = dashboard;
  const leader = await cluster.startNodes();
  await dashboard.openConversation(CONVO, 'ada');
  await dashboard.send('Lunch?');
  await page.request.post(`/dm/${CONVO}`, { data: { message: 'grace: At noon.', message_id: 'dashboard-1' } });
  // A failover, so that the pages have events to show.
  const api = (path: string) => fetch(`${cluster.url}/cluster/node/${leader}/${path}`, { method: 'POST' });
  await api('kill');
  await dashboard.expectLeader({ leaderAmong: cluster.ids.filter((id) => id !== leader) });
  await cluster.publish('orders', 'an order');
  await dashboard.send('On my way.');
  await expect(page.locator('.marked.safe')).toHaveCount(2);

  const picture = async (name: string, colorScheme: 'light' | 'dark') => {
    await page.emulateMedia({ colorScheme, reducedMotion: 'reduce' });
    await page.mouse.move(0, 0);
    await page.screenshot({ path: `${FOLDER}/${name}-${colorScheme}.png` });
  };
  await page.evaluate(() => window.scrollTo(0, 0));
  for (const theme of ['dark', 'light'] as const) await picture('cluster', theme);
  await api('restart');
  await dashboard.expectStanding(leader, 'follower');
  const publisher = new Publisher(cluster.url, 'orders');
  await expect(async () => expect(publisher.acknowledged.length).toBeGreaterThan(120)).toPass();
  await dashboard.open('/timeline');
  await dashboard.pause();
  await expect(dashboard.arrowElements('append')).not.toHaveCount(0);
  await picture('timeline', 'light');
  await publisher.stop();
  await cluster.publish('dm:ada:alan', 'alan: Lunch at noon?');
  await dashboard.open('/messages?as=ada&with=grace&as2=grace&with2=ada');
  await expect(page.getByText('read', { exact: true })).toHaveCount(3);
  await picture('messages', 'light');
});

test('screenshot of a person with a report', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  const post = async (path: string, data: object) => expect(await request.post(path, { data })).toBeOK();
  for (const user of ['ada', 'bob', 'cleo', 'max']) await request.put(`/api/rooms/square/participants/${user}`);
  await post('/api/conversations/messages', { from: 'max', to: 'bob', text: 'Did you see my offer?' });
  const talk = [['ada', 'Who comes to the market?'], ['bob', 'I do, at ten.'], ['max', 'Cheap pills, only today!'], ['cleo', 'Not again.']];
  for (const [from, text] of talk) await post('/api/conversations/messages', { from, room: 'square', text });
  await request.put('/api/rooms/square', { data: { data: { title: 'Town Square' } } });
  await post('/api/chat/report', { user: 'cleo', channel: 'square', offset: 3, reason: 'He posts this every day.', queue: 'reports' });
  await request.put('/api/users/bob/blocks/max');
  await page.setViewportSize({ width: 1280, height: 680 });
  await dashboard.open('/people/person?name=max');
  await expect(page.locator('.reported')).toContainText('pills');
  await page.screenshot({ path: `${FOLDER}/person-light.png` });
});

test('screenshots of the sample traffic', async ({ cluster, dashboard, page }) => {
  test.setTimeout(300_000);
  await cluster.startNodes();
  await dashboard.open('/queues');
  await dashboard.press('Start sample traffic');
  await dashboard.attention.getByRole('link', { name: 'parked key' }).click();
  await expect(page.getByRole('region', { name: 'Parked keys' })).toContainText(/1[4-9]\sjobs/, { timeout: 55_000 });
  const lanes = (await page.getByRole('region', { name: 'Who gets the workers' }).boundingBox())!;
  const clip = { x: 0, y: 0, width: 1440, height: lanes.y + lanes.height + 16 };
  await page.screenshot({ path: `${FOLDER}/group-light.png`, fullPage: true, clip });
  await page.getByRole('link', { name: 'job 12' }).first().click();
  await expect(page.getByText('It holds up')).toBeVisible();
  await page.screenshot({ path: `${FOLDER}/life-light.png`, fullPage: true });

  await page.keyboard.type('gq');
  // Wait for the schedule's third run, which fails and becomes a dead job. By then the slow version of the mailer is
  // deployed too.
  await expect(page.getByRole('link', { name: /^dead, / })).toBeVisible({ timeout: 150_000 });
  await expect(page.getByRole('main')).toContainText('1.5.0', { timeout: 90_000 });
  await expect(dashboard.headline).toContainText('attention');
  const picture = async (name: string, path: string) => {
    await page.emulateMedia({ colorScheme: 'light', reducedMotion: 'reduce' });
    await page.mouse.move(0, 0);
    await dashboard.open(path);
    const { y, height } = (await page.getByRole('main').boundingBox())!;
    await page.screenshot({ path: `${FOLDER}/${name}-light.png`, fullPage: true, clip: { ...clip, height: Math.min(y + height, 1_100) } });
  };
  await picture('queues', '/queues');
  await picture('queue', '/queues/sample.mails');
  await picture('job', '/queues/sample.invoices/job?id=invoice-4715');
});

test.describe('with false clocks', () => {
  test.use({ gatewayOptions: ['--allow-faults'] });

  test('screenshot of the Time page', async ({ cluster, dashboard }) => {
    const { page } = dashboard;
    await cluster.startNodes();
    const faults = [
      { node: 'n1', skew_ms: 250, drift_ppm: 0 },
      { node: 'n2', skew_ms: -40, drift_ppm: 0 },
      { node: 'n3', skew_ms: 5_000, drift_ppm: 30 },
    ];
    for (const fault of faults) {
      const headers = { 'content-type': 'application/json' };
      const request = { method: 'POST', headers, body: JSON.stringify(fault) };
      expect((await fetch(`${cluster.url}/api/fn/clock_fault`, request)).ok).toBe(true);
    }
    await page.setViewportSize({ width: 1440, height: 1000 });
    await page.emulateMedia({ colorScheme: 'light', reducedMotion: 'reduce' });
    await dashboard.open('/time');
    await dashboard.expectClock('n3', 'outvoted');
    // Wait until the clock charts show more than 20 estimates and the drift is measured.
    await expect
      .poll(async () => ((await page.locator('[data-pair] path.dots').first().getAttribute('d')) ?? '').split('M').length, {
        timeout: 50_000,
      })
      .toBeGreaterThan(20);
    await page.mouse.move(0, 0);
    await page.screenshot({ path: `${FOLDER}/time-light.png` });
  });
});
