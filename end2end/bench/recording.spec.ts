// Measures the cost of recording, and the time of a jump in the player: `./dev bench page recording`. Needs Linux and a
// quiet machine.
//
// Recording runs on one thread. On a saturated machine, this thread's share of all processor time equals the share of
// throughput that recording costs. WIBER_SECONDS sets how long each load runs.
import { execFile } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { promisify } from 'node:util';
import { BINARIES, type Cluster } from '../fixtures/cluster.ts';
import { Player } from '../fixtures/player.ts';
import { processesBelow } from '../fixtures/processes.ts';
import { expect, test } from '../fixtures/test.ts';

const SECONDS = Number(process.env.WIBER_SECONDS ?? 30);

test.use({ trace: 'off' });
test.setTimeout((2 * SECONDS + 120) * 1_000);

/** Returns the processor time of the recorder, and of the gateway and nodes together. */
function usedMs(cluster: Cluster): { recorder: number; all: number } {
  const processes = processesBelow(cluster.folder).map(({ pid }) => `/proc/${pid}`);
  const read = (folder: string, name: string) => readFileSync(join(folder, name), 'utf8');
  const threads = processes.flatMap((folder) => readdirSync(`${folder}/task`).map((id) => `${folder}/task/${id}`));
  const recorder = threads.find((thread) => read(thread, 'comm') === 'recorder\n')!;
  const ticks = processes.flatMap((folder) => read(folder, 'stat').split(' ').slice(13, 15));
  return { recorder: Number.parseInt(read(recorder, 'schedstat'), 10) / 1e6, all: ticks.reduce((sum, n) => sum + 10 * Number(n), 0) };
}

/**
 * Moves the slider to the fraction `share` of its range, and returns the time until the page is painted. Runs in
 * the browser.
 */
async function jump(slider: HTMLInputElement, share: number): Promise<number> {
  const began = performance.now();
  slider.valueAsNumber = Math.floor(share * Number(slider.max));
  slider.dispatchEvent(new Event('input', { bubbles: true }));
  await new Promise((done) => requestAnimationFrame(() => setTimeout(done)));
  return performance.now() - began;
}

function summary(times: number[]): string {
  const sorted = times.map(Math.round).sort((a, b) => a - b);
  return `${sorted[sorted.length >> 1]} ms (at most ${sorted.at(-1)})`;
}

test('recording an idle and a loaded cluster, and jumping through it', async ({ cluster, page, request }) => {
  await cluster.startNodes();
  const bench = ['bench', '--config', cluster.config, '--seconds', String(SECONDS)];
  const loads = { loaded: () => promisify(execFile)(join(BINARIES, 'wiber'), bench), idle: () => delay(SECONDS * 1_000) };
  for (const [name, load] of Object.entries(loads)) {
    const [before, from] = [usedMs(cluster), Date.now()];
    await load();
    const [after, ms] = [usedMs(cluster), Date.now() - from];
    const percent = (whole: number) => ((100 * (after.recorder - before.recorder)) / whole).toFixed(2);
    const { length } = await (await request.get(`/api/recording?from_ms=${from}`)).body();
    console.log(`${name}: ${percent(ms)} % of a core, ${percent(after.all - before.all)} % of Wiber's time, ${(length / ms).toFixed(1)} KB/s`);
  }

  const player = new Player(page);
  await page.goto('/rewind');
  const session = await page.context().newCDPSession(page);
  await session.send('Performance.enable');
  const threadMs = async () => 1_000 * (await session.send('Performance.getMetrics')).metrics.find(({ name }) => name === 'ThreadTime')!.value;
  for (const tab of ['Cluster', 'Timeline']) {
    await player.follow(tab);
    const slider = (await player.slider.elementHandle())!;
    const [painted, computed]: [number[], number[]] = [[], []];
    for (let number = 1; number <= 40; number++) {
      const [frame, before] = [await player.frame(), await threadMs()];
      painted.push(await slider.evaluate(jump, (number * 0.618) % 1));
      computed.push((await threadMs()) - before);
      expect(await player.frame()).not.toBe(frame);
    }
    console.log(`a jump on ${tab}: painted after ${summary(painted)}; processor time ${summary(computed)}`);
  }
});
