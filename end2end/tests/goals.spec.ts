// The list of things to try, and the scenes that it plays on real nodes.
import type { APIRequestContext, Page } from '@playwright/test';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { Player } from '../fixtures/player.ts';
import { expect, test } from '../fixtures/test.ts';

const SCENES = ['detection', 'recovery', 'dedup', 'reads', 'reordering'];
const SLOW = { timeout: 30_000 };
const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const link = (page: Page, name: string) => page.getByRole('main').getByRole('link', { name, exact: true });
const result = (page: Page) => page.getByRole('region', { name: 'The result' });
const json = async (request: APIRequestContext, path: string) => (await request.get(path)).json();
const topics = async (request: APIRequestContext) =>
  (await json(request, '/api/topics')).topics.map(({ topic }: { topic: string }) => topic);

async function press(page: Page, name: string): Promise<void> {
  await expect(button(page, name)).toBeEnabled(SLOW);
  await button(page, name).press('Enter');
}

async function confirm(page: Page): Promise<void> {
  await expect(button(page, 'Leave it alone')).toBeFocused();
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
}

async function expectResult(page: Page, summary: RegExp): Promise<void> {
  await expect(result(page).getByRole('status')).toHaveText(summary, { ...SLOW, useInnerText: true });
  await expect(button(page, 'Play the scene')).toBeEnabled(SLOW);
  await expect(button(page, 'Play the scene')).toBeFocused();
}

test('five nodes play every scene by keyboard, and look sees the results', async ({ cluster, dashboard, page, request }) => {
  test.slow();
  await cluster.stopGateway('SIGTERM');
  cluster.useFiveNodes();
  cluster.environment.WIBER_FAULTS_KEY = 'the key of a playground';
  await cluster.startGateway();
  const values = result(page).locator('dd b');
  const open = async (name: string) => {
    await link(page, 'Things to try').press('Enter');
    await expect(dashboard.headline).toBeFocused();
    await link(page, name).press('Enter');
    await expect(dashboard.headline).toHaveText(name);
    await expect(dashboard.headline).toBeFocused();
  };
  const play = async (scene: string, summary: RegExp) => {
    await press(page, 'Play the scene');
    await expectResult(page, summary);
    await expectGoodLooks(page, `goals-${scene}`);
  };

  await dashboard.open('/goals');
  await page.getByRole('link', { name: 'Dedup' }).press('Enter');
  for (const name of ['Failure detection', 'Recovery', 'Fast reads', 'Bounded reordering', 'Dedup']) {
    await open(name);
    await expect(button(page, 'Start the nodes')).toHaveAccessibleDescription('No node is running.');
  }
  await expectGoodLooks(page, 'goals-out');
  await press(page, 'Start the nodes');
  await play('dedup', /to (n\d) and again to (?!\1)n\d, and is stored once\.$/);
  await expect(values).toHaveText(['published', 'duplicate', ...Array(5).fill('1 message')]);
  await expect(page.locator('.goal-steps')).toContainText('like a sender that missed the answer');

  await open('Recovery');
  await page.getByRole('navigation', { name: 'The scene’s node' }).getByRole('link', { name: 'n4' }).press('Enter');
  await play('recovery', /^n4 found its log up to entry \d+ on its disk, and fetched \d+\sentries from n\d\.$/);
  const found = (await result(page).innerText()).match(/up to entry (\d+)/)![1];
  expect(cluster.logs().find(({ name }) => name === 'n4')?.text).toContain(`opened the log: last entry ${found},`);
  await expect(result(page)).toContainText('5 messages n4 now has 8 of 8');

  const player = new Player(page);
  await link(page, 'Again, slowly').press('Enter');
  await expect(button(page, 'Pause')).toBeFocused();
  await page.keyboard.press('Shift+ArrowLeft');
  await page.keyboard.press('ArrowRight');
  await expect(page).toHaveURL('/goals?scene=recovery&step=2');
  await expectGoodLooks(page, 'goals-replay');
  await player.expectAllInView();
  await player.follow('Back to now');

  await open('Failure detection');
  await play('detection', /(n\d) fell silent, and (?!\1)n\d took over within \d+ ms\.$/);
  await expect(result(page).getByText(/suspects n\d/)).toHaveCount(4);

  await open('Fast reads');
  await press(page, 'Switch faults on');
  await play('reads', /a strong read got a refusal\.$/);
  await expect(values).toHaveText([/1 of 1/, /1 of 1/, /1 of 2/, /refusal/, /2 of 2/, /2 of 2/]);
  expect((await result(page).innerText()).match(/[\d.]+ ms \(median of 31\)/g)).toHaveLength(5);

  await open('Bounded reordering');
  await play('reordering', /arrived as .* E F D, and the narrowest window that restored their order was \d+ ms\.$/);
  await expect(result(page)).toContainText('With a window of 400 ms, D came too late');
  await page.getByRole('slider').press('End');
  await expect(page).toHaveURL(/window=1000$/);
  await expect(result(page).getByRole('img')).toHaveAccessibleName(/Origin: ([A-F ]+)\..*Delivery: \1\./);
  await page.keyboard.press('Home');
  await expect(result(page).getByRole('img')).toHaveAccessibleName(/Arrival: ([A-F ]+)\. Delivery: \1\./);
  expect(await topics(request)).toEqual([]);

  await page.goto(`/goals?token=${cluster.token('look')}`);
  for (const scene of SCENES) {
    await dashboard.open(`/goals?scene=${scene}`);
    await expect(result(page).getByRole('status')).not.toBeEmpty();
    await expect(button(page, 'Play the scene')).toBeDisabled();
    await expect(button(page, 'Play the scene')).toHaveAccessibleDescription(/needs the role operate/);
  }
});

