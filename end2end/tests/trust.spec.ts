// Tests the data behind the page: the nodes' reports all describe the same moment, there is one leader, and every
// election is described correctly.
import { setTimeout as delay } from 'node:timers/promises';
import type { Page } from '@playwright/test';
import { leaderOf, type Status } from '../fixtures/admin.ts';
import type { Cluster } from '../fixtures/cluster.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { until } from '../fixtures/processes.ts';
import { expect, test } from '../fixtures/test.ts';

type Report = Status & {
  pid: number;
  flushed_index: number;
  last_log_index: number;
  peers: { id: string; match_index: number | null }[];
  clock: { lamport: number };
};

/** Returns the reports of the nodes that the gateway counts as alive. */
async function look(cluster: Cluster): Promise<Report[]> {
  const answer = await fetch(`${cluster.url}/api/cluster`);
  const view = (await answer.json()) as { nodes: { live: boolean; deposed: boolean; status: Report }[] };
  return view.nodes.filter((node) => node.live && !node.deposed).map((node) => node.status);
}

const leaders = (reports: Report[]) => reports.filter((report) => report.role === 'leader');
const feed = (page: Page) => page.getByRole('log', { name: 'Newest first' });
const act = (cluster: Cluster, id: string, action: string) =>
  fetch(`${cluster.url}/api/nodes/${id}/${action}`, { method: 'POST' });

/** Returns the visible text of the list *What happened*, oldest line first. */
async function story(page: Page): Promise<string> {
  const lines = await feed(page).locator('.what').allInnerTexts();
  return lines.reverse().map((line) => line.replace(/\s+/g, ' ')).join('\n');
}

test('in 60 looks under load, no report contradicts another', async ({ cluster }) => {
  await cluster.startNodes();
  const commits = new Set<number>();
  for (const inFlight of [1, 256]) {
    const load = cluster.startLoad(inFlight);
    await until('the load is committed', async () => (await look(cluster)).filter((one) => one.commit_index > 20)[2]);
    for (let looks = 0; looks < 30; looks++) {
      // Pause, so that the samples are spread over many update intervals.
      await delay(100);
      const reports = await look(cluster);
      const [leader] = leaders(reports);
      if (!leader) continue;
      commits.add(leader.commit_index);
      for (const follower of reports.filter((one) => one.role === 'follower' && one.term === leader.term)) {
        expect(follower.commit_index).toBeLessThanOrEqual(leader.commit_index);
        expect(follower.last_log_index).toBeLessThanOrEqual(leader.last_log_index);
        expect(follower.flushed_index).toBeLessThanOrEqual(follower.last_log_index);
        const match = leader.peers.find((peer) => peer.id === follower.id)!.match_index ?? 0;
        expect(match).toBeLessThanOrEqual(follower.flushed_index);
      }
    }
    load.kill();
  }
  expect(commits.size, 'different moments: a view that stands still is consistent, too').toBeGreaterThan(15);
});

test('a frozen leader is never a second leader, and the page says why it was replaced', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open();
  await expect.poll(() => story(page)).toMatch(/asks for votes in term 1: the first election of a new cluster/);
  await expect(page.getByText('no connection')).toHaveCount(0);
  const old = await until('a leader', async () => leaders(await look(cluster))[0]);
  expect(old.clock.lamport, 'no jump at the first start').toBeLessThan(1_000_000);
  const focused = (await feed(page).locator('.when').first().elementHandle())!;
  await focused.focus();

  process.kill(old.pid, 'SIGSTOP');
  try {
    const reports = await until('a later leader', async () => {
      const reports = await look(cluster);
      return leaders(reports).some((one) => one.term > old.term) ? reports : undefined;
    });
    expect(reports.map((one) => one.id)).not.toContain(old.id);
    await dashboard.expectStanding(old.id, 'not responding');
    await expect(dashboard.headline).toContainText('2 of 3 alive');
    await expect(dashboard.standing('leader')).toHaveCount(1);
    await expect(dashboard.row(old.id)).toContainText(/as of .* ago/);
    const told = `${old.id} fell silent while leading.*${old.id} was silent for \\d{3,} ms.*φ.*: 2 of 3 votes, from n\\d and itself`;
    await expect.poll(() => story(page)).toMatch(new RegExp(told, 's'));
    expect(await focused.evaluate((link) => link === document.activeElement), 'the focus stays').toBe(true);
    const { term } = leaders(reports)[0]!;
    const replay = page.getByRole('link', { name: 'this election' });
    await expect(replay).toHaveAttribute('href', `/timeline/election?term=${term}&play=1`);
    await expectGoodLooks(page, 'cluster-silent-leader');
  } finally {
    process.kill(old.pid, 'SIGCONT');
  }
  await dashboard.expectStanding(old.id, 'follower');
  await expect(feed(page)).toContainText(`${old.id} answers again`);
});

test.describe('without JavaScript', () => {
  test.use({ javaScriptEnabled: false });

  test('a kill, a restart and a handover are told in order, also by the next gateway', async ({ cluster, page }) => {
    test.slow();
    const reloaded = () => page.goto('/').then(() => story(page));
    const expectStory = (pattern: string) => expect.poll(reloaded).toMatch(new RegExp(pattern, 's'));
    const first = await cluster.startNodes();
    await expectStory(`${first} leads term`);
    await act(cluster, first, 'kill');
    await expectStory(`${first} was killed.* while leading.*: ${first}’s process is gone.*leads term`);

    const started = act(cluster, first, 'start');
    const back = await until(`${first} is back`, async () => (await look(cluster)).find((one) => one.id === first));
    await started;
    expect(back.role).not.toBe('learner');
    expect(back.term).toBeGreaterThan(0);
    await expectStory(`is gone.*${first} was started.*${first}’s Lamport clock jumped to 16,777,216: a restart`);

    const second = (await leaderOf(cluster.ports.nodes)).id;
    await act(cluster, second, 'stop');
    await expectStory(`: ${second} handed leadership over.*leads term`);
    const before = await story(page);
    expect(before).not.toMatch(/found running|heard no leader for/);

    await cluster.stopGateway('SIGKILL');
    await cluster.startGateway();
    await expectStory('Lamport clock jumped.*handed leadership over.*leads term.*an earlier gateway had started it');
    const after = (await story(page)).split('\n');
    const elections = after.filter((line) => /asks for votes|leads term/.test(line));
    expect(elections).toEqual(before.split('\n').filter((line) => elections.includes(line)));
  });
});

test.describe('with faults allowed', () => {
  test.use({ gatewayOptions: ['--allow-faults'] });

  test('a false clock is named, and nobody claims that the machine’s clock was set', async ({ cluster, dashboard, page }) => {
    await cluster.startNodes();
    await dashboard.open('/time');
    await dashboard.expectClock('n2', 'agrees');
    await dashboard.falseClock('n2').getByRole('button', { name: 'Inject' }).click();
    await expect(page.getByText(/n2\shas the wrong time. This fault was injected on purpose/)).toBeVisible();
    const shaded = await dashboard.clock('n1').locator('.claim-band').evaluate((band) => band.clientWidth / band.parentElement!.clientWidth);
    expect(shaded).toBeLessThan(0.9);
    await expectGoodLooks(page, 'time-false-clock');
    await page.getByRole('button', { name: 'Remove the clock fault of n2' }).click();
    await dashboard.expectClock('n2', 'agrees');
    await page.goto('/');
    await expect(feed(page)).toContainText('n2’s clock is no longer made false');
    await expect(feed(page)).not.toContainText('clock was set');
    for (const { text } of cluster.logs()) expect(text).not.toContain("machine's clock was set");
  });
});
