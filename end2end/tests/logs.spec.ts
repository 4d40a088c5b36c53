// Follows five nodes from before their first start to an outage. A partition makes their logs diverge, and the pages
// must show the divergence.
import { leaderOf } from '../fixtures/admin.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

test('a partition dooms entries, and healing replaces them', async ({ cluster, dashboard, page, request }) => {
  await cluster.stopGateway('SIGTERM');
  cluster.useFiveNodes();
  cluster.environment.WIBER_FAULTS_KEY = 'the key of ./dev run';
  await cluster.startGateway();
  const button = (name: string) => page.getByRole('button', { name, exact: true });
  const log = (id: string) => page.getByRole('group', { name: `${id}: log start` });
  const attention = async () => JSON.stringify((await (await request.get('/api/attention')).json()).items);
  let side: string[] = [];
  let old = '';
  const partition = () => button(`cut off ${side.join(' ')}`);

  await test.step('before the first start, the page invites', async () => {
    expect(await attention()).toBe('[]');
    await dashboard.open();
    await expect(page.getByText('watch the nodes elect a leader with Raft')).toBeVisible();
    await expectGoodLooks(page, 'logs-unstarted');
    await cluster.startNodes();
    await expect(button('Start sample traffic')).toBeVisible();
    await expect(dashboard.attention).not.toContainText(/queue/i);
    for (let n = 0; n < 12; n++) await cluster.publish('lobby', `message ${n}`);
  });

  await test.step('one key cuts off the leader and a follower', async () => {
    await dashboard.open('/faults');
    await button('Switch faults on').press('Enter');
    await expect(page.getByRole('group', { name: 'Partition' }).getByRole('button')).toHaveCount(15);
    // On a busy machine, the leader may change before the key is pressed.
    await expect(async () => {
      await request.post('/api/faults/heal');
      await expect(dashboard.headline).toContainText('No fault is injected');
      old = (await leaderOf(cluster.ports.nodes)).id;
      side = [old, cluster.ids.find((id) => id !== old)!].sort();
      await partition().focus();
      await expect(partition()).toHaveAccessibleDescription(/can elect a leader/);
      await page.keyboard.press('Enter');
      for (const id of side) await expect(log(id)).toHaveAccessibleName(/doomed from entry/);
    }).toPass({ timeout: 40_000 });
    await expect(partition()).toHaveAttribute('aria-pressed', 'true');
    for (const part of [partition(), log('n1'), log('n5')]) await expect(part).toBeInViewport({ ratio: 1 });
    await expect(page.locator('.node:has(.cells .doomed)')).toHaveCount(2);
    await expect(page.locator('.severed')).toHaveCount(12);
    await expectGoodLooks(page, 'logs-partition');
  });

  await test.step('doomed entries do not count as shared ones', async () => {
    await dashboard.open();
    const first = Number((await log(old).getAttribute('aria-label'))!.match(/doomed from entry (\d+)/)![1]);
    await expect(async () => {
      const last = Number((await dashboard.standing('leader').locator('.log').getAttribute('aria-label'))!.match(/last (\d+)/)![1]);
      expect(await dashboard.row(old).innerText()).toMatch(new RegExp(`\\b${last - first + 1}\\sentr\\w+ behind`));
    }).toPass();
    await expectGoodLooks(page, 'logs-diverged');
    await dashboard.open(`/nodes/${old}`);
    await expect(page.getByRole('row').filter({ hasText: 'doomed' }).first()).toContainText(String(first));
  });

  await test.step('the same key heals', async () => {
    await dashboard.open('/faults');
    await partition().press('Enter');
    for (const id of side) await expect(dashboard.row(id)).toContainText('replaced after');
    await expect(page.locator('.cells .doomed')).toHaveCount(0);
    await expect(page.getByRole('log')).toContainText(`${old} has discarded`);
    await expect(partition()).toBeFocused();
    await expectGoodLooks(page, 'logs-replaced');
  });

  await test.step('the terminals kill and start their nodes', async () => {
    await dashboard.open('/terminals');
    const badge = (id: string) => page.locator(`.node-badge[data-node=${id}]`);
    for (const id of ['n1', 'n2', 'n3', 'n4']) {
      await badge(id).getByRole('button', { name: /^kill/ }).press('Enter');
      await expect(badge(id)).toContainText('stopped');
    }
    await badge('n1').getByRole('button', { name: /^start/ }).press('Enter');
    await expect(badge('n1').getByRole('button', { name: /^restart/ })).toBeFocused();
    await expect.poll(attention).toContain('the cluster is out');
    await expectGoodLooks(page, 'logs-terminals');
  });

  await test.step('the role look sees the logs of a cluster that is out, and changes nothing', async () => {
    await page.setExtraHTTPHeaders({ authorization: `Bearer ${cluster.token('look')}` });
    await dashboard.open('/faults');
    await expect(log('n2')).toContainText('term');
    for (const control of [partition(), dashboard.control('n5', 'kill')]) await expect(control).toBeDisabled();
    await expectGoodLooks(page, 'logs-look');
  });

  await test.step('a new gateway reports stopped nodes with data as an outage', async () => {
    await page.goto('about:blank');
    await cluster.stopGateway('SIGTERM');
    delete cluster.environment.WIBER_FAULTS_KEY;
    await cluster.startGateway();
    expect(await attention()).toContain('the cluster is out');
  });
});
