// The page of a job, and the search for jobs.
import { readFileSync } from 'node:fs';
import type { APIRequestContext, Page } from '@playwright/test';
import { Dashboard } from '../fixtures/dashboard.ts';
import { expectGoodLooks, violations } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

test.use({ actionTimeout: 30_000 });

const TRACEBACK = 'Traceback (most recent call last):\n  File "shop.py", line 7, in fulfil\n    bank.charge(<b>)\nConnectionError: secret bank is down';
const DATA = '{"order":12345678901234567890123,"price":1.10,"note":"secret 4711"}';
const WORKER = { worker: 'shop-1', worker_host: 'web-2', worker_version: '1.4', steps: true, max: 1, wait_ms: 20_000 };

/** Declares a queue, and returns helpers that act on it as a producer or as a worker. */
async function queue(request: APIRequestContext, name: string, settings: object = {}) {
  const set = (data: object) => expect(async () => expect(await request.put(`/api/queues/${name}`, { data })).toBeOK()).toPass();
  await set({ ack_timeout_ms: 600_000, backoff_ms: [600_000], ...settings });
  const post = async (path: string, data: object) => (await request.post(`/api/${path}`, { data, failOnStatusCode: true })).json();
  const pull = async () => {
    const [record] = (await post(`groups/${name}/workers/pull`, WORKER)).records;
    return Object.assign((verb: string, data = {}) => post(`groups/${name}/workers/${verb}`, { receipt: record.receipt, ...data }), { record });
  };
  const path = (id: string) => `/queues/${name}/job?id=${encodeURIComponent(id)}`;
  const heldUp = async (id: string): Promise<string> => (await (await request.get(`/api${path(id)}`)).json()).job.held_up;
  return { set, pull, path, heldUp, add: (job: object) => post(`queues/${name}/jobs`, job) };
}

const region = (page: Page, name: string) => page.getByRole('region', { name, exact: true });
const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });

