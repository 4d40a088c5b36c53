// Tests the gateway that cargo-leptos serves. Run by `cargo leptos end-to-end` and `./dev leptos`.
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from '@playwright/test';
import { ROOT } from '../fixtures/cluster.ts';
import { Dashboard } from '../fixtures/dashboard.ts';
import { surviveAKill } from '../fixtures/first_steps.ts';

test.use({ baseURL: `http://127.0.0.1:${process.env.GATEWAY_PORT ?? 8080}` });
test.describe.configure({ mode: 'serial' });

test('the served page starts its nodes, and messages survive the leader', async ({ page, request }) => {
  await expect(async () => expect(await request.get('/')).toBeOK()).toPass();
  const topic = `lobby-${Date.now()}`;
  await surviveAKill(new Dashboard(page), `/?convo=${topic}`);
  await expect(await request.delete(`/api/topics/${topic}`)).toBeOK();
});

if (process.env.WIBER_LEPTOS_COMMAND === 'watch') {
  test('the page reloads when a file changes', async ({ page, request }) => {
    const file = join(ROOT, 'style/public/watched.txt');
    await new Dashboard(page).open();
    const reloaded = page.waitForEvent('load');
    try {
      writeFileSync(file, 'new');
      await reloaded;
      expect(await (await request.get('/watched.txt')).text()).toBe('new');
    } finally {
      rmSync(file);
    }
  });
}
