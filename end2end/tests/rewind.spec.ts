// Tests that the player reproduces what the live page showed, and never touches the real cluster.
import { readFileSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Page } from '@playwright/test';
import { watchSockets } from '../fixtures/cost.ts';
import { expectGoodLooks, violations } from '../fixtures/looks.ts';
import { edited, Player } from '../fixtures/player.ts';
import { expect, test } from '../fixtures/test.ts';

/**
 * Records a snapshot of the headline, the nodes' rows and the events whenever they change. A snapshot has their
 * texts and positions.
 */
function watchViews(page: Page) {
  return page.evaluateHandle(() => {
    const views: string[] = [];
    const all = (selector: string) => [...document.querySelectorAll<HTMLElement>(selector)];
    const look = () => {
      const view = [
        // Leave out what the cells hold: a recording has no texts.
        ...all('.cluster-page :is(h1, .gloss, .who > :is(h3, p), .measures, .cells :is(code, li > span), .happened li:not(.era), .era b)').map((part) => part.textContent.trim()),
        ...all('.node .log').map((log) => log.ariaLabel),
      ];
      views.push(view.join('\n').replace(/ /g, ''));
    };
    // Use a timer, so that `look` runs after all updates of a frame.
    const observer = new MutationObserver(() => setTimeout(look));
    observer.observe(document.body, { subtree: true, childList: true, characterData: true, attributes: true });
    look();
    return () => {
      observer.disconnect();
      return views.filter((view, at) => view !== views[at - 1]);
    };
  });
}

async function saved(page: Page, button: string | RegExp): Promise<Buffer> {
  const download = page.waitForEvent('download');
  await page.getByRole('button', { name: button }).click();
  return readFileSync(await (await download).path());
}

test('a replay shows every view of the live page, in order, and asks the cluster nothing', async ({ cluster, dashboard, page }) => {
  const [player, sockets, leader] = [new Player(page), watchSockets(page), await cluster.startNodes()];
  await dashboard.openConversation('dm:ada:bob', 'ada');
  const watching = await watchViews(page);
  await dashboard.send('before');
  await dashboard.act(leader, 'kill');
  await dashboard.expectLeader({ leaderAmong: cluster.ids.filter((id) => id !== leader) });
  await dashboard.send('after');
  await dashboard.act(leader, 'start');
  await dashboard.expectStanding(leader, 'follower');
  const live = await watching.evaluate((stop) => stop());
  expect(live.length).toBeGreaterThan(4);

  await page.getByRole('link', { name: 'Rewind' }).click();
  const last = await player.frame();
  await expect(dashboard.connection).toHaveText('recorded');
  await expect(page).toHaveTitle(/^Recorded: /);
  await expect.poll(() => sockets.open).toBe(0);
  const requests: string[] = [];
  page.on('request', (request) => requests.push(request.url()));

  await test.step('frame by frame', async () => {
    await player.slider.press('Home');
    const replaying = await watchViews(page);
    await page.getByRole('link', { name: 'Next frame' }).evaluate(async (next: HTMLElement) => {
      while (next.ariaDisabled !== 'true') {
        next.click();
        await new Promise((done) => setTimeout(() => setTimeout(done)));
      }
    });
    const replayed = await replaying.evaluate((stop) => stop());
    // Every live view must occur in the replay, in order. The replay can have more views, because the live page merges
    // frames.
    let at = 0;
    for (const view of live) {
      at = Math.max(at, replayed.indexOf(view, at));
      expect(replayed[at]).toBe(view);
    }
  });

  await test.step('by keyboard and pointer', async () => {
    await player.slider.press('ArrowLeft');
    await player.expectFrame(last - 1);
    await player.slider.click({ position: { x: 1, y: 12 } });
    await expect(dashboard.headline).toContainText('none of them running');
    await page.keyboard.press('Shift+ArrowRight');
    const first = await player.frame();
    await page.keyboard.press('Space');
    await expect.poll(() => player.frame()).toBeGreaterThan(first);
    await player.slider.press('End');
    await expect(async () => {
      await page.keyboard.press('Shift+ArrowLeft');
      expect(await player.deck.getByRole('status').textContent()).toContain('leads term');
      expect(await dashboard.headline.textContent()).toContain('2 of 3 alive');
    }).toPass({ intervals: [0] });
    await expectGoodLooks(page, 'rewind');
  });

  await test.step('no control and no link leads to the real cluster', async () => {
    const outside = page.locator('.past > :not(.deck) :is(form, a[href^="/"])');
    await expect(outside).toHaveCount(0);
    await page.locator('.happened li', { hasText: 'leads term' }).first().getByRole('link').click();
    await expect(dashboard.arrowElements('vote').first()).toBeAttached();
    await page.locator('.diagram').press('ArrowLeft');
    await expect(page.locator('.selected-event')).toBeVisible();
    await expect(outside).toHaveCount(0);
    await page.getByRole('link', { name: 'replay the election' }).first().click();
    await page.getByRole('link', { name: 'Next step' }).click();
    await expect(page.getByText(/^step 2 of/)).toBeVisible();
    await expect(outside).toHaveCount(0);
    expect(requests.filter((url) => !/\/(fonts\/|favicon)/.test(url))).toEqual([]);
  });

  await player.follow('Back to now');
  await dashboard.expectLive();
  await expect(dashboard.headline).toContainText('3 of 3 alive');
});

