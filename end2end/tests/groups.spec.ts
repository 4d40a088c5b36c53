// The list of topics, the page of a consumer group, and the groups on the page of a topic.
import net from 'node:net';
import { createInterface } from 'node:readline';
import type { APIRequestContext } from '@playwright/test';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

/** Joins a group on a raw socket. The member acknowledges nothing by itself. */
async function join(port: number, topic: string, group: string, options = '') {
  const socket = net.connect({ port, host: '127.0.0.1' }).unref();
  const lines: string[] = [];
  createInterface(socket)
    .on('line', (line) => lines.push(line))
    .on('error', (error) => lines.push(error.message));
  socket.write(`SUBSCRIBE ${topic} --group ${group} --start --ack-timeout 120000 ${options}\n`);
  await expect.poll(() => lines[0]).toContain('OK subscribed');
  return {
    received: (count: number) => expect.poll(() => lines.filter((line) => line.startsWith('RECORD')).length).toBe(count),
    send: (verb: 'ACK' | 'NACK', offsets: string) => socket.write(`${verb} ${topic} ${group} ${offsets}\n`),
    crash: () => socket.destroy(),
  };
}

async function publish(request: APIRequestContext, count: number, topic: (at: number) => string): Promise<void> {
  const messages = Array.from({ length: count }, (_, at) => ({ topic: topic(at), text: `<b>order ${at + 1}</b>` }));
  // A new cluster takes batches only after it has switched its log format.
  await expect(async () => expect(await request.post('/api/batch', { data: { messages } })).toBeOK()).toPass();
}

test('the list puts trouble first, filters, pages and creates', async ({ cluster, dashboard, page, request }) => {
  const port = cluster.port(await cluster.startNodes());
  await dashboard.open('/topics');
  await expect(dashboard.headline).toContainText('No topics yet');
  await publish(request, 1_000, (at) => `${['sensors.hall-', 'dm:ada:', 'tenants/t', 'logs.web-'][at % 4]}${at}`);
  await publish(request, 400, (at) => ['orders.eu', 'orders.us', 'orders.returns', '<i>lobby'][at % 4]!);
  await request.put('/api/topics/uploads', { data: { max_records: 1, discard: 'new', description: 'Scans' } });
  await publish(request, 1, () => 'uploads');
  await join(port, 'orders.eu', 'billing');
  (await join(port, 'orders.us', 'export')).crash();

  await expect(dashboard.headline).toContainText(/1,005\stopics.*2\sneed attention/);
  await expect(page.locator('.gloss')).toContainText('uploads is full and refuses messages. export on orders.us: no worker for 100 jobs');
  await expect(page.locator('.gloss')).toContainText('The cluster allows');
  const names = page.locator('tbody tr:not(.rest) th a');
  await expect(names).toContainText(['uploads', 'orders.us', 'orders.eu']);
  await expect(names.nth(1)).toHaveText('orders.us');
  await dashboard.open();
  await expect(dashboard.attention).toContainText(/uploads is full.*export on orders.us: no worker/);
  await expect.poll(async () => (await request.get('/topics?filter=orders.*')).text()).toContain('export 100, no member');
  await dashboard.open('/topics');
  await expectGoodLooks(page, 'topics');

  const field = page.getByLabel('find or create');
  await page.getByRole('link', { name: '242 more' }).first().click();
  await expect(field).toHaveValue(/^\^/);
  await expect(page.locator('.paging')).toContainText('50 of 250 topics');
  await page.getByRole('link', { name: 'Next page' }).click();
  await expect(page.locator('.paging')).toContainText('51–100 of 250 topics');
  await page.goBack();
  await expect(page.locator('.paging')).toContainText('50 of 250 topics');
  await field.fill('orders.*');
  await expect(names).toHaveText(['orders.us', 'orders.eu', 'orders.returns']);
  await expect(field).toBeFocused();
  await page.getByRole('link', { name: 'name', exact: true }).click();
  await expect(names).toHaveText(['orders.eu', 'orders.returns', 'orders.us']);

  const odd = 'a/b&c+%41#?';
  await field.fill(odd);
  await page.getByRole('button', { name: 'Create it empty' }).click();
  await expect(names).toHaveText([odd]);
  await join(port, odd, odd);
  await page.locator('td.lags a').click();
  await expect(dashboard.headline).toHaveText(`${odd} on ${odd} · up to date`);
});

test('a group tells where the messages of a lost member went', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  const port = cluster.port(await cluster.startNodes());
  await publish(request, 40, () => 'orders');
  const lost = await join(port, 'orders', 'shipping', '--limit 30');
  await lost.received(30);
  lost.send('ACK', '1 --through 26');
  await dashboard.open('/topics/orders/groups/shipping');
  const members = page.getByRole('region', { name: 'What its members hold' });
  await expect(members).toContainText(/member 1.*127\.0\.0\.1.*offsets 27–30/);
  lost.crash();
  await expect(dashboard.headline).toContainText(/no worker for 14\sjobs/);
  const heir = await join(port, 'orders', 'shipping', '--max-in-flight 6 --max-deliveries 2');
  await expect(page.locator('.gloss')).toContainText('Member 1 left while it held 4 messages, which went to member 2.');
  await expect(page.locator('.group-events li')).toContainText([
    'Member 2 took over offsets 27–30 from member 1',
    'left without acknowledging offsets 27–30',
  ]);
  heir.send('NACK', '28');
  await page.getByRole('link', { name: '1 dead' }).first().click();
  await expect(page.locator('.board-jobs')).toContainText(/<b>order 28<\/b>failed; no error text is stored2 of 2/);

  await page.locator('.pickable').click({ position: { x: 1, y: 10 } });
  await expect(page.locator('#move')).toContainText('Offsets 1–33 will be delivered again');
  await expectGoodLooks(page, 'group');
  await page.getByLabel('move to').fill('39');
  await expect(page.locator('#move')).toContainText('Offsets 27–38 will be skipped');
  await page.keyboard.press('Enter');
  await expect(members).toContainText('offsets 39–40');
  await expect(page.getByLabel('move to')).toBeFocused();

  expectedConsole.push(/status of 404/);
  await page.getByText('Delete this group…').click();
  await page.getByRole('button', { name: 'Delete for good' }).click();
  await expect(dashboard.headline).toContainText('deleted');
  await page.reload();
  await expect(dashboard.headline).toContainText('no such group');
});

