// Starting, stopping, killing and restarting nodes from the page.
import { leaderOf } from '../fixtures/admin.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

test('"Start the cluster" leads to three running nodes and one leader', async ({ cluster, dashboard }) => {
  await dashboard.open();
  await expect(dashboard.headline).toHaveText(/^Three nodes, none of them running/);
  for (const id of cluster.ids) await dashboard.expectStanding(id, 'stopped');

  await dashboard.startCluster();
  await dashboard.expectLeader({ leaderAmong: cluster.ids, following: 2 });

  const leader = await leaderOf(cluster.ports.nodes);
  await dashboard.expectStanding(leader.id, 'leader');
  await expect(dashboard.headline).toHaveText(new RegExp(`^${leader.id} leads term ${leader.term}\\s·\\s3 of 3 alive`));
  const running = (await (await fetch(`${cluster.url}/cluster/nodes`)).json()) as { id: string; running: boolean }[];
  expect(running.map(({ id, running }) => [id, running])).toEqual(cluster.ids.map((id) => [id, true]));
});

test('a node can be stopped, started, killed and restarted from the page', { tag: '@main' }, async ({
  cluster,
  dashboard,
}) => {
  const leader = await cluster.startNodes();
  const id = cluster.ids.find((one) => one !== leader)!;
  await dashboard.open();
  await dashboard.expectStanding(id, 'follower');

  await dashboard.act(id, 'stop');
  await dashboard.expectStanding(id, 'stopped');
  await expect(dashboard.headline).toContainText('2 of 3 alive');
  await expect(dashboard.control(id, 'kill')).toBeDisabled();

  await dashboard.act(id, 'start');
  await dashboard.expectStanding(id, 'follower');

  await dashboard.act(id, 'kill');
  await expect(dashboard.row(id)).toContainText('SIGKILL');
  await expect(dashboard.headline).toContainText('2 of 3 alive');

  await dashboard.act(id, 'start');
  await dashboard.expectStanding(id, 'follower');

  const pid = () => fetchPid(cluster.port(id));
  const before = await pid();
  await dashboard.act(id, 'restart');
  await expect.poll(pid).not.toBe(before);
  await dashboard.expectStanding(id, 'follower');
  await expect(dashboard.headline).toContainText('3 of 3 alive');
});

test('a node that ends by itself is shown as failed', async ({ cluster, dashboard }) => {
  const leader = await cluster.startNodes();
  const id = cluster.ids.find((one) => one !== leader)!;
  await dashboard.open();
  await dashboard.expectStanding(id, 'follower');
  process.kill((await fetchPid(cluster.port(id)))!, 'SIGKILL');
  await dashboard.expectStanding(id, 'failed');
});

test('the page reports a lost quorum, and the quorum returns with the second node', async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  const [one, other] = cluster.ids.filter((id) => id !== leader) as [string, string];
  await dashboard.open();
  await dashboard.act(one, 'kill');
  await dashboard.expectStanding(one, 'stopped');
  await dashboard.act(other, 'kill');
  await expect(dashboard.headline).toContainText('No quorum.');
  await expectGoodLooks(page, 'no-quorum');
  await dashboard.act(one, 'start');
  await expect(dashboard.headline).toContainText('2 of 3 alive');
  await expect(dashboard.headline).toContainText(/n\d leads term \d+/);
});

test('nodes survive a gateway crash, and the restarted gateway controls them', { tag: '@more' }, async ({
  cluster,
  dashboard,
}) => {
  await cluster.startNodes();
  const pids = await Promise.all(cluster.ports.nodes.map(fetchPid));
  await cluster.stopGateway('SIGKILL');
  await cluster.startGateway();
  await dashboard.open();
  await expect(dashboard.headline).toContainText('3 of 3 alive');
  expect(await Promise.all(cluster.ports.nodes.map(fetchPid))).toEqual(pids);
  await dashboard.act('n2', 'stop');
  await dashboard.expectStanding('n2', 'stopped');
});

async function fetchPid(port: number): Promise<number | undefined> {
  const answer = await fetch(`http://127.0.0.1:${port + 100}/status`).catch(() => undefined);
  return ((await answer?.json()) as { pid: number } | undefined)?.pid;
}
