// The Cluster page and what all pages share: the first screen, keys, glossary, old data, conversations and the tour.
import type { Page } from '@playwright/test';
import { newestElection } from '../fixtures/election.ts';
import { ask } from '../fixtures/line.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

const CONVO = 'lobby';

async function setHidden(page: Page, hidden: boolean): Promise<void> {
  await page.evaluate((value) => {
    Object.defineProperty(document, 'hidden', { value, configurable: true });
    document.dispatchEvent(new Event('visibilitychange', { bubbles: true }));
  }, hidden);
}

test('one screen shows cause and effect, and neither layout nor focus moves', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  await dashboard.open();
  const publish = page.getByRole('button', { name: 'Publish' });
  const place = await publish.boundingBox();
  await expect(page.locator('.disk-and-ports')).toContainText(/disk has [\d.,]+\s.B free/);
  await dashboard.act(leader, 'kill');
  await expect(dashboard.headline).toHaveText(/leads term \d+\s·\s2 of 3 alive/);
  await expect(dashboard.control(leader, 'kill')).toBeFocused();
  const message = await dashboard.send('Still there?');
  await expect(publish).toBeFocused();
  const events = page.locator('.happened a.when');
  for (const part of [dashboard.headline, dashboard.row('n3'), publish, message, events.first()]) {
    await expect.soft(part).toBeInViewport({ ratio: 1 });
  }
  expect.soft(await publish.boundingBox()).toEqual(place);
  await expect(page.locator('.dock section')).toHaveCount(0);
  await expect(message.getByRole('link')).toHaveAttribute('href', `/timeline/message?topic=${CONVO}&offset=1`);
  await expectGoodLooks(page, 'cluster-node-gone');

  await page.keyboard.type('jjjk');
  await expect(events.nth(1)).toBeFocused();
  await page.keyboard.press(leader.slice(1));
  await page.keyboard.press('Shift+R');
  await dashboard.expectStanding(leader, 'follower');
  await expect(dashboard.control(leader, 'kill')).toBeEnabled();
  await page.keyboard.press('Shift+X');
  await dashboard.expectStanding(leader, 'stopped');
  await expect(dashboard.row(leader).locator(`a[href="/nodes/${leader}"]`)).toBeFocused();

  for (const open of ['hover', 'focus', 'click'] as const) {
    await page.getByRole('button', { name: 'committed', exact: true })[open]();
    await expect(page.getByRole('tooltip')).toContainText('on the disks of a majority');
    await page.keyboard.press('Escape');
    await expect(page.getByRole('tooltip')).toHaveCount(0);
  }

  await page.locator('[data-dock="terminals"]').scrollIntoViewIfNeeded();
  await expect(dashboard.terminal('n1')).toContainText('INFO');
  await page.evaluate(() => scrollTo(0, 0));
  await expect(page.locator('.dock section')).toHaveCount(0);

  await page.keyboard.press('?');
  await page.getByLabel('Use single-key shortcuts').uncheck();
  await dashboard.open();
  await page.keyboard.press('p');
  await page.getByRole('button', { name: 'keys' }).click();
  await expect(page.getByLabel('Use single-key shortcuts')).not.toBeChecked();
  await dashboard.expectLive();
  await page.setViewportSize({ width: 360, height: 740 });
  await expect(page.locator('.places a:visible').last()).toBeInViewport({ ratio: 1 });
});

