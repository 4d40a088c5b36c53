// The fault studio on real processes: each scenario does what it says, and no acknowledged message is lost.
import { execFileSync } from 'node:child_process';
import type { Page } from '@playwright/test';
import { ADMIN, leaderOf } from '../fixtures/admin.ts';
import type { Cluster } from '../fixtures/cluster.ts';
import { newestElection } from '../fixtures/election.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { Publisher } from '../fixtures/publisher.ts';
import { expect, test } from '../fixtures/test.ts';

const get = async (url: string): Promise<any> => (await fetch(url)).json();
const post = (url: string, body: unknown = {}) =>
  fetch(url, { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) });
const admin = (cluster: Cluster, id: string) => `http://127.0.0.1:${cluster.port(id) + ADMIN}`;
const report = (cluster: Cluster) => get(`${cluster.url}/api/faults`);
const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const soon = <T>(read: () => Promise<T>) => expect.poll(read, { intervals: [50] });

async function roles(cluster: Cluster) {
  const { id: leader, term } = await leaderOf(cluster.ports.nodes);
  const [one, other] = cluster.ids.filter((id) => id !== leader) as [string, string];
  return { leader, term, one, other };
}

test.describe('with --allow-faults', () => {
  test.use({ gatewayOptions: ['--allow-faults'] });

  test('every scenario does what it says, and loses nothing', async ({ cluster, dashboard, page }) => {
    await cluster.startNodes();
    await dashboard.open('/faults');
    const publisher = new Publisher(cluster.url, 'steady');
    const publishes = async (): Promise<{ took_ms: number | null }[]> => (await report(cluster)).playback.publishes;
    const times = async () => (await publishes()).flatMap(({ took_ms }) => took_ms ?? []);
    const fastest = async () => {
      await soon(async () => (await times()).length).toBeGreaterThan(1);
      return Math.min(...(await times()));
    };
    const play = async (title: string, check: (before: Awaited<ReturnType<typeof roles>>) => Promise<void>) =>
      test.step(title, async () => {
        const before = await roles(cluster);
        await page.getByRole('main').getByRole('link', { name: 'things to try' }).click();
        await page.getByRole('link', { name: title, exact: true }).click();
        await expect(page.getByRole('group', { name: 'Chosen scenario' })).toContainText(title);
        await expect(dashboard.headline).toContainText(`${before.leader} leads term ${before.term}`);
        await expect(dashboard.standing('follower')).toHaveCount(2);
        expect((await report(cluster)).faults).toEqual([]);
        await button(page, 'Run').click();
        await expect(page.getByRole('group', { name: 'Newest scenario' })).toContainText(title);
        await expect(page.getByRole('group', { name: 'Chosen scenario' })).toContainText((await report(cluster)).playback.scenario.watch);
        await check(before);
        await button(page, 'Heal everything').click();
        await expect(dashboard.headline).toContainText('No fault is injected');
        await soon(async () => (await publishes()).every(({ took_ms }) => took_ms !== null)).toBe(true);
        await newestElection(page.request);
      });

    try {
      for (const [title, state] of [['Freeze the leader', 'frozen'], ['Cut off the leader', 'deposed']] as const) {
        await play(title, async ({ leader, term, one, other }) => {
          await expect(dashboard.headline).toContainText(new RegExp(`(${one}|${other}) leads`));
          await expect(dashboard.row(leader)).toContainText(state);
          await fastest();
          const { steps } = await newestElection(page.request, term);
          const drawn = steps.map(({ nodes }) => nodes.find(({ id }) => id === leader)?.role);
          expect(drawn).toContain('silent');
          expect(drawn).not.toContain('follower');
        });
      }
      await play('Half a conversation', async ({ leader, term, one }) => {
        await expect(dashboard.row(one)).toContainText('hears no leader');
        await fastest();
        await expect(dashboard.headline).toContainText(`${leader} leads term ${term}`);
        // The network cut also blocks the leader's answers to time probes, so this node must come to suspect the
        // leader.
        const peers = async () => (await get(`${admin(cluster, one)}/status`)).peers;
        await soon(async () => (await peers()).find(({ id }: { id: string }) => id === leader).suspicion).toBeGreaterThan(8);
      });
      await play('One slow disk', async ({ one }) => {
        await soon(fastest).toBeLessThan(120);
        await soon(async () => (await get(`${admin(cluster, one)}/status`)).storage.fsync_p99_us).toBeGreaterThan(120_000);
      });
      await play('Too many slow disks', async () => expect(await fastest()).toBeGreaterThan(120));
      await play('A distant leader', async () => expect(await fastest()).toBeGreaterThan(50));
      await play('A bad line', () => soon(async () => Math.max(...(await times()))).toBeGreaterThan(100));
      await play('A false clock', async ({ one }) => {
        await expect(page.getByRole('log')).toContainText(`${one}’s clock is outvoted`);
        await fastest();
      });
      await play('Too many frozen nodes', async () => {
        await expect(dashboard.headline).toContainText('no quorum');
        await soon(async () => (await publishes()).length).toBeGreaterThan(2);
        expect(await times()).toEqual([]);
      });
    } finally {
      await publisher.stop();
    }
    await expect(dashboard.headline).toContainText('every check passes');
    const stored: string[] = [];
    for (let from = 1; ; ) {
      const { records } = await get(`${cluster.url}/api/topics/steady/records?from=${from}`);
      if (records.length === 0) break;
      stored.push(...records.map((record: { id: string }) => record.id));
      from = records.at(-1).offset + 1;
    }
    expect(publisher.acknowledged.length).toBeGreaterThan(20);
    expect(stored.slice(0, publisher.acknowledged.length)).toEqual(publisher.acknowledged);
  });

  test('faults are forecast, injected by keyboard, saved and replayed', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
    await cluster.startNodes();
    await dashboard.open('/faults');
    const { leader, one, other } = await roles(cluster);
    await dashboard.row(leader).getByRole('link', { name: leader, exact: true }).press('Enter');
    await page.getByRole('link', { name: `${leader} → ${one}`, exact: true }).press('Enter');
    const cut = page.getByRole('form', { name: 'cut' });
    await expect(cut).toContainText('Publishing goes on through');
    await button(page, 'cut').press('Enter');
    await expect(button(page, 'heal the cut')).toBeFocused();
    await expect(page.getByRole('log')).toContainText(`Fault injected: ${leader} → ${one} is cut.`);

    await page.locator(`[data-link="${cluster.ids.indexOf(leader)} ${cluster.ids.indexOf(other)}"]`).dispatchEvent('click');
    await expect(page).toHaveURL(`/faults?node=${leader}&to=${other}`);
    await expect(cut).toContainText(`${one} and ${other} can elect a leader`);
    const delay = page.getByRole('form', { name: 'delay' });
    await delay.getByRole('textbox').fill('soon');
    await expect(delay).toContainText('Enter a whole number from 0 to 5000.');
    await delay.getByRole('textbox').fill('30');
    await expect(delay).toContainText('at least 30 ms slower');
    await page.keyboard.press('Enter');
    await expect(dashboard.headline).toContainText('Two things are broken');

    await button(page, 'time publishes now').click();
    await expectGoodLooks(page, 'faults-broken');

    await page.getByLabel('Save what is broken now as').fill('<b>Mine</b>');
    await button(page, 'save').click();
    await button(page, `heal: ${leader} → ${one} is cut`).click();
    await expect(page.getByRole('log')).toContainText(`Healed: ${leader} → ${one} is no longer cut.`);
    await dashboard.open('/');
    await dashboard.row(leader).getByRole('link', { name: `Injected: ${leader} → ${other} is delayed` }).click();
    await button(page, 'run: <b>Mine</b>').click();
    await expect(dashboard.headline).toContainText('Two things are broken');
    await button(page, `cut off ${other}`).click();
    await page.getByRole('button', { name: `heal: A partition separates ${other} from` }).click();
    await expect(dashboard.headline).toContainText('No fault is injected');
    await button(page, 'delete: <b>Mine</b>').click();
    await expect(button(page, 'run: <b>Mine</b>')).toHaveCount(0);
  });

  test('the gateway checks faults, heals without a page, and copes with frozen nodes', async ({ cluster }) => {
    await cluster.startNodes();
    const url = `${cluster.url}/api/faults`;
    const kinds = async () => (await report(cluster)).faults.map(({ kind }: { kind: string }) => kind);
    const act = async (action: string) => expect((await post(`${cluster.url}/api/nodes/n1/${action}`)).status).toBe(200);
    const pid = async (id: string): Promise<number> => (await get(`${admin(cluster, id)}/status`)).pid;
    const cut = { kind: 'cut', node: 'n1', to: 'n2', amount: 1 };
    for (const wrong of [{ to: 'n1' }, { to: 'n9' }, { to: null }, { amount: 2 }, { kind: 'melt' }]) {
      for (const route of [url, `${admin(cluster, 'n1')}/faults/set`]) {
        expect((await post(route, { ...cut, ...wrong })).status).toBe(422);
      }
    }
    const faults = [{ kind: 'freeze', node: 'n1', amount: 1 }, cut];
    expect((await post(`${url}/scenario`, { title: 'Short', seconds: 1, faults })).status).toBe(200);
    expect(await kinds()).toContain('freeze');
    await soon(async () => (await report(cluster)).playback.healed_after).not.toBeNull();
    await soon(kinds).toEqual([]);

    for (const action of ['freeze', 'stop', 'start', 'freeze', 'kill', 'start', 'freeze', 'restart']) await act(action);
    expect(await kinds()).toEqual([]);

    // A node survives a crash of the gateway even while it is frozen, and keeps its injected faults.
    const [first, second] = [await pid('n1'), await pid('n2')];
    await post(url, cut);
    await act('freeze');
    await cluster.stopGateway('SIGKILL');
    process.kill(first, 'SIGCONT');
    process.kill(second, 'SIGSTOP');
    await cluster.startGateway();
    await soon(kinds).toEqual(['cut', 'freeze']);
    // Freeze n1 without the gateway noticing. A newly started gateway checks for a freeze only when it takes over a
    // running node, so first wait until it has taken over n1. After sending the signal, wait until the process has
    // really stopped.
    await soon(async () => (await get(`${cluster.url}/api/cluster`)).nodes[0].process.state).toBe('running');
    process.kill(first, 'SIGSTOP');
    await soon(async () => execFileSync('ps', ['-o', 'state=', '-p', String(first)], { encoding: 'utf8' })).toContain('T');
    expect(await (await post(`${url}/heal`)).json()).toEqual({ not_healed: [expect.stringContaining('n1 does not answer')] });
    await act('resume');
    expect(await (await post(`${url}/heal`)).json()).toEqual({ not_healed: [] });
    await soon(kinds).toEqual([]);

    await act('freeze');
    await cluster.stopGateway('SIGTERM');
    expect(cluster.logs()[0]!.text).not.toContain('did not stop in time');
  });
});

test('without --allow-faults the page says how to allow them, and a node can only be frozen', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  expect((await post(`${cluster.url}/api/faults`, { kind: 'disk', node: 'n1', amount: 1 })).status).toBe(403);
  await dashboard.open('/');
  await dashboard.act('n1', 'freeze');
  await dashboard.expectStanding('n1', 'frozen');
  await dashboard.act('n1', 'resume');
  await expect(dashboard.standing('follower')).toHaveCount(2);
  await dashboard.go('Explore', 'Faults');
  await expect(page.getByText('wiber up --allow-faults')).toBeVisible();
  await expect(button(page, 'Switch faults on')).toBeHidden();
  expect((await post(`${cluster.url}/api/faults/allow`)).status).toBe(400);
  await dashboard.open('/faults?scenario=slow-disk');
  await expect(page.getByRole('group', { name: 'Chosen scenario' })).toContainText('Faults are off.');
  await expect(button(page, 'Run')).toBeDisabled();
  await expectGoodLooks(page, 'faults-off');
});
