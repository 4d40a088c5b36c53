// Tests the dashboard of an installed Wiber. The script `run` in this folder installs and starts it.
import { expect, test } from '@playwright/test';
import { Dashboard } from '../fixtures/dashboard.ts';

test.use({ baseURL: 'http://127.0.0.1:8080' });

test('the installed gateway serves a live page with all of its files', async ({ page }) => {
  const errors: string[] = [];
  page.on('console', (message) => message.type() === 'error' && errors.push(message.text()));
  page.on('pageerror', (error) => errors.push(error.message));
  if (process.env.WIBER_TOKEN) await page.goto(`/?token=${process.env.WIBER_TOKEN}`);
  const dashboard = new Dashboard(page);
  await dashboard.openConversation('dm:ada:bob', 'ada');
  await dashboard.expectLeader({ leaderAmong: ['n1', 'n2', 'n3'], following: 2 });
  await dashboard.send('hello from the page');
  await expect(dashboard.message('hello from the page')).toBeVisible();
  expect(errors).toEqual([]);
});