test('what is pasted is published, and old data is marked', async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/net::ERR_CONNECTION_|Failed to fetch|WebSocket connection to .* failed/);
  const leader = await cluster.startNodes();
  let [frames, hasArrived] = [0, false];
  page.on('websocket', (socket) =>
    socket.on('framereceived', ({ payload }) => {
      frames++;
      hasArrived ||= payload.includes('meanwhile');
    }),
  );
  const opened = page.waitForEvent('websocket', (socket) => socket.url().includes('/live/topic/'));
  await dashboard.openConversation(CONVO, 'carol');
  const records = `${cluster.url}/api/topics/${CONVO}/records`;
  const pasted = `  first\n\n\t${'long '.repeat(900)}\n`;
  await dashboard.write(pasted);
  await expect(dashboard.messages).toHaveAttribute('data-state', 'delivered');
  expect(await (await fetch(records)).json()).toMatchObject({ records: [{ text: `carol: ${pasted}` }] });
  await dashboard.write('€€€€€€€€€ '.repeat(40_000));
  await expect(page.getByRole('alert')).toContainText('1,120,007 bytes, and the limit is 1,048,576');
  await dashboard.send('short');

  const closed = (await opened).waitForEvent('close', { timeout: 30_000 });
  await setHidden(page, true);
  await closed;
  await cluster.publish(CONVO, 'Traceback: line 3');
  await fetch(records, { method: 'POST', body: new Uint8Array([0xff, 0, 1, 2]) });
  await setHidden(page, false);
  await expect(dashboard.messages.locator('.from')).toHaveText(['carol', 'carol', '', '']);
  await expect(dashboard.messages.last()).toContainText(/binary, 4\sbytes/);

  await dashboard.pause();
  await expect(page.getByText(/^Paused\. Shown as of \d\d:\d\d:\d\d/)).toBeVisible();
  await expect(page).toHaveTitle(/^Paused: /);
  const still = await page.getByRole('main').innerText();
  await ask(cluster.port(leader), `PUB ${CONVO} meanwhile`, /^OK /);
  // Wait until several more frames have arrived. The page receives frames during a pause, but must not paint them, so
  // an unchanged page proves that the pause works.
  const before = frames;
  await expect.poll(() => hasArrived && frames > before + 3).toBe(true);
  expect(await page.getByRole('main').innerText()).toBe(still);
  await page.keyboard.press('p');
  await expect(dashboard.message('meanwhile')).toBeVisible();

  await cluster.stopGateway('SIGKILL');
  await expect(dashboard.headline).toHaveText(/^Gateway lost\s·\sn\d led term \d+ when last seen/);
  await expect(page).toHaveTitle('Gateway lost · Wiber');
  await dashboard.write('first');
  await dashboard.write('second');
  await expect(dashboard.message('second')).toContainText('held until');
  await expectGoodLooks(page, 'cluster-gateway-lost');
});

test('the tour leads from a stopped cluster through six scenes', async ({ dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 503/);
  await dashboard.open();
  await page.getByRole('link', { name: 'Take the tour' }).click();
  const tour = page.getByRole('region', { name: 'The tour' });
  const results = [/became the leader/, /at offset 1/, /became the leader/, /1 of 3/, /No acknowledgement/, /once, at offset 2/];
  for (const [place, result] of results.entries()) {
    await expect(page).toHaveURL(`/?tour=${place + 1}`);
    if (place === 2) {
      await expectGoodLooks(page, 'cluster-tour');
      // Continue the tour at a phone's width. In this scene, click the target instead of "Do it for me".
      await page.setViewportSize({ width: 360, height: 740 });
      await page.locator('[data-tour-target]').click();
    } else {
      await tour.getByRole('button', { name: 'Do it for me' }).click();
    }
    await expect(tour.getByRole('status')).toHaveText(result);
    if (place < 5) await tour.getByRole('button', { name: 'Next' }).click();
  }
  await expect(tour.getByRole('list').getByRole('link')).toHaveText(['Your message', 'The election', 'Faults', 'Topics', 'Time']);
  await tour.getByRole('button', { name: 'Finish' }).click();
  await expect(tour).toHaveCount(0);

  // The election's replay must have no "silence" step, because a restarted node was the first to ask for votes. Retry
  // the check until the events of the restarted nodes have arrived.
  await expect(async () => {
    const { steps } = await newestElection(page.request);
    expect(steps.map(({ label }) => label)).not.toContain('silence');
    for (const { nodes } of steps.filter(({ label }) => label === 'no majority')) {
      expect(nodes.map(({ role }) => role).sort()).toEqual(['follower', 'silent', 'silent']);
    }
  }).toPass({ timeout: 30_000 });
});

test.describe('with faults', () => {
  test.use({ gatewayOptions: ['--allow-faults'] });

  test('a slow disk and a wrong clock are named at a glance', async ({ cluster, dashboard, page }) => {
    const leader = await cluster.startNodes();
    const [slow, wrong] = cluster.ids.filter((id) => id !== leader) as [string, string];
    await dashboard.open();
    await page.request.post('/api/faults', { data: { kind: 'disk', node: slow, amount: 150 } });
    await page.request.post('/api/faults', { data: { kind: 'clock', node: wrong, amount: 5_000 } });
    await expect(async () => {
      await cluster.publish(CONVO, 'bob: flush this');
      await expect(page.getByRole('link', { name: `${slow}’s disk is slow.` })).toBeVisible({ timeout: 500 });
    }).toPass({ timeout: 30_000 });
    await expect(dashboard.row(slow)).toContainText('! slow disk');
    await expect(dashboard.row(wrong)).toContainText('! wrong clock');
  });
});