test('a production gateway asks first, and refuses what its cluster cannot afford', { tag: '@more' }, async ({ cluster, dashboard, page, request }) => {
  const leader = await cluster.startNodes();
  const refusal = async (data: object) => (await (await request.post('/api/goals', { data })).json()).detail;
  await dashboard.open('/goals?scene=reads');
  await expect(button(page, 'Play the scene')).toHaveAccessibleDescription(/--allow-faults/);
  expect(await refusal({ scene: 'reads' })).toContain('--allow-faults');
  expect(await refusal({ scene: 'recovery', node: 'n9' })).toContain('not a voter');
  expect(await refusal({ scene: 'dedup', node: 'n1' })).toContain('`node` is only for');

  await dashboard.open(`/goals?scene=recovery&node=${leader}`);
  await press(page, 'Play the scene');
  await expect(page.getByRole('alertdialog')).toContainText(`kills ${leader}`);
  await page.keyboard.press('Enter');
  expect(await json(request, '/api/goals')).toEqual({ runs: [] });
  await press(page, 'Play the scene');
  await confirm(page);
  await expectResult(page, /fetched \d+\sentries from n\d\.$/);

  await request.post('/api/nodes/n2/kill');
  await expect(button(page, 'Start the nodes')).toBeVisible();
  expect(await refusal({ scene: 'dedup' })).toBe('A scene needs all nodes, also n2.');
});

test.describe('with faults', () => {
  test.use({ gatewayOptions: ['--allow-faults'] });

  test('a scene that fails without a page heals its cut, and deletes only old topics of scenes', async ({ cluster, request }) => {
    const node = await cluster.startNodes();
    const [mine, left, playing] = [7_200, 3_600, 0].map((age) => `scene.${Math.floor(Date.now() / 1_000) - age}-0`);
    await cluster.publish(mine!, 'keep me');
    for (const topic of [left, playing]) {
      await expect(await request.put(`/api/topics/${topic}`, { data: { description: 'a scene of the Goals page' } })).toBeOK();
    }
    const begin = () => request.post('/api/goals', { data: { scene: 'reads', node } });
    const run = async () => (await json(request, '/api/goals')).runs[0];
    await expect.poll(async () => (await begin()).status()).toBe(200);
    expect(await (await begin()).text()).toContain('Another scene is still playing');
    await expect.poll(async () => JSON.stringify(await run()), { intervals: [10] }).toContain(`Cut ${node} off`);
    await request.post(`/api/nodes/${node}/kill`);
    await expect.poll(run, SLOW).toMatchObject({ is_over: true, findings: null, problems: [expect.stringContaining(node)] });
    await expect.poll(async () => (await json(request, '/api/faults')).faults).toEqual([]);
    await expect.poll(() => topics(request)).toEqual([mine, playing]);
  });
});

test('both addresses show the one list, and the static player only its lessons', async ({ dashboard, page }) => {
  const entries = page.locator('.things li > :first-child');
  for (const path of ['/lessons', '/goals']) {
    await dashboard.open(path);
    await expect(page).toHaveTitle(/Things to try/);
    await expect(entries).toHaveCount(11 + 7 + 9);
    await expect(button(page, 'Open a file')).toBeVisible();
  }
  await expectGoodLooks(page, 'goals');
  for (const [name, hint] of Object.entries({ Replication: 2, Failover: 3, 'No majority': 4 })) {
    await expect(link(page, name)).toHaveAttribute('href', `/?tour=${hint}`);
  }
  await link(page, 'Rule broken: Wait for the disk').press('Enter');
  await expect(page.locator('.lesson-lede')).toContainText('Broken here');

  await page.goto('/player.html');
  await expect(entries).toHaveCount(7);
  await link(page, 'A real failover').press('Enter');
  await expect(dashboard.headline).toContainText('3 of 3 alive');
});
