// Records a failover of real processes, plays the recording, and captures the README's animation from the player.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import UPNG from 'upng-js';
import { ROOT } from '../fixtures/cluster.ts';
import { Player } from '../fixtures/player.ts';
import { expect, test } from '../fixtures/test.ts';

const RECORDING = join(ROOT, 'style/public/recordings/failover.wiber');
const PICTURE = join(ROOT, 'docs/pictures/failover.png');
const WIDTH = 1_200;
const COLOURS = 64;

test.use({ viewport: { width: WIDTH, height: 1_000 }, colorScheme: 'light', contextOptions: { reducedMotion: 'reduce' } });

test('the recording of a failover, and its moving picture', async ({ cluster, dashboard, page, request }) => {
  test.setTimeout(300_000);
  const leader = await cluster.startNodes();
  const publish = async (count: number) => {
    for (let n = 0; n < count; n++) {
      await cluster.publish('orders', 'an order');
      await delay(500);
    }
  };
  await dashboard.open();
  await publish(8);
  await expect(page.getByText('not synchronised')).toHaveCount(0);
  const from = Date.now();
  await publish(2);
  await expect(await request.post(`/api/nodes/${leader}/kill`)).toBeOK();
  await publish(3);
  await expect(await request.post(`/api/nodes/${leader}/start`)).toBeOK();
  await dashboard.expectStanding(leader, 'follower');
  await publish(3);
  const saved = await request.get(`/api/recording?from_ms=${from}`);
  await expect(saved).toBeOK();
  writeFileSync(RECORDING, await saved.body());

  const player = new Player(page);
  await dashboard.open('/lessons');
  await player.openFile(RECORDING);
  await player.slider.press('End');
  await expect.poll(() => player.frame()).toBeGreaterThan(0);
  const last = await player.frame();
  const y = Math.floor((await player.deck.boundingBox())!.y);
  const row = (await page.locator('.stage').boundingBox())!;
  const clip = { x: 0, y, width: WIDTH, height: Math.ceil(row.y + row.height - y) };
  await player.slider.press('Home');
  await page.locator('.past').focus();

  const [pictures, delays]: [ArrayBuffer[], number[]] = [[], []];
  let before = '';
  for (let frame = 0; frame <= last; frame++) {
    await player.expectFrame(frame);
    const headline = (await dashboard.headline.textContent())!.replace(/alive.*/, '');
    // Capture every fourth frame. Also capture each frame where the headline's leader or number of nodes changes, and
    // show that frame for longer, so that the new headline can be read.
    if (headline !== before || frame % 4 === 0) {
      pictures.push(...UPNG.toRGBA8(UPNG.decode(new Uint8Array(await page.screenshot({ clip })).buffer)));
      delays.push(headline === before ? 350 : 1_500);
    }
    before = headline;
    await page.keyboard.press('ArrowRight');
  }
  const moving = Buffer.from(UPNG.encode(pictures, WIDTH, clip.height, COLOURS, delays));
  expect(moving.length).toBeLessThan(500_000);
  writeFileSync(PICTURE, moving);
});
