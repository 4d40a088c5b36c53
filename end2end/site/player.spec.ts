// The manual's site plays its recordings from a plain file server, under a sub-path, with no gateway: `./dev test site`.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { ROOT } from '../fixtures/cluster.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { edited, Player } from '../fixtures/player.ts';
import { test as base, expect } from '../fixtures/test.ts';

const SITE = process.env.WIBER_SITE ?? join(ROOT, 'target/site');
const RECORDINGS = join(SITE, 'player/recordings');

const test = base.extend({
  baseURL: async ({}, use) => {
    const options = ['-u', '-m', 'http.server', '0', '--bind', '127.0.0.1', '--directory', dirname(SITE)];
    const server = spawn('python3', options, { stdio: ['ignore', 'pipe', 'ignore'] });
    const [greeting] = await once(server.stdout, 'data');
    await use(`http://127.0.0.1:${/port (\d+)/.exec(String(greeting))![1]}/${basename(SITE)}/`);
    server.kill();
  },
});

test('the manual leads to a real failover, which asks only for files of the site', async ({ baseURL, dashboard, page }) => {
  const [player, requests] = [new Player(page), [] as string[]];
  await page.goto('start/recordings.html');
  page.on('request', (request) => requests.push(request.url()));
  page.on('websocket', (socket) => requests.push(socket.url()));
  await page.getByRole('link', { name: 'a real failover' }).press('Enter');
  await expect(dashboard.headline).toContainText('3 of 3 alive');
  await expect(async () => {
    await player.slider.press('Shift+ArrowRight');
    expect(await player.deck.getByRole('status').textContent()).toContain('leads term');
  }).toPass({ timeout: 30_000 });
  await expect(dashboard.headline).toContainText('2 of 3 alive');
  await expectGoodLooks(page, 'site-failover');
  await player.follow('Timeline');
  await page.reload();
  await expect(page.locator('.diagram')).toBeVisible();
  await player.follow('Elections');
  await expect(page.getByText(/^step 1 of/)).toBeVisible();
  expect(requests.filter((url) => !url.startsWith(baseURL!))).toEqual([]);
  await page.getByRole('link', { name: 'Wiber, the manual' }).click();
  await expect(page.getByRole('img', { name: /recorded failover/ })).toBeVisible();
});

test('every lesson plays to its ending', async ({ page }) => {
  const runs = readdirSync(RECORDINGS).filter((name) => name.includes('-'));
  expect(runs).toHaveLength(11);
  await page.goto('player/');
  await expect(page.locator('.things h2')).toHaveText(['See why each rule is there']);
  await page.getByRole('link', { name: 'Wait for the disk', exact: true }).click();
  await expect(page.locator('.lesson-lede')).toContainText('Kept here');
  for (const [lesson, run] of runs.map((name) => name.split(/[-.]/))) {
    await page.goto(`player/?lesson=${lesson}&run=${run}`);
    await page.locator('.past').press('Shift+ArrowRight');
    await expect(page.locator('.step-words')).toContainText(run === 'broken' ? 'The harm:' : 'No harm:');
  }
  await expectGoodLooks(page, 'site-lesson');
});

test('a file with senseless numbers and names neither crashes nor hangs the page', async ({ page }) => {
  test.setTimeout(300_000);
  const [player, file] = [new Player(page), readFileSync(join(RECORDINGS, 'failover.wiber'))];
  let state = 1;
  const pick = (values: (string | number)[]) => {
    state = (state * 48_271) % 2_147_483_647;
    return String(values[state % values.length]);
  };
  // These values are extreme, but valid in a recording file. The player accepts them, so the figures must be able to
  // draw them.
  const edits: [RegExp, (string | number)[]][] = [
    [/(?<="(\w*index|term|\w*_count|silence_ms|\w*ack_ms|uptime_ms|lamport|\w*_us)":)\d+/g, [0, 1, 2 ** 32, 2 ** 54]],
    [/(?<="(\w*offset_ms|error_bound_ms|rtt_ms|delay_ms|tolerance_ms|suspicion|records_per_s)":)[-\d.e]+/g, [0, -1, 1e-300, 1e308, -1e308]],
    // The numbers and times of a trace event.
    [/(?<=\["n\d",(\d+,){0,4})\d+/g, [0, 1, 2 ** 32, 2 ** 54]],
    [/(?<!"id":)"n\d"(?=[,\]}])/g, ['""', '"n1"', '"é🙂"']],
    [/(?<="(\w*at_ms)":)\d+/g, [0, 2 ** 44, -(2 ** 44)]],
    [/true|false/g, ['true', 'false']],
  ];
  for (const round of [...edits.map((edit) => [edit]), edits, edits]) {
    const spoil = (json: string) =>
      round.reduce((text, [found, values]) => text.replace(found, (old) => pick([old, old, pick(values)])), json);
    await page.goto('player/');
    await player.openFile(edited(file, spoil));
    for (const tab of ['Cluster', 'Timeline']) {
      await player.follow(tab);
      await player.slider.press('Home');
      await page.getByRole('link', { name: 'Next frame' }).evaluate(async (next: HTMLElement) => {
        while (next.isConnected && next.ariaDisabled !== 'true') {
          next.click();
          await new Promise(requestAnimationFrame);
        }
      });
    }
    await page.locator('.diagram').press('ArrowLeft');
    await player.follow('Elections');
    await expect(page.locator('.past')).toBeVisible();
  }
});
