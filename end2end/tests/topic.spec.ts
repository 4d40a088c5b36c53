// The page of one topic: reading, searching, publishing, and changing the topic.
import { readFileSync } from 'node:fs';
import type { Page } from '@playwright/test';
import type { Cluster } from '../fixtures/cluster.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

test.use({ actionTimeout: 30_000, timezoneId: 'Asia/Kolkata', permissions: ['clipboard-read', 'clipboard-write'] });

async function api(cluster: Cluster, path: string, body?: object) {
  const answer = await fetch(`${cluster.url}/api/${path}`, body && { method: 'POST', body: JSON.stringify(body) });
  expect(answer.status, path).toBe(200);
  return answer.json();
}

const publish = (cluster: Cluster, messages: object[], topic = 'orders.eu') =>
  api(cluster, 'batch', { messages: messages.map((message) => ({ topic, ...message })) });
const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, at) => first + at);
const orders = (first: number, last: number) =>
  range(first, last).map((n) => ({
    key: `A-${n % 250}`,
    headers: { source: `shop-${n}.example` },
    text: `{"state":"paid","total":${n}.10,"card":12345678901234567890123}`,
  }));

function parts(page: Page) {
  const list = page.getByRole('group', { name: 'List of messages' });
  const field = (name: string) => page.getByRole('textbox', { name, exact: true });
  const offsets = () => list.locator('li[data-offset]').evaluateAll((all) => all.map((row) => Number(row.dataset.offset)));
  return {
    list,
    field,
    offsets,
    caption: page.locator('.topic-caption'),
    tail: page.locator('[data-tail]'),
    detail: page.getByRole('region', { name: 'Selected message' }),
    body: page.getByRole('group', { name: 'Body' }),
    row: (offset: number) => list.locator(`li[data-offset="${offset}"]`),
    press: (name: string) => page.getByRole('main').getByRole('button', { name, exact: true }).click(),
    expectOffsets: (expected: number[]) => expect.poll(offsets).toEqual(expected),
    enter: async (name: string, text: string) => {
      await field(name).fill(text);
      await field(name).press('Enter');
    },
  };
}

test('the list shows every message of a pause if they fit', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  const { expectOffsets, tail, press } = parts(page);
  await cluster.startNodes();
  await publish(cluster, orders(1, 30));
  await dashboard.open('/topics/orders.eu');
  await press('pause');
  await publish(cluster, orders(31, 300));
  await expect(tail).toHaveText('paused, 270 newer');
  await press('resume');
  await expectOffsets(range(1, 300));
});

test('the list follows, pauses and scrolls without a gap', async ({ cluster, dashboard, page }) => {
  const { list, row, offsets, expectOffsets, caption, tail, press } = parts(page);
  await cluster.startNodes();
  await publish(cluster, orders(1, 30));
  await dashboard.open('/topics/orders.eu');
  await expect(dashboard.headline).toContainText(/orders\.eu.*messages\/s/);
  await expect(row(30)).toContainText(/\d+ \w{3} \d\d:\d\d:\d\d\.\d{3} A-30 total 30.10/);
  await press('pause');
  await publish(cluster, orders(31, 40));
  await expect(tail).toHaveText('paused, 10 newer');
  await expectOffsets(range(1, 30));
  await press('resume');
  await expectOffsets(range(1, 40));
  await expect(row(40)).toBeInViewport();

  await publish(cluster, orders(41, 1000));
  await expect(caption).toContainText('Skipped 860 offsets');
  for (const first of [901, 801, 701, 601]) {
    await list.evaluate((list) => list.scrollTo(0, -list.scrollHeight));
    await expect(row(first - 100)).toBeAttached();
    await expect(row(first)).toBeInViewport();
  }
  await expectOffsets(range(501, 900));
  await list.evaluate((list) => list.scrollTo(0, 0));
  await expectOffsets(range(601, 1000));
  await expect(row(900)).toBeInViewport();

  await press('resume');
  await api(cluster, 'topics/orders.eu/purge', { before: 995 });
  await expect(list).toContainText('Offsets 1 to 994 were deleted');
  await api(cluster, 'topics/orders.eu/purge', { key: 'A-247' });
  await expect(list).toContainText('Offset 997 was deleted');
  expect(await offsets()).toEqual([995, 996, 998, 999, 1000]);

  await publish(cluster, [{ text: 'x'.repeat(1 << 20) }]);
  await expect(row(1001)).toContainText('1.0 MB');
  expect(JSON.stringify(await api(cluster, 'topics/orders.eu/search')).length).toBeLessThan(3_000);
});

