// The figure of the cluster: a message on its way to safety, its slow replay, the cells under load, and who sees what.
import type { Locator, Page } from '@playwright/test';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

const cells = (within: Page | Locator, text: string) => within.locator('.cells li').filter({ hasText: text });
const replay = (page: Page) => page.getByRole('region', { name: 'Again, slowly' });
const player = (page: Page) => page.getByRole('region', { name: 'Player' });

/** Steps through the open replay by keyboard. Returns each step's sentence, with the states of the marked cells. */
async function stepsOf(page: Page): Promise<string[]> {
  const [steps, next] = [[] as string[], page.getByRole('link', { name: 'Next step' })];
  for (let step = 1; ; step++) {
    await expect(player(page)).toContainText(`step ${step} of`);
    const states = await replay(page).locator('.marked > span').allTextContents();
    steps.push(`${await replay(page).getByRole('heading', { level: 2 }).textContent()} [${states}]`);
    if ((await next.getAttribute('aria-disabled')) === 'true') return steps;
    await next.press('Enter');
  }
}

test('my message is seen in every log, and again slowly', { tag: '@main' }, async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  await dashboard.openConversation('lobby', 'ada');
  await dashboard.send('<b>on my way</b>');
  await expect(cells(page, '<b>on my way</b>')).toHaveText(Array(3).fill(/^ada.*committed$/));
  await expect(page.locator('.own-message')).toContainText('is safe: it is committed, and on the disks of n1, n2 and n3');
  await expectGoodLooks(page, 'stage-safe');
  await page.setViewportSize({ width: 1280, height: 720 });
  await page.evaluate(() => scrollTo(0, 0));
  await expect(page.getByRole('button', { name: 'Publish' })).toBeInViewport({ ratio: 1 });

  await page.getByRole('link', { name: 'my message' }).press('Enter');
  await expect(player(page)).toContainText(/step [2-9] of/);
  await expect(page.getByRole('button', { name: 'Pause', exact: true })).toBeFocused();
  await page.keyboard.press('ArrowLeft');
  await expect(page.getByRole('button', { name: 'Play', exact: true })).toBeFocused();
  await dashboard.open('/timeline/message?topic=lobby&offset=1');
  const steps = await stepsOf(page);
  const story = `adds it to its log.*\\[in memory\\].*${leader} sends entry \\d+ to .*on disk.*\\[.*on \\d of 3.*commits.*publisher OK`;
  expect(steps.join('\n')).toMatch(new RegExp(story, 's'));
  expect(steps.findIndex((step) => step.includes('committed'))).toBe(steps.findIndex((step) => step.includes('commits')));
  await expect(cells(page, 'on my way')).not.toHaveCount(0);
  await expectGoodLooks(page, 'stage-message-replay');

  await expect(dashboard.connection.getByText('live')).toBeHidden();
  await player(page).getByRole('link', { name: 'Back to now' }).press('Enter');
  await expect(page.getByRole('link', { name: 'my message' })).toBeVisible();
  await expect(page.getByRole('main')).toBeFocused();
  await expect(dashboard.connection.getByText('live')).toBeVisible();
  await dashboard.act(leader, 'kill');
  await dashboard.expectLeader({ leaderAmong: cluster.ids.filter((id) => id !== leader) });
  await page.getByRole('link', { name: 'this election' }).click();
  await page.getByRole('navigation', { name: 'Steps' }).getByRole('link', { name: 'vote?' }).first().click();
  await expect(page.locator('.token').first()).toHaveText('Vote for me.');
  await expect(cells(dashboard.standing('candidate').first(), 'lobby')).toHaveCount(1);
});

