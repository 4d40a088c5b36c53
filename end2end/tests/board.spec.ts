// Tests a group's board: problems and their causes, errors by kind, lanes, settings, and the list of items that need
// attention.
import { execFileSync } from 'node:child_process';
import net from 'node:net';
import { join } from 'node:path';
import type { APIRequestContext, Page } from '@playwright/test';
import { BINARIES } from '../fixtures/cluster.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { startWithNats } from '../fixtures/nats.ts';
import { expect, test } from '../fixtures/test.ts';

test.use({ actionTimeout: 30_000 });

const TRACEBACK = 'Traceback (most recent call last):\n  File "mail.py", line 7, in send\n    smtp.connect()\nConnectionError: smtp is down';

interface Job {
  receipt: string;
  offset: number;
  text: string;
  key?: string;
}

/** Declares a queue with some jobs, and returns helpers that act on it as a worker or as a user. */
async function queue(request: APIRequestContext, name: string, count: number, settings: object = {}, key?: (at: number) => string) {
  await expect(async () => expect(await request.put(`/api/queues/${name}`, { data: settings })).toBeOK()).toPass();
  return withJobs(request, name, 'workers', count, key);
}

/** Like `queue`, for a group that exists. */
async function withJobs(request: APIRequestContext, name: string, group: string, count: number, key = (at: number) => `user-${at}`) {
  const add = async (count: number, key: (at: number) => string) => {
    const messages = Array.from({ length: count }, (_, at) => ({ topic: name, key: key(at + 1), text: `{"to":"<b>${at + 1}</b>"}` }));
    await expect(await request.post('/api/batch', { data: { messages } })).toBeOK();
  };
  await add(count, key);
  const call = async (verb: string, data: object) =>
    (await request.post(`/api/groups/${name}/${group}/${verb}`, { data, failOnStatusCode: true })).json();
  const pull = async (max: number, wait_ms = 200): Promise<Job[]> => (await call('pull', { max, wait_ms })).records;
  return { add, call, pull, path: `/topics/${name}/groups/${group}` };
}

const states = (page: Page) => page.getByRole('navigation', { name: 'Jobs by state' }).getByRole('link');
const counts = (page: Page) => states(page).locator('b');
const jobs = (page: Page) => page.getByRole('region', { name: 'Jobs', exact: true });