test('a dead letter is published again exactly and once', { tag: '@more' }, async ({ cluster, dashboard, page, request, expectedConsole }) => {
  const leader = await cluster.startNodes();
  await publish(request, 1, () => 'jobs');
  const bytes = Buffer.from([0, 255, 13, 10, 200]);
  await request.post('/api/topics/jobs/records?key=k', { data: bytes, headers: { 'wiber-header-source': 'shop' } });
  const member = await join(cluster.port(leader), 'jobs', 'work', '--max-deliveries 1');
  await member.received(2);
  member.send('NACK', '2');
  const html = async (role: 'look' | 'publish') =>
    (await request.get('/topics/jobs/groups/work?state=dead', { headers: { authorization: `Bearer ${cluster.token(role)}` } })).text();
  await expect.poll(() => html('publish')).toContain('(binary)');
  expect(await html('look')).not.toContain('(binary)');
  await expect(await request.post('/api/topics/dead.jobs.work/republish', { data: { offset: 1 } })).toBeOK();
  await dashboard.open('/topics/jobs/groups/work?state=dead');
  await dashboard.press('edit job 2');
  await expect(page.locator('.board-editor')).toContainText('The body is no text');
  await dashboard.press('Publish again');
  await expect(page.locator('.board-jobs')).toContainText('Already published as offset 3');
  const { records } = await (await request.get('/api/topics/jobs/records?from=3')).json();
  expect(records).toEqual([expect.objectContaining({ data: bytes.toString('base64'), key: 'k', headers: { source: 'shop' } })]);
  expect((await request.post('/api/topics/jobs/republish', { data: { offset: 1 } })).status()).toBe(404);

  expectedConsole.push(/status of 503/);
  const [second, last] = cluster.ids.filter((id) => id !== leader);
  for (const id of [second, leader]) await expect(await request.post(`/api/nodes/${id}/kill`)).toBeOK();
  await expect(page.locator('.gloss')).toContainText('No leader answers');
  await request.post(`/api/nodes/${last}/kill`);
  await expect(page.locator('.stale-figures')).toContainText('These figures are not current');
});

test('a redriven dead letter is no trouble any more', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  await publish(request, 5, () => 'jobs');
  const call = async (verb: string, data: object) => (await request.post(`/api/groups/jobs/work/${verb}`, { data })).json();
  await expect(await request.put('/api/groups/jobs/work', { data: { start: true, ack_timeout_ms: 120_000 } })).toBeOK();
  const { records } = await call('pull', { max: 3 });
  for (const { receipt } of records.slice(1)) await call('reject', { receipt });
  await dashboard.open('/topics/jobs/groups/work');
  await expect(dashboard.headline).toContainText(/2\sdead letters/);
  await call('redrive', { offsets: [1] });
  await expect(dashboard.headline).toContainText(/1\sdead letter/);
  await expect(dashboard.headline).toContainText('rejected without an error text');
  await expect(page.locator('.gloss')).toContainText('Its workers pull');
  await expectGoodLooks(page, 'pulled-group');
  await call('drop', { all: true });
  await expect(dashboard.headline).toContainText('jobs wait');
});

test('a topic with eight groups shows those in trouble first', async ({ cluster, dashboard, page, request }) => {
  const port = cluster.port(await cluster.startNodes());
  await publish(request, 1_000, () => 'orders');
  for (const [at, name] of ['audit', 'billing', 'fraud', 'ledger', 'mail', 'search', 'stock'].entries()) {
    await join(port, 'orders', name, '--max-in-flight 4');
    await request.post(`/api/groups/orders/${name}/seek`, { data: { next_offset: 1_001 - 2 * at * at } });
  }
  (await join(port, 'orders', 'warehouse')).crash();
  await dashboard.open('/topics/orders');
  const names = page.locator('.group-readers .row-name');
  await expect(names).toHaveText(['warehouse', 'audit', 'billing', 'fraud', 'ledger', 'mail']);
  await expect(dashboard.headline).toContainText('warehouse: no worker');
  await expect(page.getByRole('img', { name: /1\sgroup: done, 1\sgroup: in flight, 6\sgroups: not/ }).last()).toBeVisible();
  await page.getByRole('button', { name: 'show all 8 groups' }).click();
  await expect(names).toHaveCount(8);
  await expectGoodLooks(page, 'readers');
  await page.locator('.pickable').click({ position: { x: 100, y: 10 } });
  await expect(page).toHaveURL(/offset=\d+/);
});