test.describe('with faults', () => {
  test.use({ gatewayOptions: ['--allow-faults'] });

  test('only its sender sees the text of an entry that is not committed', { tag: '@more' }, async ({ browser, cluster, dashboard, page, request, expectedConsole }) => {
    expectedConsole.push(/status of 50[34]/);
    const leader = await cluster.startNodes();
    const slow = (amount: number) =>
      Promise.all(cluster.ids.filter((id) => id !== leader).map((node) => request.post('/api/faults', { data: { kind: 'disk', node, amount } })));
    const other = await browser.newPage();
    await other.goto(cluster.url);
    await expect(other.locator('.conversation [data-link]')).toHaveAttribute('data-link', 'live');
    await dashboard.openConversation('lobby', 'ada');
    await slow(4_000);
    await dashboard.write('a secret');
    await expect(cells(dashboard.row(leader), 'a secret')).toContainText('on 1 of 3');
    await expect(page.locator('.own-message')).toContainText(`is not safe yet: it is only on ${leader}’s disk, and needs 2 of 3`);
    await expect(cells(other, 'on 1 of 3')).toContainText('1 message');
    await slow(0);
    await expect(cells(other, 'a secret')).toHaveCount(3);
    await other.close();

    await page.setExtraHTTPHeaders({ authorization: `Bearer ${cluster.token('look')}` });
    for (const path of ['/api/entries', '/api/trace/replay?topic=lobby', '/timeline/message?topic=lobby&offset=1']) {
      await page.goto(path);
      expect(await page.content()).toMatch(/"?term/);
      expect(await page.content()).not.toContain('secret');
    }
  });
});

test('look sees topics but no texts, and measurements on request', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  await cluster.stopGateway('SIGTERM');
  await cluster.startGateway(['--bind', '127.0.0.1', '--public-url', 'http://wiber.localhost']);
  const as = (role: 'look' | 'operate') => ({ authorization: `Bearer ${cluster.token(role)}` });
  await page.request.post('/cluster/start', { headers: as('operate') });
  await expect(async () => expect(await page.request.post('/dm/lobby', { headers: as('operate'), data: { message: 'a secret' } })).toBeOK()).toPass();
  await page.setExtraHTTPHeaders(as('look'));
  await dashboard.open();
  await expect(cells(page, 'lobby')).toHaveText(Array(3).fill(/1 message/));
  expect(await page.content()).not.toContain('a secret');
  await expect(page.getByText('round trip and φ').first()).toBeHidden();
  await dashboard.row('n2').getByText('more', { exact: true }).press('Enter');
  await expect(dashboard.row('n2').locator('.measures')).toContainText(/Lamport time\d.*flush[\d.]+ to .*n1: .*φ.*commit \d/);
  await expect(dashboard.control('n2', 'freeze')).toBeDisabled();
  await expectGoodLooks(page, 'stage-look');
});

test('under load the cells stay, and no row moves', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open();
  await expect(page.locator('.cells')).toHaveCount(3);
  const place = await dashboard.row('n3').boundingBox();
  const load = cluster.startLoad(1);
  try {
    await expect(page.locator('.reading-help')).toContainText('once a second');
    await expect(page.locator('.cells')).toHaveCount(3);
    expect(await dashboard.row('n3').boundingBox()).toEqual(place);
    await expectGoodLooks(page, 'stage-busy');
  } finally {
    load.kill();
  }
  await expect(page.locator('.reading-help')).toContainText('Each cell is an entry');
});

test('a single node is its own majority', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  await cluster.stopGateway('SIGTERM');
  cluster.useOneNode();
  await cluster.startGateway();
  await cluster.startNodes();
  await dashboard.openConversation('lobby', 'ada');
  await dashboard.send('alone');
  await expect(page.locator('.own-message')).toContainText('is safe: it is committed, and on n1’s disk');
  await expectGoodLooks(page, 'stage-one-node');
  await page.getByRole('link', { name: 'this election' }).click();
  await expect(player(page)).toContainText(/step \d of/);
});

test('the scene of detection is seen again, with φ rising to its threshold', { tag: '@more' }, async ({ cluster, dashboard, page, request }) => {
  const leader = await cluster.startNodes();
  await dashboard.open('/goals?scene=detection');
  await expect(async () => expect(await request.post('/api/goals', { data: { scene: 'detection' } })).toBeOK()).toPass();
  await expect(page.getByRole('img', { name: `The suspicion of ${leader} rises` })).toBeVisible();
  await page.getByRole('link', { name: 'Again, slowly' }).press('Enter');
  await expect(page.getByRole('button', { name: 'Pause', exact: true })).toBeFocused();
  await dashboard.open('/goals?scene=detection&step=1');
  const steps = await stepsOf(page);
  expect(steps.join('\n')).toMatch(new RegExp(`${leader} is frozen.*nothing from ${leader}: φ is.*asks for votes.*votes for.*leads term.*runs again`, 's'));
  const levels = steps.flatMap((step) => step.match(/φ is (\d+\.\d)/)?.slice(1).map(Number) ?? []);
  expect(levels).toEqual(levels.toSorted((one, other) => one - other));
  await dashboard.open(`/goals?scene=detection&step=${steps.findIndex((step) => step.includes('φ is')) + 1}`);
  await expect(page.locator('.row-notes').filter({ hasText: `φ ${levels[0]!.toFixed(1)}` }).first()).toBeVisible();
  await expectGoodLooks(page, 'stage-detection');
});
