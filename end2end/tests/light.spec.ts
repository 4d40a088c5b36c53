// Tests that the page downloads little, and stays idle while nothing happens. `cost/` measures the times.
import { codeBytes, setHidden, watchSockets } from '../fixtures/cost.ts';
import { expect, test } from '../fixtures/test.ts';

test('the code of the first page is compressed and immutable', { tag: '@main' }, async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  const served = ['.wasm', '.js'].map((end) => page.waitForResponse((response) => response.url().endsWith(end)));
  await dashboard.open();
  for (const response of await Promise.all(served)) {
    const headers = await response.allHeaders();
    expect(headers['content-encoding']).toBe('br');
    expect(headers['cache-control']).toContain('immutable');
  }
});

test('the first page of the packages has at most 450 KB of code', async ({ cluster, dashboard, page }) => {
  test.skip(process.env.WIBER_BUILD_PAGE !== 'small', 'it needs the optimised page; run ./dev test page-size');
  await cluster.startNodes();
  await dashboard.open();
  expect(await codeBytes(page)).toBeLessThanOrEqual(450 * 1024);
});

test('another page is downloaded when it is opened, also after a failure', { tag: '@more' }, async ({ dashboard, page, expectedConsole }) => {
  expectedConsole.push(/Failed to fetch|ERR_FAILED|status of 503/);
  await dashboard.open();
  await page.route('**/*.wasm', (route) => route.abort());
  await dashboard.go('People');
  await expect(page.getByRole('alert').filter({ hasText: 'could not be downloaded' })).toBeVisible();
  await page.unrouteAll();
  await expect(dashboard.headline).toContainText('People and rooms');
});

test('an idle cluster sends little, and a hidden tab gets nothing until it returns', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  const sockets = watchSockets(page);
  await dashboard.openConversation('dm:ada:bob', 'ada');
  await expect(async () => {
    const before = sockets.bytes;
    await page.waitForTimeout(2_000);
    expect(sockets.bytes - before, 'bytes in two seconds').toBeLessThan(3_000);
  }).toPass();

  await setHidden(page, true);
  await expect.poll(() => sockets.open).toBe(0);
  await cluster.publish('dm:ada:bob', 'bob: while you were away');
  await fetch(`${cluster.url}/api/nodes/n1/kill`, { method: 'POST' });
  await setHidden(page, false);
  await expect(dashboard.headline).toContainText('2 of 3 alive');
  await expect(dashboard.message('while you were away')).toBeVisible();
});