test('six broken queues each name their cause, the worst first', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  const leader = await cluster.startNodes();
  const failing = await queue(request, 'mails', 12, { backoff_ms: [600_000] });
  for (const { receipt } of await failing.pull(12)) await failing.call('nack', { receipt, error: TRACEBACK });
  await queue(request, 'thumbnails', 5);
  await queue(request, 'imports', 50, { paused: true });
  await expect(await request.patch('/api/topics/imports', { data: { max_records: 10 } })).toBeOK();
  const slow = await queue(request, 'sms', 200, { rate: { count: 1, per_ms: 2_000 } });
  // Make the last backoff outlast the test, because the headline shows a job's error only between its attempts.
  const poisoned = await queue(request, 'invoices', 20, { backoff_ms: [300, 300, 300, 600_000], max_deliveries: 1_000 });
  await queue(request, 'reports', 5, { ack_timeout_ms: 2_000, max_deliveries: 1_000, backoff_ms: [0] });
  const hung = net.connect({ port: cluster.port(leader), host: '127.0.0.1' }).unref().resume();
  hung.write('SUBSCRIBE reports --group workers --max-in-flight 1\n');
  const attention = async (): Promise<{ text: string }[]> => (await (await request.get('/api/attention')).json()).items;
  const troubles = async () => (await attention()).map(({ text }) => text.replaceAll('\u00a0', ' ')).filter((text) => /^\w+: /.test(text));
  // Keep a pull waiting at all times, so that the rate limit stays exhausted. The page reports that a limit holds jobs
  // back only while the limit is exhausted.
  let isWorking = true;
  const work = async ({ pull, call }: typeof slow, badOffset?: number) => {
    while (isWorking) {
      for (const { receipt, offset } of await pull(20, 2_500)) {
        await (offset === badOffset ? call('nack', { receipt, error: 'no tax id' }) : call('ack', { receipt }));
      }
    }
  };
  const workers = Promise.all([work(slow), work(poisoned, 7)]);
  const worstFirst = [/imports: 40 lost jobs/, /mails: every job has failed for/, /reports: a worker hangs/, /thumbnails: no worker for 5 jobs/, /invoices: (a job|job \S+) has failed/];
  try {
    // A queue counts as failing after 30 s.
    await expect.poll(troubles, { timeout: 55_000 }).toEqual(worstFirst.map((text) => expect.stringMatching(text)));
    const status = execFileSync(join(BINARIES, 'wiber'), ['status', '--config', cluster.config], { encoding: 'utf8' });
    expect(status.split('\n').filter((line) => line.startsWith('needs attention'))).toEqual(worstFirst.map((text) => expect.stringMatching(text)));

    for (const [name, headline, gloss] of [
      ['sms', /jobs wait \(the queue’s rate\)/, /rate 1\/2 s holds the jobs back\.(?!.*recent pace)/],
      ['invoices', /· job \S+ has failed \d+ times: no tax id/, /cancel it/],
      ['reports', /a worker hangs/, /restart it/],
      ['thumbnails', /no worker for 5\sjobs/, /next worker/],
      ['imports', /40\slost jobs, paused/, /limit \(.*10\)/],
      ['mails', /every job has failed for .*: ConnectionError: smtp is down/, /next retrying job is due in \d+\smin/],
    ] as const) {
      await dashboard.open(`/queues/${name}`);
      await expect(dashboard.headline).toContainText(headline);
      await expect(page.locator('.gloss')).toContainText(gloss);
      if (process.env.WIBER_PICTURES) await page.screenshot({ path: join(process.env.WIBER_PICTURES, `board-${name}.png`) });
    }
  } finally {
    isWorking = false;
    await workers;
  }
  await expect(page.getByRole('navigation', { name: 'Pages' }).locator('[aria-current]')).toHaveText(['Queues', 'Overview']);
  await expect(jobs(page).getByRole('row').nth(1)).toContainText(/user-12.*smtp is down/s);
  await page.getByRole('region', { name: 'Errors by kind' }).getByRole('link').click();
  await expect(jobs(page)).toContainText('Only jobs with the chosen kind of error.');
  await expect(jobs(page).getByRole('row').nth(1)).toContainText(/user-12\{"to":"<b>12<\/b>"\}ConnectionError.*due in \d+\smin/s);
  await expect(page.locator('.group-page')).not.toContainText(/offset|member|letter|redrive|group|message/i);
  await page.getByRole('link', { name: 'How the cluster stores this queue' }).click();
  await expect(page.getByRole('region', { name: 'Progress' })).toContainText(/done 0\/s.*oldest job \d/);
  await expectGoodLooks(page, 'board');

  const look = { headers: { authorization: `Bearer ${cluster.token('look')}` } };
  let html = '';
  await expect.poll(async () => (html = await (await request.get(failing.path, look)).text())).toContain('every job has failed');
  for (const secret of ['smtp', 'user-1', '"to"', '&quot;to']) expect(html).not.toContain(secret);
  for (const path of ['errors', 'jobs?find=smtp', 'jobs?kind=1']) expect((await request.get(`/api/groups/mails/workers/${path}`, look)).status()).toBe(403);
  for (const query of ['lane=a', 'kind=1']) expect((await request.get(`/api/queues/mails/jobs?${query}`, look)).status()).toBe(403);
  expect(await (await request.get(poisoned.path, look)).text()).toContain('a job has failed');

  await dashboard.open('/groups');
  await expectGoodLooks(page, 'broken-groups');
  await dashboard.press('dismiss imports');
  await expect(page.getByRole('row', { name: 'imports' })).not.toContainText('lost');
  await dashboard.open('/topics/imports/groups/workers');
  await expect(page.locator('.gloss')).toContainText(/Dismissed: 40\slost jobs/);
  await expect(await request.patch('/api/topics/imports', { data: { max_records: 8 } })).toBeOK();
  await expect(dashboard.headline).toContainText(/· 2\slost jobs/);

  expectedConsole.push(/status of 503/);
  await attention();
  hung.destroy();
  for (const id of [leader, cluster.ids.find((id) => id !== leader)]) await expect(await request.post(`/api/nodes/${id}/kill`)).toBeOK();
  await expect.poll(async () => JSON.stringify(await attention())).toMatch(/^\[\{"text":"the cluster is out.*mails: every job/);
  for (const path of ['/topics', '/groups', '/clients', '/time', failing.path]) {
    await dashboard.open(path);
    await expect(page.locator('.stale-band')).toContainText('The cluster is out');
  }
  await expectGoodLooks(page, 'board-outage');
});

test('a plain group’s errors are counted by kind, and handled by job, kind and filter', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  const settings = { start: true, backoff_ms: [600_000], ack_timeout_ms: 600_000 };
  await expect(async () => expect(await request.put('/api/groups/charges/billing', { data: settings })).toBeOK()).toPass();
  const { call, pull, path } = await withJobs(request, 'charges', 'billing', 150);
  for (const { receipt, offset } of await pull(140)) {
    await call(offset <= 120 ? 'reject' : 'nack', { receipt, error: offset <= 15 ? '<b>card declined</b>' : `timeout for order ${4_700 + offset}` });
  }
  await dashboard.open(`${path}?state=dead`);
  await expect(counts(page)).toHaveText(['10', '0', '20', '120', '0', '0', '0']);
  const kinds = page.getByRole('region', { name: 'Errors by kind' }).getByRole('row');
  await expect(kinds).toContainText([/timeout for order #20 retrying.*105 dead/, /<b>card declined<\/b>15 dead/]);

  await kinds.getByRole('link', { name: '15 dead' }).click();
  await expect(jobs(page).locator('tbody tr')).toHaveCount(10);
  await jobs(page).getByRole('link', { name: 'next page' }).click();
  await expect(jobs(page).locator('tbody tr td:first-child')).toHaveText(['11', '12', '13', '14', '15']);
  await dashboard.press('edit job 11');
  await expect(page.getByLabel('The body of job 11')).toHaveValue('{"to":"<b>11</b>"}');
  await page.getByLabel('The body of job 11').fill('mended');
  await expectGoodLooks(page, 'board-editing');
  await dashboard.press('Publish again');
  await expect(jobs(page)).toContainText('Published as offset 151');
  expect((await (await request.get('/api/topics/charges/records?from=151')).json()).records).toMatchObject([{ text: 'mended', key: 'user-11' }]);
  await dashboard.press('redrive job 12');
  await expect(counts(page)).toHaveText(['12', '0', '20', '118', '0', '1', '0']);
  // Wait for the table of errors, which loads separately from the counts. The confirmation prompt takes its number from
  // that table.
  await expect(kinds.getByRole('link', { name: '13 dead' })).toBeVisible();

  await dashboard.press('drop all with “<b>card declined</b>”');
  await expect(jobs(page)).toContainText(/Really drop 13\sjobs with/);
  await dashboard.press('Yes, drop');
  await expect(kinds).toHaveCount(1);
  await dashboard.press('redrive all with “timeout for order #”');
  await expect(counts(page)).toHaveText(['117', '0', '20', '0', '0', '14', '0']);

  await states(page).nth(2).click();
  await page.getByLabel('find').fill('USER-13');
  await expect(page.getByRole('button', { name: 'cancel: all' })).toHaveCount(0);
  await page.keyboard.press('Enter');
  await expect(jobs(page).locator('tbody tr td:first-child').first()).toHaveText('130');
  await dashboard.press('cancel: all retrying jobs that contain “USER-13”');
  await expect(jobs(page)).toContainText(/“USER-13” \(10\sjobs\)\?/);
  await dashboard.press('Yes, cancel');
  await expect(jobs(page)).toContainText(/Cancelled 10\sjobs/);
  await jobs(page).getByRole('link', { name: 'show all' }).click();
  await dashboard.press('run now: all 10 retrying');
  await expect(jobs(page).locator('tbody tr').first()).toContainText('due');

  await dashboard.press('Pause');
  await expect(dashboard.headline).toContainText('paused');
  expect(await pull(1)).toEqual([]);
  await page.getByText('Change the settings…').click();
  await page.getByLabel('rate', { exact: true }).fill('fast');
  await dashboard.press('Save');
  await expect(page.getByRole('region', { name: 'Settings' })).toContainText('“rate” cannot be “fast”');
  await page.getByLabel('rate', { exact: true }).fill('3/min');
  await dashboard.press('Save');
  await expect(page.getByRole('region', { name: 'Settings' })).toContainText('rate: 3/1 min');
  await expectGoodLooks(page, 'board-settings');
  await dashboard.press('Resume');
  await expect(page.getByRole('button', { name: 'Pause', exact: true })).toBeVisible();
  expect(await pull(9)).toHaveLength(3);
});

test('lanes show their shares and why they wait, and schedules their runs', { tag: '@more' }, async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  const { add, call, pull, path } = await queue(request, 'exports', 400, { lanes: 1 }, (at) => `${at % 2 ? 'acme' : 'initech'}.${at}`);
  const lane = (name: string, data: object) => request.put(`/api/groups/exports/workers/lanes/${name}`, { data, failOnStatusCode: true });
  await lane('acme', { weight: 3 });
  await lane('umbrella', { rate: { count: 1, per_ms: 600_000 } });
  await add(4, (at) => `umbrella.${at}`);
  for (let round = 0; round < 20; round++) {
    if (round === 12) await add(1, () => 'bakery.1');
    for (const { receipt } of await pull(4)) await call('ack', { receipt });
  }
  // Schedule the first run about 12 hours from now, regardless of when the test runs.
  const hour = (new Date().getUTCHours() + 12) % 24;
  await expect(await request.put('/api/schedules/nightly', { data: { topic: 'exports', cron: `30 ${hour} * * *`, zone: 'Europe/Berlin' } })).toBeOK();
  await dashboard.open(path);
  const rows = page.getByRole('region', { name: 'Who gets the workers' }).locator('tbody tr');
  await expect(rows).toContainText([/acme weight 3\d+\s%.*its turn/, /bakery \d+\s%/, /initech/, /umbrella.*the lane’s rate, \d+\smin more/]);
  await expect(rows.locator('.lane-runs i')).toHaveCount(80);
  await expect(page.getByRole('region', { name: 'Schedules' })).toContainText(new RegExp(`nightly30 ${hour} \\* \\* \\* Europe/Berlinneverin \\d+`));
  await dashboard.press('pause initech');
  await expect(rows.nth(2)).toContainText('the lane is paused');
  await expectGoodLooks(page, 'board-lanes');
  await rows.getByRole('link', { name: 'umbrella' }).click();
  await expect(jobs(page).locator('tbody tr')).toContainText(['umbrella.4', 'umbrella.3', 'umbrella.2']);
  await dashboard.press('cancel all waiting jobs of the lane umbrella');
  await expect(jobs(page)).toContainText(/\(3\sjobs\)\?/);
  await dashboard.press('Yes, cancel');
  await expect(jobs(page)).toContainText(/Cancelled 3\sjobs/);
  await states(page).filter({ hasText: 'done' }).click();
  await expect(jobs(page).locator('tbody tr')).toHaveText([/umbrella\.1/]);
});

test('a NATS consumer is paused, and what it gave up is redriven and dropped', async ({ cluster, dashboard, page }) => {
  const { ask, addStream } = await startWithNats(cluster);
  await addStream('JOBS', {});
  const config = { durable_name: 'mail', ack_policy: 'explicit', max_deliver: 1, ack_wait: 500e6 };
  await ask([['$JS.API.CONSUMER.CREATE.JOBS.mail', JSON.stringify({ stream_name: 'JOBS', config })], ['JOBS', 'a'], ['JOBS', 'b']]);
  await ask([['$JS.API.CONSUMER.MSG.NEXT.JOBS.mail', '2']], 2);
  await dashboard.open('/topics/JOBS/groups/mail%20(NATS)?state=dead');
  await expect(dashboard.headline).toContainText(/2\sdead letters/);
  await dashboard.press('redrive job 1');
  await expect(counts(page)).toHaveText(['1', '0', '0', '1', '0', '0', '0']);
  await dashboard.press('drop: the dead job');
  await dashboard.press('Yes, drop');
  await expect(counts(page)).toHaveText(['1', '0', '0', '0', '0', '1', '0']);
  await dashboard.press('Pause');
  await expect(dashboard.headline).toHaveText('mail (NATS) on JOBS · paused');
  await dashboard.press('Resume');
  await expect(dashboard.headline).toContainText(/1\sjob waits/);
  expect(await ask([['$JS.API.CONSUMER.MSG.NEXT.JOBS.mail', '1']])).toEqual([expect.stringMatching(/\.mail\.1\.1\./)]);
});

test('Stop all asks first outside wiber up', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open();
  await expect(page.getByText('Wiber is a fault-tolerant messaging system')).toBeInViewport();
  await dashboard.press('Stop all');
  await expectGoodLooks(page, 'stop-all');
  await dashboard.press('Keep them running');
  await expect(dashboard.standing('follower')).toHaveCount(2);
  await dashboard.press('Stop all');
  await dashboard.press('Yes, stop them');
  await expect(dashboard.standing('stopped')).toHaveCount(3);
  await expect(page.getByRole('alertdialog')).toBeHidden();
});