test('the page follows a job through a failure, its children and a signal', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  await cluster.startNodes();
  const [orders, parcels] = [await queue(request, 'orders'), await queue(request, 'parcels')];
  const headers = { 'content-type': 'application/json', tenant: 'secret-tenant' };
  await orders.add({ id: '..', name: 'fulfil', key: 'secret-key', text: DATA, headers, unique: 'secret-name' });
  let run = await orders.pull();
  await run('step', { name: 'secret charge', text: 'ch_17' });
  await run('nack', { error: TRACEBACK });
  await dashboard.open(orders.path('..'));
  await expect(dashboard.headline).toHaveText('fulfil waits to retry: ConnectionError: secret bank is down');
  const traceback = region(page, 'Attempts').locator('pre');
  const join = { name: 'pack', children: Array.from({ length: 12 }, (_, at) => ({ queue: 'parcels', name: `pack-${at}`, text: `secret item ${at}` })) };

  await test.step('updates leave the selection and a form alone, and do not load the texts again', async () => {
    const loads: string[] = [];
    page.on('request', (sent) => loads.push(sent.url()));
    await button(page, 'Retry now').press('Enter');
    await expect(page.locator('.job-answer')).toBeFocused();
    await expect(page.locator('.job-answer')).toHaveText('The job may start now.');
    await traceback.selectText();
    run = await orders.pull();
    await run('progress', { fraction: 0.4, text: 'secret packing' });
    await expect(dashboard.headline).toHaveText('fulfil runs on web-2');
    await expect(page.locator('.job-answer')).toHaveText('');
    expect(await page.evaluate(() => String(getSelection()))).toBe(TRACEBACK);
    await button(page, 'Edit and enqueue again…').press('Enter');
    const editor = page.getByLabel('The data of the new job');
    await editor.fill('{"half');
    await run('join', join);
    await (await parcels.pull())('reject', { error: 'ValueError: secret box' });
    await expect(dashboard.headline).toHaveText('fulfil waits for 11 of its 12 children');
    await expect(editor).toBeFocused();
    await expect(page.getByRole('progressbar')).toHaveAttribute('value', '40');
    expect(loads.filter((url) => url.includes('/texts'))).toEqual([]);
    await dashboard.press('Enqueue as a new job');
    await expect(page.getByText('the data is no longer JSON')).toBeVisible();
    await editor.fill('{}');
    await dashboard.press('Enqueue as a new job');
    await expect(page.getByText('has the same unique name')).toBeVisible();
    await button(page, 'secret charge').press('Enter');
    await expect(region(page, 'Steps and time')).toContainText('ch_17');
    await expectGoodLooks(page, 'job');
    await editor.press('Escape');
    await expect(button(page, 'Edit and enqueue again…')).toBeFocused();
  });

  await test.step('children are listed by state, and lead back to their parent', async () => {
    const names = region(page, 'Children').locator('.job-name a');
    await dashboard.press('11 open');
    await expect(names.first()).toHaveText('pack-1');
    await dashboard.press('next page');
    await expect(names).toHaveText(['pack-11']);
    await expect(region(page, 'Children')).toContainText('secret item 11');
    await dashboard.press('1 dead');
    await page.getByRole('link', { name: 'pack-0' }).press('Enter');
    await expect(dashboard.headline).toHaveText('pack-0 is dead: ValueError: secret box');
    await expect(button(page, 'Cancel…')).toBeVisible();
    await page.getByRole('link', { name: '..', exact: true }).click();
    await expect(page).toHaveURL(/orders\/job\?id=\.\.&serial=/);
  });

  await test.step('the role look can follow the same link, and gets no content', async () => {
    const look = { headers: { authorization: `Bearer ${cluster.token('look')}` } };
    await expect(async () => {
      const html = await (await request.get(page.url(), look)).text();
      expect(html).toMatch(/for 11 of its 12 children.*web-2.*pack-0/s);
      expect(html).not.toMatch(/secret|Signal…|Cancel…/);
    }).toPass();
    expect((await request.get(`/api${orders.path('..')}`, look)).status()).toBe(403);

    const viewer = new Dashboard(await page.context().newPage());
    await viewer.page.setExtraHTTPHeaders(look.headers);
    await viewer.page.emulateMedia({ reducedMotion: 'reduce' });
    for (const [address, seen] of [
      [page.url(), 'pack-0'],
      ['/jobs?find=fulfil', 'sleeping'],
      ['/queues', 'parcels'],
      ['/queues/parcels?state=dead', 'pack-0'],
      ['/workers', /worker/i],
    ] as const) {
      await viewer.page.goto(address);
      await expect(viewer.connection).toHaveAttribute('data-connection', 'live', { timeout: 30_000 });
      await expect(viewer.page.getByRole('main')).toContainText(seen);
      expect(await viewer.page.content(), address).not.toContain('secret');
      expect(await violations(viewer.page), address).toEqual([]);
    }
    await viewer.page.close();
  });

  await test.step('a signal wakes the job', async () => {
    await request.post('/api/queues/parcels/jobs/cancel', { data: { state: 'waiting' } });
    run = await orders.pull();
    await run('join', join);
    await run('wait', { name: 'signed' });
    await expect(dashboard.headline).toHaveText('fulfil waits for the signal “signed”');
    await button(page, 'Signal…').press('Enter');
    await expect(page.getByRole('textbox', { name: 'signal' })).toBeFocused();
    await page.keyboard.press('Enter');
    await expect(page.getByText('The job has the signal.')).toBeVisible();
    await (await orders.pull())('ack', { result: 'shipped' });
    await expect(region(page, 'Result')).toContainText('shipped');
    await expect(button(page, 'Signal…')).toBeHidden();
  });

  await test.step('a copy keeps its numbers, key and headers, and can be cancelled', async () => {
    await dashboard.press('Edit and enqueue again…');
    const editor = page.getByLabel('The data of the new job');
    await editor.fill((await editor.inputValue()).replace('4711', '4712'));
    await dashboard.press('Enqueue as a new job');
    await expect(page.getByText('This is the copy.')).toBeVisible();
    expect((await orders.pull()).record).toMatchObject({ text: DATA.replace('4711', '4712'), key: 'secret-key', headers });
    await dashboard.press('Cancel…');
    await dashboard.press('Cancel the job');
    await expect(dashboard.headline).toHaveText('fulfil was cancelled while it ran');
  });

  await test.step('the node says what holds a job back', async () => {
    const mails = await queue(request, 'mails', { order: 'key', max_running: 1 });
    await mails.add({ jobs: [{ key: 'ada' }, { id: 'a', key: 'ada' }, { id: 'b', key: 'bob' }] });
    expect(await mails.heldUp('b')).toContain('has no worker');
    await mails.pull();
    expect(await mails.heldUp('a')).toContain('earlier jobs of its key');
    expect(await mails.heldUp('b')).toContain('runs as many jobs as it may');
    await mails.set({ paused: true });
    expect(await mails.heldUp('b')).toContain('is paused');
  });

  await test.step('a parked key names its dead job, and the jobs behind it say so', async () => {
    const bills = await queue(request, 'bills', { order: 'key', on_exhausted: 'hold' });
    await bills.add({ jobs: [{ id: 'b0', key: 'ada' }, { id: 'b1', key: 'ada' }] });
    await (await bills.pull())('reject');
    await expect.poll(() => bills.heldUp('b1')).toContain('a dead job parks its key');
    await dashboard.open('/queues/bills');
    await expect(region(page, 'Parked keys')).toContainText('job b0');
    await dashboard.open('/queues/bills/job?id=b1');
    await page.getByRole('link', { name: 'b0', exact: true }).click();
    await expect(page).toHaveURL(/\/queues\/bills\/job\?id=b0/);
  });

  await test.step('the search goes on by itself, can be stopped, and shows the match', async () => {
    let steps = 0;
    // A real search of so few jobs ends after one step. Simulate a long search with empty responses.
    await page.route('**/api/jobs?*find=slow*', (route) =>
      route.fulfill({ json: { exact: [], jobs: [], next: 'n', looked: ++steps, stored: 1e6, back_to_ms: 0, queues: 3, unsearched_count: 0, unsearched: [] } }),
    );
    await dashboard.open('/jobs?find=order%204711');
    await expect(region(page, 'Jobs')).toContainText('The text is matched exactly');
    await page.getByRole('link', { name: '4711', exact: true }).click();
    await expect(dashboard.headline).toContainText('“4711”');
    await expect(dashboard.headline).toHaveText(/jobs? match/);
    await expect(page.locator('mark').last()).toHaveText('4711');
    await expectGoodLooks(page, 'search');
    await page.getByRole('searchbox').fill('slow');
    await page.keyboard.press('Enter');
    await expect.poll(() => steps).toBeGreaterThan(2);
    await button(page, 'Stop').press('Enter');
    await expect(button(page, 'Search further')).toBeFocused();
    await expect(page.getByText(/of 1,000,000\sjobs in 3\squeues, back to .*not searched yet/)).toBeVisible();
  });

  await test.step('an odd id is found, and its binary data is downloaded whole', async () => {
    const [id, bytes] = ['a/b?c=%41&d#e+\\é', Buffer.alloc(300_000, 0xfe)];
    await orders.add({ id, base64: bytes.toString('base64'), delay_ms: 3_600_000 });
    await page.getByRole('searchbox').fill(id);
    await page.keyboard.press('Enter');
    await page.getByRole('link', { name: id }).click();
    await expect(dashboard.headline).toContainText(`${id} is delayed until`);
    expect(readFileSync(await (await dashboard.download('download the data')).path()).equals(bytes)).toBe(true);
  });

  await test.step('without the cluster, the page keeps the job and says that it is old', async () => {
    expectedConsole.push(/status of 50[34]/);
    for (const id of cluster.ids) await expect(await request.post(`/api/nodes/${id}/kill`)).toBeOK();
    await expect(dashboard.headline).toContainText(/Last seen: .* is delayed/);
    await dashboard.press('Run now');
    await expect(page.locator('.job-answer .alarm')).toBeVisible();
    expect(await violations(page)).toEqual([]);
  });
});
