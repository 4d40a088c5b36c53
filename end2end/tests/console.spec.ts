// Tests everyday uses of the page: a new user's first minute, tracing a stuck order, and viewing clients and message
// fields.
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { appendFileSync, readdirSync, readFileSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { leaderOf } from '../fixtures/admin.ts';
import { BINARIES } from '../fixtures/cluster.ts';
import { expectGoodLooks, SMALL_LAPTOP } from '../fixtures/looks.ts';
import { startWithNats } from '../fixtures/nats.ts';
import { expect, test } from '../fixtures/test.ts';

const WIBER = join(BINARIES, 'wiber');

test.use({ actionTimeout: 30_000, timezoneId: 'Asia/Kolkata' });

test('after wiber up, the page says how to connect, and switches faults on', async ({ cluster, dashboard, page, request }) => {
  await cluster.stopGateway('SIGTERM');
  await cluster.startGateway(['--no-open'], ['wiber', 'up']);
  await leaderOf(cluster.ports.nodes);
  await dashboard.open();
  await expect(page.getByRole('button', { name: 'Start sample traffic', exact: true })).toBeVisible();
  await expectGoodLooks(page, 'empty');
  execFileSync(WIBER, (await page.locator('.addresses code').innerText()).split(' ').slice(1));
  await expect(dashboard.message('hello')).toBeVisible();

  // Retry, because the nodes' trace events can arrive later than the message.
  await expect(async () => {
    await dashboard.open('/timeline');
    await dashboard.pause();
    await expect(dashboard.arrowElements('append')).not.toHaveCount(0, { timeout: 2_000 });
    const [drawing] = await Promise.all([page.waitForEvent('download'), dashboard.press('SVG')]);
    expect(readFileSync(await drawing.path(), 'utf8')).toMatch(/>lobby\s*</);
  }).toPass({ timeout: 30_000 });
  await expect(page.locator('.legend li')).toHaveCount(8);

  const inject = async () => (await request.post('/api/faults', { data: { kind: 'disk', node: 'n1', amount: 1 } })).status();
  expect(await inject()).toBe(403);
  await dashboard.open('/faults?scenario=frozen-nodes');
  await dashboard.press('Switch faults on');
  await dashboard.press('Run');
  await expect(dashboard.headline).toContainText('no quorum');
  await expect(await request.post('/api/nodes/n1/restart')).toBeOK();
  await expect.poll(inject).toBe(200);
});

test('an expiring certificate and a repair need attention', async ({ cluster, dashboard, request }) => {
  await cluster.stopGateway('SIGTERM');
  execFileSync(WIBER, ['certs', '--config', cluster.config, '--days', '3']);
  appendFileSync(cluster.config, 'tls: { dir: certs }\n');
  await cluster.startGateway();
  await expect(await request.post('/cluster/start')).toBeOK();
  await dashboard.open();
  await expect(dashboard.standing('follower')).toHaveCount(2);
  for (const text of ['fragile', 'later', 'last']) await cluster.publish('lobby', text);
  const folder = join(cluster.dataRoot, 'n3/log');
  const segment = join(folder, readdirSync(folder).filter((name) => name.endsWith('.seg')).sort().at(-1)!);
  await expect.poll(() => readFileSync(segment).includes('last')).toBe(true);
  await expect(await request.post('/api/nodes/n3/kill')).toBeOK();
  writeFileSync(segment, readFileSync(segment, 'latin1').replace('fragile', 'damaged'), 'latin1');
  await expect(await request.post('/api/nodes/n3/start')).toBeOK();
  await expect(dashboard.attention).toContainText(/n1’s certificate expires.*n3 has repaired/);
  await expectGoodLooks(dashboard.page, 'attention');
});

test('a disk that three nodes share is named once, as it fills and when it is full', async ({ cluster, dashboard, request }) => {
  await cluster.stopGateway('SIGTERM');
  const mounting = spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=1g', 'tmpfs', cluster.dataRoot], { encoding: 'utf8' });
  test.skip(mounting.status !== 0 && !process.env.CI, 'needs Linux and root');
  expect(mounting.status, mounting.stderr).toBe(0);
  const leaveFree = (bytes: number) => {
    const { bavail, bsize } = statfsSync(cluster.dataRoot);
    execFileSync('fallocate', ['--length', String(bavail * bsize - bytes), join(cluster.dataRoot, `filler-${bytes}`)]);
  };
  try {
    await cluster.startGateway();
    await cluster.startNodes();
    await cluster.publish('lobby', 'hello');
    await dashboard.open();
    leaveFree(90e6);
    const items = dashboard.attention.getByRole('link', { name: 'disk' });
    await expect(items).toHaveText([/disk has [\d.]+\sMi?B free/]);
    leaveFree(1e6);
    const publish = () => request.post('/api/batch', { data: { messages: [{ topic: 'large', text: 'x'.repeat(500_000) }] } });
    await expect.poll(async () => (await publish()).ok(), { intervals: [0], timeout: 30_000 }).toBe(false);
    await expect(items).toHaveText([/the disk is full on n\d/]);
    await expectGoodLooks(dashboard.page, 'full-disk');
  } finally {
    await dashboard.page.close();
    await cluster.stopGateway('SIGTERM').finally(() => execFileSync('umount', ['--lazy', cluster.dataRoot]));
  }
});

test('order 4711 is found, explained and shipped', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  expectedConsole.push(/status of 503/);
  await cluster.stopGateway('SIGTERM');
  cluster.useFiveNodes();
  await cluster.startGateway();
  const leader = await cluster.startNodes();
  const follow = (name: string | RegExp) => page.getByRole('link', { name, exact: true }).first().click();
  await dashboard.open('/queues');
  await dashboard.press('Start sample traffic');
  await expect(dashboard.attention).toContainText(/why is order 4711 not shipped.*shipping on sample.orders: 1\sparked key/, { timeout: 45_000 });
  await follow('Cluster');
  await expect(dashboard.attention).toContainText(/2\squeues.*shipping on sample.orders: 1\sparked key/);
  await expectGoodLooks(page, 'five-nodes');
  await page.setViewportSize(SMALL_LAPTOP);
  for (const part of [dashboard.row('n5'), page.getByRole('button', { name: 'Publish' })]) await expect.soft(part).toBeInViewport({ ratio: 1 });

  await follow('Topics');
  await follow('Groups');
  await expect(dashboard.headline).toContainText(/3\sgroups · \d\sneeds? attention/);
  await expectGoodLooks(page, 'groups');
  await follow('shipping');
  await expect(dashboard.headline).toContainText(/1\sparked key: out of stock/);
  await expect(page.getByRole('region', { name: 'Parked keys' })).toContainText(/megamart.store-8job 12\d+\sjobs/);
  await expect(page.getByRole('region', { name: 'Who gets the workers' })).toContainText(/bakery.*megamart/);
  await expectGoodLooks(page, 'parked');

  await expect(await request.post(`/api/nodes/${leader}/kill`)).toBeOK();
  await follow('job 12');
  const detail = page.getByRole('region', { name: 'Selected message' });
  await expect(detail).toContainText(/4711.*delivery 1, to member \d.*out of stock.*delivery 3.*became a dead letter.*holds up/s);
  await expectGoodLooks(page, 'life');
  await page.locator('li[data-offset="20"] a').click();
  await expect(detail).toContainText('It waits for offset 12');

  await dashboard.open('/topics/sample.stock');
  await follow('keys');
  await dashboard.press('edit lamp');
  await expect(page.getByLabel('value')).toHaveValue('0');
  await page.getByLabel('value').fill('9');
  await dashboard.press('Save');
  await expect(page.getByText('Saved.')).toBeVisible();
  await dashboard.open('/topics/dead.sample.orders.shipping?offset=1');
  await dashboard.press('Redrive to shipping');
  await follow('Open the original');
  await expect(detail).toContainText(/redriven.*produced offset/);
  await follow(/of sample.shipments/);
  await expect(detail).toContainText(/4711.*shipping produced it from offset 12 of sample.orders/s);

  await follow('Queues');
  await expect(dashboard.attention).toContainText('Solved: order 4711 is shipped');
  await expect(dashboard.attention).not.toContainText(/shipping|not known/);
  await dashboard.press('Remove the sample traffic');
  await expect(page.getByRole('button', { name: 'Start sample traffic', exact: true })).toBeVisible();
});