test('the timeline rewinds, and a saved stretch opens with no node running', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  const player = new Player(page);
  await dashboard.open('/timeline');
  await cluster.startNodes();
  await cluster.publish('orders', 'hello');
  for (const id of cluster.ids) await fetch(`${cluster.url}/api/nodes/${id}/kill`, { method: 'POST' });
  await expect(async () => {
    await dashboard.open('/timeline');
    const live = String(await saved(page, 'JSON'));
    await page.getByRole('link', { name: 'Rewind' }).click();
    await expect(player.deck).toContainText('The past');
    expect(String(await saved(page, 'JSON'))).toBe(live);
    expect(live).toContain('lamport');
  }).toPass();

  await dashboard.press('Save a stretch');
  await player.follow('Previous event');
  await dashboard.press('end at this moment');
  await player.follow('Previous frame');
  await player.follow('Previous frame');
  await dashboard.press('start at this moment');
  expect(await violations(page)).toEqual([]);
  const headline = await dashboard.headline.textContent();
  const file = await saved(page, /^Save these/);

  await dashboard.open('/lessons');
  await player.openFile(file);
  await expect(dashboard.headline).toHaveText(headline!);
  await player.slider.press('End');
  await player.expectFrame(2);

  await test.step('a bad file is refused, and the open one stays', async () => {
    const large = join(cluster.folder, 'large.wiber');
    writeFileSync(large, file);
    truncateSync(large, 33_000_000);
    const refused: [Buffer | string, string][] = [
      [Buffer.from('<html>'), 'not a Wiber recording'],
      [file.subarray(0, -1), 'damaged: its end is missing'],
      [Buffer.from('wiber-recording 99\n'), 'newer Wiber'],
      [edited(file, (json) => json.replace('"feed"', '"food"')), 'damaged: a frame cannot be read'],
      [large, 'too large'],
    ];
    for (const [bad, reason] of refused) {
      await player.openFile(bad);
      await expect(page.getByRole('alert')).toContainText(reason);
    }
    await player.expectFrame(2);
  });

  await test.step('the page says what load has taken', async () => {
    const marks = ['shortened', 'thinned'].map((kind) => ({ kind, from_ms: 0, to_ms: Date.now() }));
    await player.openFile(edited(file, (json) => json.replace(/"marks":\[.*?\]/, `"marks":${JSON.stringify(marks)}`)));
    await expect(player.deck).toContainText(/Load has shortened.*Load has thinned/);
  });

  await page.reload();
  await expect(page.getByRole('alert')).toContainText('Open that file again');
  await page.goto('/rewind?at=1');
  await expect(page.getByText('no longer kept')).toBeVisible();
});

