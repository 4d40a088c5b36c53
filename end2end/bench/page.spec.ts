// Measures the figures of "The dashboard" in docs/reference/performance.md and prints them: `./dev bench page`. Needs
// Linux and a quiet machine. WIBER_PLACES chooses other pages, separated by spaces.
import { execFile, execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { promisify } from 'node:util';
import type { Browser, Page } from '@playwright/test';
import { BINARIES, type Cluster } from '../fixtures/cluster.ts';
import { codeBytes, setHidden, watchSockets } from '../fixtures/cost.ts';
import { expect, test } from '../fixtures/test.ts';

const PLACES = (process.env.WIBER_PLACES ?? '/ /topics/bench /timeline').split(' ');
const PAIRS = Number(process.env.WIBER_PAIRS ?? 5);

test.use({ trace: 'off' });
test.setTimeout(20 * 60_000);
test.beforeEach(async ({ cluster }) => {
  await cluster.startNodes();
  await cluster.publish('bench', 'the first message');
});

const median = (values: number[]) => [...values].sort((a, b) => a - b)[values.length >> 1]!;
const summary = (values: number[]) =>
  `${median(values).toFixed(1)} (${Math.min(...values).toFixed(1)} to ${Math.max(...values).toFixed(1)})`;

async function processes(browser: Browser): Promise<{ id: number; cpuTime: number }[]> {
  const session = await browser.newBrowserCDPSession();
  const { processInfo } = await session.send('SystemInfo.getProcessInfo');
  await session.detach();
  return processInfo;
}

async function holdToOneCore(browser: Browser): Promise<void> {
  for (const { id } of await processes(browser)) execFileSync('taskset', ['-a', '-p', '-c', '0', String(id)]);
}

/** Returns the CPU use of all browser processes during `work`, in percent of one core. */
async function cpu(browser: Browser, work: Promise<unknown>): Promise<number> {
  const before = new Map((await processes(browser)).map(({ id, cpuTime }) => [id, cpuTime]));
  const began = performance.now();
  await work;
  const used = (await processes(browser)).reduce((sum, { id, cpuTime }) => sum + cpuTime - (before.get(id) ?? 0), 0);
  return (100_000 * used) / (performance.now() - began);
}

/** Runs `wiber bench`, and returns the messages per second. */
async function load(cluster: Cluster, seconds: number): Promise<number> {
  const options = ['bench', '--config', cluster.config, '--json', '--seconds', String(seconds)];
  const { stdout } = await promisify(execFile)(join(BINARIES, 'wiber'), options);
  const rate: number = JSON.parse(stdout).msg_per_s;
  expect(rate).toBeGreaterThan(0);
  return rate;
}

/** Returns the times between the page's animation frames. */
function frameGaps(page: Page, ms: number): Promise<number[]> {
  return page.evaluate(async (ms) => {
    const times = [await new Promise<number>(requestAnimationFrame)];
    while (times.at(-1)! - times[0]! < ms) times.push(await new Promise<number>(requestAnimationFrame));
    return times.slice(1).map((time, i) => time - times[i]!);
  }, ms);
}

test('opening a page with an empty cache', async ({ browser, cluster }) => {
  for (const place of PLACES) {
    const times: number[] = [];
    let bytes = 0;
    for (let run = 0; run < 5; run++) {
      const page = await browser.newPage();
      await page.addInitScript(() =>
        new MutationObserver(() => performance.mark('interactive')).observe(document, { subtree: true, attributeFilter: ['data-wasm'] }),
      );
      await delay(1_000);
      await page.goto(cluster.url + place);
      await delay(1_000);
      await page.locator('[data-wasm]').waitFor();
      times.push(await page.evaluate(() => performance.getEntriesByName('interactive')[0]!.startTime));
      bytes = await codeBytes(page);
      await page.close();
    }
    console.log(`${place}: interactive after ${summary(times)} ms, ${bytes} bytes of code`);
  }
});

test('an idle cluster', async ({ browser, dashboard, page }) => {
  const sockets = watchSockets(page);
  await delay(3_000);
  console.log(`an empty tab: ${(await cpu(browser, delay(6_000))).toFixed(1)} % of a core`);
  for (const place of PLACES) {
    await dashboard.open(place);
    for (const hidden of [false, true]) {
      if (hidden) await setHidden(page, true);
      await delay(3_000);
      const before = sockets.bytes;
      const used = await cpu(browser, delay(10_000));
      console.log(`${place}${hidden ? ', hidden' : ''}: ${used.toFixed(1)} % of a core, ${(sockets.bytes - before) / 10} B/s`);
    }
  }
});

test('frames of the timeline', async ({ browser, cluster, dashboard, page }) => {
  await dashboard.open('/timeline');
  await holdToOneCore(browser);
  const published: Promise<string>[] = [];
  const timer = setInterval(() => published.push(cluster.publish('bench', 'a message')), 20);
  await delay(3_000);
  const gaps = await frameGaps(page, 10_000);
  clearInterval(timer);
  const [from, to] = [2_000, 1_000].map((ms) => (Date.now() - ms) * 1_000);
  await Promise.all(published);
  const { events } = await (await fetch(`${cluster.url}/api/trace?from_us=${from}&to_us=${to}`)).json();
  console.log(`${gaps.length / 10} frames/s at ${events.length} events/s; ms between frames: ${summary(gaps)}`);
});

test('a loaded cluster with and without the page, in turn', async ({ browser, cluster, dashboard, page }) => {
  for (const place of PLACES) {
    await dashboard.open(place);
    await holdToOneCore(browser);
    await load(cluster, 3);
    const lost: number[] = [];
    const used: number[] = [];
    for (let pair = 0; pair < PAIRS; pair++) {
      const rates = { shown: 0, hidden: 0 };
      for (const state of pair % 2 ? (['shown', 'hidden'] as const) : (['hidden', 'shown'] as const)) {
        await setHidden(page, state === 'hidden');
        await load(cluster, 1);
        const running = load(cluster, 3);
        const browserCpu = await cpu(browser, running);
        if (state === 'shown') used.push(browserCpu);
        rates[state] = await running;
      }
      lost.push(100 * (1 - rates.shown / rates.hidden));
    }
    console.log(`${place}: ${summary(lost)} % less throughput; the browser uses ${summary(used)} % of a core`);
  }
});
