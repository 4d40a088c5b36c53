// The Cluster page and what all pages share: the first screen, keys, glossary, old data, conversations and the sample.
import type { Page } from '@playwright/test';
import { newestElection } from '../fixtures/election.ts';
import { ask } from '../fixtures/line.ts';
import { expectGoodLooks, SMALL_LAPTOP } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

const CONVO = 'lobby';

async function setHidden(page: Page, hidden: boolean): Promise<void> {
  await page.evaluate((value) => {
    Object.defineProperty(document, 'hidden', { value, configurable: true });
    document.dispatchEvent(new Event('visibilitychange', { bubbles: true }));
  }, hidden);
}

/** Returns the names of the links, buttons and fields in the window. */
function controlsInSight(page: Page): Promise<string[]> {
  return page.locator('a[href], button, input, textarea, select, summary').evaluateAll((controls) =>
    controls
      .filter((control) => control.checkVisibility({ visibilityProperty: true }) && !control.matches('.skip'))
      .filter((control) => control.getBoundingClientRect().top < innerHeight)
      .map((control) => control.ariaLabel ?? control.textContent),
  );
}

test('one screen shows cause and effect, and neither layout nor focus moves', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  await page.setViewportSize(SMALL_LAPTOP);
  await dashboard.open();
  const publish = page.getByRole('button', { name: 'Publish' });
  const place = await publish.boundingBox();
  await expect(page.locator('.disk-and-ports')).toContainText(/disk has [\d.,]+\s.B free/);
  await dashboard.act(leader, 'kill');
  await expect(dashboard.headline).toHaveText(/leads term \d+\s·\s2 of 3 alive/);
  await expect(dashboard.control(leader, 'kill')).toBeFocused();
  const message = await dashboard.send('Still there?');
  await expect(publish).toBeFocused();
  const events = page.locator('.happened .when');
  for (const part of [dashboard.headline, dashboard.row('n3'), publish, message, events.first()]) {
    await expect.soft(part).toBeInViewport({ ratio: 1 });
  }
  expect.soft(await publish.boundingBox()).toEqual(place);
  await expect(page.getByRole('link', { name: 'my message' })).toHaveAttribute('href', `/timeline/message?topic=${CONVO}&offset=1&play=1`);
  await expectGoodLooks(page, 'cluster-node-gone');

  await page.keyboard.type('jjjk');
  await expect(events.nth(1)).toBeFocused();
  await page.keyboard.press(leader.slice(1));
  await page.keyboard.press('Shift+R');
  await dashboard.expectStanding(leader, 'follower');
  await expect(dashboard.control(leader, 'kill')).toBeEnabled();
  await page.keyboard.press('Shift+X');
  await dashboard.expectStanding(leader, 'stopped');
  await expect(dashboard.row(leader).locator('.name')).toBeFocused();

  await dashboard.open();
  for (const open of ['hover', 'focus', 'click'] as const) {
    await page.getByRole('button', { name: 'committed', exact: true })[open]();
    await expect(page.getByRole('tooltip')).toContainText('on the disks of a majority');
    await page.keyboard.press('Escape');
    await expect(page.getByRole('tooltip')).toHaveCount(0);
  }

  await page.keyboard.press('?');
  await page.getByLabel('Use single-key shortcuts').uncheck();
  await dashboard.open();
  await page.keyboard.press('p');
  await dashboard.openSettings();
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

test('the sample is people talking, and a small laptop shows it with few controls', { tag: '@main' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 404/);
  await cluster.startNodes();
  await page.setViewportSize(SMALL_LAPTOP);
  await dashboard.open();
  await dashboard.press('Start sample traffic');
  await expect(dashboard.message('Lunch today?').locator('.from')).toHaveText('ada');
  await expect(page.locator('.cells li').filter({ hasText: 'Yes, at noon' })).toHaveCount(3);
  await expect(page.locator('.cells').first()).not.toContainText('housekeeping');
  const line = await dashboard.send('May I come?');
  const lamport = Number(await line.getAttribute('data-lamport')).toLocaleString('en');
  await expect(line).toContainText(`Lamport\u00a0${lamport}`);
  await expect(page.getByRole('link', { name: 'my message' })).toBeVisible();
  const controls = await controlsInSight(page);
  expect(controls.length, controls.join(', ')).toBeLessThanOrEqual(30);

  await page.getByRole('region', { name: 'What happened' }).getByRole('link', { name: 'Terminals' }).press('Enter');
  await expect(dashboard.terminal('n1')).toContainText('INFO');
  const field = page.getByLabel('Message', { exact: true });
  for (const part of [field, ...cluster.ids.flatMap((id) => [dashboard.row(id), dashboard.terminal(id)])]) {
    await expect.soft(part).toBeInViewport({ ratio: 1 });
  }
  await expectGoodLooks(page, 'cluster-sample');

  await dashboard.press('Remove the sample traffic');
  await expect(page.getByRole('region', { name: 'lobby' })).toBeVisible();
  expect((await page.request.get('/api/topics/sample.chat')).status()).toBe(404);

  await test.step('deleting its topic ends the talk', async () => {
    await dashboard.press('Start sample traffic');
    await expect(dashboard.message('Lunch today?')).toBeVisible();
    await page.request.delete('/api/topics/sample.chat');
    await expect(page.getByRole('button', { name: 'Start sample traffic' })).toBeVisible();
  });
});

test('without a majority a message stays pending through a reload, and is stored once', async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 503/);
  page.on('dialog', (dialog) => dialog.accept());
  const leader = await cluster.startNodes();
  await dashboard.open('/?tour=4');
  await expect(page.locator('.hint')).toContainText('Kill nodes until fewer than half run');
  await expectGoodLooks(page, 'cluster-hint');
  for (const id of [leader, cluster.ids.find((other) => other !== leader)!]) await dashboard.act(id, 'kill');
  await expect(dashboard.headline).toContainText('1 of 3');
  await dashboard.write('Anybody?');
  await expect(dashboard.message('Anybody?')).toContainText('not confirmed yet');
  await page.reload();
  await expect(dashboard.message('Anybody?')).toContainText('pending');
  await page.getByRole('button', { name: /^Start (?!sample)/ }).click();
  await expect(dashboard.messages).toHaveAttribute('data-offset', '1');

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

  test('the headline names the node that is cut off, and no advice points to it', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
    const leader = await cluster.startNodes();
    for (const id of [leader, cluster.ids.find((other) => other !== leader)!]) {
      await dashboard.open('/faults');
      await dashboard.press(`cut off ${id}`);
      await dashboard.go('Cluster');
      await expect(dashboard.headline).toHaveText(new RegExp(`leads term \\d+\\s·\\s${id} is cut off`));
      await expect(page.locator('.addresses code')).toContainText('127.0.0.1');
      await expect(page.locator('.addresses code')).not.toContainText(`:${cluster.port(id)}`);
      await expectGoodLooks(page, `cluster-cut-off-${id === leader ? 'leader' : 'other'}`);
      await page.request.post('/api/faults/heal');
      await expect(dashboard.headline).toContainText('3 of 3 alive');
    }
  });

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