test('a history says where it ends', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  const messages = Array.from({ length: 1_000 }, (_, at) => ({ topic: 'jobs', text: `job ${at + 1}` }));
  await expect(await request.put('/api/groups/jobs/work', { data: { start: true, ack_timeout_ms: 120_000 } })).toBeOK();
  await expect(await request.post('/api/batch', { data: { messages } })).toBeOK();
  const options = ['--config', cluster.config, '--group', 'work', '--max-in-flight', '1', '--count', '900'];
  execFileSync(WIBER, ['sub', 'jobs', ...options], { stdio: 'pipe', timeout: 40_000 });
  await dashboard.open('/topics/jobs?offset=11');
  await expect(page.getByText('history ends at')).toBeVisible();
});

test('a dead letter before the newest 100 has its state from the history', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  const call = (verb: string, data: object) => request.post(`/api/groups/jobs/work/${verb}`, { data, failOnStatusCode: true });
  await expect(await request.put('/api/groups/jobs/work', { data: { start: true } })).toBeOK();
  await expect(await request.post('/api/batch', { data: { messages: Array(110).fill({ topic: 'jobs', text: 'job' }) } })).toBeOK();
  for (let left = 110; left > 0; ) {
    for (const { receipt, offset } of (await (await call('pull', { max: 10 })).json()).records) {
      await call(offset === 1 ? 'ack' : 'reject', { receipt });
      left--;
    }
  }
  for (const [offset, state] of [[110, 'dead letter'], [2, 'dead letter'], [1, 'done']] as const) {
    await dashboard.open(`/topics/jobs?offset=${offset}`);
    await expect(page.locator('.group-states')).toContainText(`work ${state}`);
  }
});