test('each lesson ends in harm only with its rule broken', async ({ dashboard, page }) => {
  const player = new Player(page);
  const step = page.locator('.step-words');
  await dashboard.open('/lessons');
  expect(await violations(page)).toEqual([]);
  await page.getByRole('link', { name: 'Wait for a majority', exact: true }).press('Enter');
  for (let run = 0; run < 11; run++) {
    const isBroken = run % 2 === 1;
    await expect(page.locator('.lesson-lede')).toContainText(isBroken ? 'Broken here' : 'Kept here');
    await expect(page.locator('.past')).toBeFocused();
    await page.keyboard.press('ArrowRight');
    await expect(player.deck).toContainText('step 2 of');
    await page.keyboard.press('Shift+ArrowRight');
    await expect(step).toContainText(isBroken ? 'The harm:' : 'No harm:');
    await expect(page.locator('.told .harmed')).toHaveText(isBroken ? [run === 7 ? /^read from/ : /^publish order-2/] : []);
    if (run === 1) {
      await expect(page.locator('.cells .doomed')).toHaveText([/order-2/]);
      await expectGoodLooks(page, 'lesson');
      await player.expectAllInView();
      const time = await player.deck.getByRole('link', { name: 'Frame by frame' }).getAttribute('href');
      await player.follow('Frame by frame');
      await expect(page.locator('.past')).toContainText('guarantees do not hold');
      await expect(page.locator('.past')).not.toContainText(/without losing a write|nothing acknowledged is lost/i);
      await expect(player.deck.getByRole('link', { name: 'Cluster' })).toHaveAttribute('href', time!);
      await player.follow('Back to the lesson');
      await expect(step).toContainText('The harm:');
    }
    if (run < 10) await page.locator('.lesson-next a').press('Enter');
  }
});

test('a lesson plays, and its slider stops at steps', async ({ dashboard, page }) => {
  const player = new Player(page);
  await page.goto('/lessons?lesson=flush&step=2');
  await expect(player.deck).toContainText('step 2 of');
  await expect(player.deck.getByRole('link', { name: 'Next event' })).toHaveCount(0);
  await player.slider.click({ position: { x: 20, y: 12 } });
  await expect(page).toHaveURL(/lesson=flush&step=1$/);
  await expect(player.slider).toHaveValue('0');
  await page.keyboard.press('Space');
  await expect(page).toHaveURL(/step=2$/, { timeout: 20_000 });
  await page.keyboard.press('ArrowLeft');
  await expect(player.deck.getByRole('button')).toHaveText('Play');
  await player.follow('Things to try');
  await expect(dashboard.headline).toHaveText('Things to try');
});

test('the texts of a file stay text', { tag: '@more' }, async ({ dashboard, page, request }) => {
  const [player, tag] = [new Player(page), '"><u id=tag>'];
  const inJson = JSON.stringify(tag).slice(1, -1);
  const file = await (await request.get('/recordings/majority-intact.wiber')).body();
  await dashboard.open('/lessons');
  await player.openFile(
    edited(file, (json) => json.replace(/\bn\d\b|order|"(title|rule|sentence|text|label|speech)":"/g, `$&${inJson}`).replaceAll(`"order${inJson}":`, '"order":')),
  );
  await page.locator('.past').press('Shift+ArrowRight');
  for (const next of ['Frame by frame', 'Timeline', 'Elections', 'Back to the lesson']) {
    await expect(dashboard.headline).toContainText(tag);
    // Select an event, to switch the timeline from the canvas to SVG. Only in SVG would unescaped markup turn into an
    // element.
    for (const diagram of await page.locator('.diagram').all()) await diagram.press('ArrowLeft');
    await expect(page.locator('#tag')).toHaveCount(0);
    await player.follow(next);
  }
});
