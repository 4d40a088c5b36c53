// General properties of the pages: they work without wasm and with the keyboard alone, they are accessible, they fit a
// narrow screen.
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { BINARIES } from '../fixtures/cluster.ts';
import { Dashboard } from '../fixtures/dashboard.ts';
import { expectGoodLooks, expectNoSidewaysScroll, violations } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

const PLACES = [
  '/',
  '/dm/dm:ada:bob',
  '/people',
  '/people/person?name=ada',
  '/reports',
  '/groups',
  '/clients',
  '/topics',
  '/topics/dm:ada:bob',
  '/topics/dm:ada:bob/groups/none',
  '/timeline',
  '/timeline/message',
  '/timeline/election',
  '/time',
  '/faults',
  '/nodes/n1',
  '/terminals',
];

test('the footer names the commit that the three programs name', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open();
  await expect(dashboard.headline).toContainText('3 of 3 alive');
  const footer = page.getByRole('contentinfo');
  const [, version] = /Wiber (\S+ \(([0-9a-f]{8}|unknown)\))/.exec(await footer.innerText()) ?? [];
  for (const program of ['wiber', 'wiber-node', 'wiber-gateway']) {
    expect(execFileSync(join(BINARIES, program), ['--version'], { encoding: 'utf8' })).toBe(`${program} ${version}\n`);
  }
  await expect(footer).not.toContainText(' runs ');
});

test.describe('without JavaScript', () => {
  test.use({ javaScriptEnabled: false });

  test('the page shows the cluster and the conversation, and its forms work', { tag: '@more' }, async ({ cluster, page }) => {
    const dashboard = new Dashboard(page);
    await page.goto('/');
    await expect(dashboard.headline).toHaveText(/^Three nodes, none of them running/);
    await dashboard.startCluster();
    await cluster.startNodes();
    await cluster.publish('lobby', 'ada: hello without scripts');
    await dashboard.reloadUntil('/', async (expect) => {
      await expect(dashboard.headline).toHaveText(/^n\d leads term \d+\s·\s3 of 3 alive/);
      await expect(dashboard.standing('leader')).toHaveCount(1);
      await expect(dashboard.standing('follower')).toHaveCount(2);
      await expect(dashboard.message('ada: hello without scripts')).toHaveAttribute('data-offset', '1');
    });

    // The browser submits the forms itself.
    await page.getByLabel('Message', { exact: true }).fill('sent by a form');
    await page.getByRole('button', { name: 'Publish' }).click();
    await dashboard.reloadUntil('/', (expect) => expect(dashboard.messages).toHaveCount(2));
    const id = (await dashboard.standing('follower').first().getAttribute('data-node'))!;
    await dashboard.act(id, 'stop');
    await dashboard.reloadUntil('/', (expect) => expect(dashboard.standing('stopped')).toHaveAttribute('data-node', id));
  });
});

test('help, navigation, writing and pausing work with the keyboard alone', async ({ cluster, dashboard }) => {
  await cluster.startNodes();
  const { page } = dashboard;
  await dashboard.open();
  await page.keyboard.press('?');
  await expect(page.getByRole('dialog', { name: 'Settings and keyboard shortcuts' })).toBeVisible();
  await page.keyboard.press('Escape');
  await expect(page.getByRole('dialog')).toHaveCount(0);

  await page.keyboard.press('g');
  await page.keyboard.press('t');
  await expect(page).toHaveURL(/\/timeline$/);
  await page.goBack();
  await expect(page).toHaveURL(/\/$/);

  await expect(page.getByLabel('Message', { exact: true })).toBeVisible();
  await page.keyboard.press('m');
  await expect(page.getByLabel('Message', { exact: true })).toBeFocused();
  await page.keyboard.type('by keyboard? yes');
  await page.keyboard.press('Enter');
  await expect(dashboard.message('by keyboard? yes')).toHaveAttribute('data-state', 'delivered');
  await page.keyboard.press('Escape');
  await page.evaluate(() => (document.activeElement as HTMLElement | null)?.blur());
  await page.keyboard.press('p');
  await expect(dashboard.connection).toHaveAttribute('data-connection', 'paused');
  await page.keyboard.press('p');
  await dashboard.expectLive();
});

test('the theme follows the system until the user selects one', async ({ cluster, dashboard }) => {
  await cluster.startNodes();
  const { page } = dashboard;
  const paper = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
  await page.emulateMedia({ colorScheme: 'light' });
  await dashboard.open();
  const light = await paper();
  await page.emulateMedia({ colorScheme: 'dark' });
  const dark = await paper();
  expect(dark).not.toBe(light);
  await dashboard.openSettings();
  await page.getByRole('button', { name: /^Theme: system/ }).click();
  await expect(page.getByRole('button', { name: /^Theme: light/ })).toBeVisible();
  expect(await paper()).toBe(light);
  await page.reload();
  expect(await paper(), 'background colour after a reload').toBe(light);
});

test('every page of a stopped cluster is accessible and fits a window of 360 px', async ({ dashboard, page, expectedConsole }) => {
  test.slow();
  expectedConsole.push(/status of (404|503)/);
  await page.setViewportSize({ width: 360, height: 844 });
  for (const place of [...PLACES, '/queues', '/queues/none/job?id=x', '/jobs', '/workers']) {
    await dashboard.open(place);
    await expectNoSidewaysScroll(page, place);
    expect.soft(await violations(page), place).toEqual([]);
  }
});

test('every page of a running cluster is accessible and fits every window', { tag: '@more' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  // Allow a 404, because the test opens a consumer group that does not exist.
  expectedConsole.push(/status of 404/);
  await cluster.startNodes();
  await cluster.publish('dm:ada:bob', `ada: ${'averylongword'.repeat(20)}`);
  for (const place of PLACES) {
    await page.setViewportSize({ width: 360, height: 844 });
    await dashboard.open(place);
    await expectNoSidewaysScroll(page, place);
    await expectGoodLooks(page, `page${place.replace(/\W/g, '_')}`);
  }
});

test('an unknown path returns 404 and a link to the cluster', async ({ page, expectedConsole }) => {
  expectedConsole.push(/404/);
  const answer = await page.goto('/nowhere');
  expect(answer?.status()).toBe(404);
  await page.getByRole('link', { name: 'the cluster', exact: true }).click();
  await expect(page).toHaveURL(/\/$/);
});