test('clients are listed, and both ports can be followed and asked', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  const { socket, lines } = await startWithNats(cluster);
  socket.write('SUB prices.* 2\r\n');
  spawn(WIBER, ['reply', '--config', cluster.config, 'quotes', '--command', 'tr a-z A-Z'], { stdio: 'ignore' });
  await dashboard.open('/clients');
  const region = (name: string) => page.getByRole('region', { name });
  const [rows, tail, asking] = [region('Connections').getByRole('row'), region('Live tail'), region('Request')];
  await expect(rows.filter({ hasText: '<till>' })).toContainText(/n1NATS.*prices\.\*.*\/s/);
  await expect(rows.filter({ hasText: 'quotes' })).toContainText('Wiber');

  for (const [name, isNats] of [['quotes', false], ['prices.eu', true]] as const) {
    for (const form of [tail, asking]) await form.getByRole('checkbox').setChecked(isNats);
    await tail.getByLabel('pattern').fill(isNats ? 'prices.>' : '*');
    await dashboard.press('Follow');
    await expect(tail).toContainText(isNats ? 'Following prices' : 'Following *');
    await asking.getByLabel('to', { exact: true }).fill(name);
    await asking.getByLabel('text').fill('<apples>');
    await dashboard.press('Send');
    if (isNats) {
      await expect.poll(() => lines).toContain('<apples>');
      socket.write(`PUB ${lines.findLast((line) => line.startsWith('MSG'))!.split(' ')[3]} 8\r\n<APPLES>\r\n`);
    }
    await expect(asking).toContainText('<APPLES>');
    await expect(tail).toContainText(`${name}<apples>`);
  }
  await expectGoodLooks(page, 'clients');
});

test('fields are columns and filters, and messages are exported and delayed', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  const order = (at: number) => JSON.stringify({ schema: 'order/2', total: at * 10, customer: { name: `c${at}` } });
  const messages = Array.from({ length: 30 }, (_, at) => ({ topic: 'a\\b', text: order(at + 1) }));
  await expect(await request.post('/api/batch', { data: { messages } })).toBeOK();
  await dashboard.open('/topics');
  await page.getByRole('link', { name: 'a\\b' }).click();
  const texts = page.locator('li .topic-text');
  await expect(page.getByText('In all rows')).toContainText('order/2');
  await expect(texts.last()).toHaveText(/^\s*total 300/);
  await page.getByText('JSON fields and export').click();
  await page.getByLabel('columns').fill('customer.name');
  await page.getByLabel('where', { exact: true }).fill('total>280');
  await dashboard.press('Apply');
  await expect(texts).toHaveCount(2);
  await dashboard.open(page.url());
  await expect(texts).toHaveText(['customer.name c29', 'customer.name c30']);
  await expectGoodLooks(page, 'columns');
  const exported = async (link: string) =>
    readFileSync(await (await dashboard.download(link)).path(), 'utf8').trim().split('\n').map((line) => JSON.parse(line).text);
  expect(await exported('export all matches')).toEqual([order(29), order(30)]);
  await page.getByLabel('offsets').fill('30');
  expect(await exported('export these')).toEqual([order(30)]);

  await dashboard.press('options');
  for (const [label, text] of [['id', 'reminder'], ['delay', '10 min'], ['Message', 'later']] as const) {
    await page.getByRole('textbox', { name: label, exact: true }).fill(text);
  }
  await dashboard.press('Publish');
  await page.getByRole('link', { name: 'delayed', exact: true }).click();
  await expect(page.getByRole('cell', { name: 'reminder', exact: true })).toBeVisible();
  await expectGoodLooks(page, 'delayed');
  await dashboard.press('cancel reminder');
  await expect(page.getByText('No message waits.')).toBeVisible();
});

test('one switch sets the zone of events and terminals, and replaced messages leave', async ({ cluster, dashboard, page, request }) => {
  const began = Date.now();
  await cluster.startNodes();
  await expect(await request.put('/api/topics/lobby', { data: { keep_per_key: 1 } })).toBeOK();
  await dashboard.open();
  for (const [key, data] of [['a', 'stays'], ['b', 'old'], ['b', 'new']] as const) {
    await request.post(`/api/topics/lobby/records?key=${key}`, { data });
    await expect(dashboard.message(data)).toBeVisible();
  }
  await expect(dashboard.messages).toHaveText([/stays/, /deleted/, /new/]);

  for (const [timeZone, name] of [['Asia/Kolkata', /5:30/], ['UTC', /^UTC$/]] as const) {
    const minutes = [began, Date.now()].map((ms) => new Date(ms).toLocaleTimeString('en-GB', { timeZone }).slice(0, 6));
    const [time, zone] = [new RegExp(minutes.join('|')), page.getByRole('button', { name: 'Times are in' })];
    await dashboard.open();
    await expect(page.getByRole('region', { name: 'What happened' })).toContainText(time);
    await dashboard.open('/terminals');
    await expect(dashboard.terminal('n1')).toContainText(time);
    await dashboard.openSettings();
    await expect(zone).toHaveText(name);
    await zone.click();
  }
});