test('a message is found by offset, time, key and text', async ({ browser, cluster, dashboard, page }) => {
  const { list, row, expectOffsets, caption, tail, detail, body, field, enter, press } = parts(page);
  await cluster.startNodes();
  await publish(cluster, [{ text: `${'<b>'.repeat(900)} Überfällig` }, ...orders(2, 300)]);
  await dashboard.open('/topics/orders.eu');
  await publish(cluster, orders(301, 600));
  await row(598).click();
  await expect(body).toHaveText('{ "state": "paid", "total": 598.10, "card": 12345678901234567890123 }');
  await expect(detail).toContainText(/shop-598.*UTC\+5:30.*cluster time.*which took it.*Lamport time/s);
  await expect(detail.locator('a[href*="?index="]')).toBeVisible();
  await press('copy');
  await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toBe(orders(598, 598)[0]!.text);
  await page.goBack();
  await expect(tail).toHaveText('live');

  await field('find').fill('SHOP-59');
  await expectOffsets(range(590, 599));
  await enter('find', 'überfällig');
  await expect(caption).toHaveText('1 match in all messages.');
  await expect(row(1).locator('mark')).toHaveText('Überfällig');
  await enter('find', 'paid');
  await list.getByRole('link', { name: 'search older' }).click();
  await expect(caption).toHaveText('200 matches in offsets 401 to 600.');
  await enter('go to', 'A-7');
  await expectOffsets([7, 257, 507]);
  await enter('go to', 'last 3');
  await expectOffsets([598, 599, 600]);
  const { records } = await api(cluster, 'topics/orders.eu/records?from=301&limit=1');
  await enter('go to', new Date(records[0].corrected_ts * 1000 - 1).toISOString());
  await expectOffsets(range(301, 400));
  await expect(row(301)).toBeInViewport();
  await enter('go to', '20');
  await expect(row(20)).toBeInViewport();
  await list.press('ArrowUp');
  await expect(body).toContainText('19.10');
  await page.reload();
  await dashboard.expectLive();
  await expectGoodLooks(page, 'topic-message');

  const plain = await browser.newPage({ javaScriptEnabled: false });
  await plain.goto(`${cluster.url}/topics/orders.eu`);
  await plain.getByRole('link', { name: 'older messages' }).click();
  await expect(parts(plain).row(500)).toBeInViewport();
  await parts(plain).enter('go to', '7');
  await plain.getByRole('link', { name: 'hex' }).click();
  await expect(parts(plain).body).toContainText('7b22 7374');
  await plain.close();
});

test('what is pasted or chosen is published exactly, and once', async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/ERR_FAILED/);
  const { row, detail, field, enter, press } = parts(page);
  const name = 'a/ü.%41?<i>';
  const path = `topics/${encodeURIComponent(name)}`;
  const status = page.getByRole('form', { name: 'Publish' }).getByRole('status');
  const newest = async () => (await api(cluster, `${path}/records?last=1`)).records[0];
  await cluster.startNodes();
  await dashboard.open(`/${path}`);
  await expect(dashboard.headline).toContainText(`${name} · no such topic`);

  const pasted = ` Traceback: one\r\n\r\n\t${'two '.repeat(1_100)}\n`;
  await page.evaluate((text) => navigator.clipboard.writeText(text), pasted);
  for (const key of ['m', 'ControlOrMeta+v', 'Enter']) await page.keyboard.press(key);
  await expect(status).toHaveText('Published at offset 1.');
  expect((await newest()).text).toBe(pasted);

  // Let the request through but drop the response, so that the message is stored without the page knowing.
  await page.route('**/records?id=*', (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await field('Message').fill('one\ntwo\nthree');
  await page.getByLabel('one message per line').check();
  await press('Publish');
  await expect(status).toContainText('may or may not be stored');
  await press('Try again');
  await expect(status).toHaveText('Published 2 messages. 1 duplicate was already stored.');
  expect(await newest()).toMatchObject({ offset: 4, text: 'three' });

  await press('options');
  for (const result of ['Published at offset 5', 'Duplicate: this id is already stored at offset 5']) {
    await field('id').fill('m-1');
    await enter('Message', 'once');
    await expect(status).toContainText(result);
  }
  const choose = (buffer: Buffer) => page.getByLabel('choose files').setInputFiles({ name: 'a.bin', mimeType: 'image/png', buffer });
  await choose(Buffer.alloc((1 << 20) + 1));
  await expect(status).toHaveText('a.bin has 1,048,577 bytes. The limit is 1,048,576.');
  const bytes = Buffer.from(range(0, 255));
  await choose(bytes);
  await expect(page.getByText('a.bin (256 B)')).toBeVisible();
  await field('headers').fill('X_Kind: 100% ü');
  await enter('key', 'k 1');
  await row(6).getByText('binary, 256 B').click();
  await expect(page).toHaveURL(`/${path}?offset=6`);
  await page.reload();
  await dashboard.expectLive();
  const download = page.waitForEvent('download');
  await detail.getByRole('link', { name: 'download' }).click();
  expect(readFileSync(await (await download).path())).toEqual(bytes);
  await press('Publish again…');
  await expectGoodLooks(page, 'topic-binary');
  await press('Publish');
  await expect(status).toHaveText('Published at offset 7.');
  expect(await newest()).toMatchObject({ data: bytes.toString('base64'), key: 'k 1', headers: { X_Kind: '100% ü' } });
});

test('a change says its consequence, and the page says what it cannot show', async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of (410|503)|ERR_|WebSocket/);
  const { row, expectOffsets, detail, tail, field, enter, press } = parts(page);
  const dialog = page.getByRole('dialog');
  await cluster.startNodes();
  await publish(cluster, orders(1, 12));
  await dashboard.open('/topics/orders.eu?offset=2');
  await press('Settings…');
  await field('message limit').fill('ten');
  await expect(dialog).toContainText('must be a whole number');
  await field('message limit').fill('10');
  await expect(dialog).toContainText('deletes the oldest 2 messages');
  await press('Save');
  await expect(detail).toContainText('This message was deleted');
  await detail.getByRole('link', { name: 'close' }).click();
  await press('messages…');
  await field('below offset').fill('7');
  await expect(dialog).toContainText('deletes 4 of 10 messages');
  await expectGoodLooks(page, 'topic-purge');
  await press('Delete the messages');
  await expectOffsets(range(7, 12));
  await expect(page.getByRole('button', { name: 'messages…' })).toBeFocused();
  await press('the topic…');
  await expect(dialog).toContainText('on every node: 6 messages');
  await press('Delete the topic');
  await expect(dashboard.headline).toContainText('no such topic');
  await expectOffsets([]);
  await press('resume');
  await enter('Message', 'confidential');
  await expect(row(13)).toBeVisible();

  for (const id of ['n1', 'n2']) await api(cluster, `nodes/${id}/kill`, {});
  await page.reload();
  await dashboard.expectLive();
  await expect(dashboard.headline).toContainText('no quorum');
  await expect(row(13)).toBeVisible();
  await cluster.stopGateway('SIGKILL');
  await expect(dashboard.headline).toContainText('gateway lost');
  await expect(tail).toHaveText('not current');

  // The open page would go on reading messages with the next login's cookie.
  await page.goto('about:blank');
  await cluster.startGateway(['--bind', '127.0.0.1', '--public-url', cluster.url]);
  await page.goto(`/?token=${cluster.token('look')}`);
  await dashboard.expectLive();
  await dashboard.open('/topics/orders.eu?offset=13');
  await expect(page.getByText('Messages are hidden')).toBeVisible();
  expect(await page.content()).not.toMatch(/confidential|Settings…/);
});
