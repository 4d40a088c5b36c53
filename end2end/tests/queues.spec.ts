// The list of queues, the page of a queue, and schedules.
import type { Locator } from '@playwright/test';
import { ask } from '../fixtures/line.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

test.use({ actionTimeout: 30_000 });

/** Returns whether the letters of `words` are displayed from left to right. */
const readsForwards = (element: Locator, words: string) =>
  element.evaluate((element, words) => {
    const text = [...element.childNodes].find((node) => node.textContent?.includes(words))!;
    const [first, second] = [0, 1].map((place) => {
      const [range, at] = [new Range(), text.textContent!.indexOf(words) + place];
      range.setStart(text, at);
      range.setEnd(text, at + 1);
      return range.getBoundingClientRect().left;
    });
    return first! < second!;
  }, words);

test('queues are found from the first page, and their jobs and schedules are steered', { tag: '@more' }, async ({ cluster, dashboard, page, request, expectedConsole }) => {
  test.slow();
  const port = cluster.port(await cluster.startNodes());
  const post = async (path: string, data: object = {}) => (await request.post(`/api/${path}`, { data, failOnStatusCode: true })).json();
  const put = (path: string, data: object = {}) => request.put(`/api/queues/${path}`, { data, failOnStatusCode: true });
  const work = async (queue: string, verb?: string, data: object = {}) => {
    const { records } = await post(`groups/${queue}/workers/pull`, { max: 1, worker: 'mailer-1', steps: true, wait_ms: 15_000 });
    if (verb) await post(`groups/${queue}/workers/${verb}`, { receipt: records[0].receipt, ...data });
  };
  const region = (name: string) => page.getByRole('region', { name, exact: true });
  const enter = (role: 'link' | 'button', name: string | RegExp) => page.getByRole(role, { name, exact: true }).first().press('Enter');
  const [jobs, schedules] = [region('Jobs').locator('tbody tr'), region('Schedules')];
  const counts = page.getByRole('navigation', { name: 'Jobs by state' }).locator('b');
  const expectCounts = (text: string) => expect(counts).toHaveText(text.split(' '));

  await test.step('the first page leads to an empty list that says how to begin', async () => {
    await dashboard.open();
    await enter('link', 'Queues');
    await expect(region('Your first queue')).toContainText('wiber jobs add');
  });

  await expect(() => put('reports')).toPass();
  await ask(port, 'QUEUE mails --by use --max-deliveries 5 --backoff 600000 --ack-timeout 600000', /^OK/);
  await put('mails', { max_deliveries: 7 });
  const mail = (id: string, more: object = {}) => ({ id, name: 'send', text: `secret of ${id}`, ...more });
  const later = Array.from({ length: 12 }, (_, at) => mail(`later-${at}`, { name: at < 2 ? 'remind' : 'send', delay_ms: 3_600_000 }));
  await post('queues/mails/jobs', { jobs: [...['done', '..', 'dead', 'failed', 'asleep', 'busy'].map((id) => mail(id)), ...later] });
  await work('mails', 'ack');
  for (const error of ['A secret\u2069\u202e', 'B secret\u202e']) await work('mails', 'reject', { error });
  await work('mails', 'nack', { error: 'secret timeout' });
  await work('mails', 'wait', { name: 'signed' });
  await work('mails');
  await put('reports/schedules/nightly', { every_ms: 86_400_000, text: 'secret' });

  await test.step('a schedule is run and paused, and tells a dead run from a good one', async () => {
    await post('queues/reports/schedules/nightly/run');
    await work('reports', 'ack');
    await enter('button', 'run now nightly in reports');
    await expect(schedules).toContainText('Enqueued an extra run');
    await work('reports', 'reject');
    await enter('button', 'pause nightly in reports');
    await expect(schedules.locator('tbody tr')).toContainText(/done, .*dead, .*dead .*paused/);
    await expect(dashboard.headline).toContainText(/2\squeues\s· 2\sneed attention/);
    await expect(page.getByRole('row', { name: /^mails / }).first().locator('.num')).toHaveText(['12', '–', '1', '1', '1', '2', '1', /./]);
    await expectGoodLooks(page, 'queues');
    await enter('link', /^dead, /);
    await expect(page).toHaveURL(/queues\/reports\/job\?id=nightly/);
    await expect(dashboard.headline).toContainText(/dead|died/);
    await page.keyboard.type('gq');
  });

  await test.step('a count leads to its tab', async () => {
    await enter('link', '2 dead in mails');
    await expectCounts('12 0 1 1 1 2 1 0 0');
    await expect(dashboard.headline).toHaveText(/^mails\s· 2\sdead .*among other errors/);
    expect(await readsForwards(dashboard.headline.locator('.alarm'), 'among')).toBe(true);
    await expect(page.locator('.queue-notes')).toHaveText('max_deliveries is 7, but the code declares 5.');
    await expect(region('Where it stands')).toBeHidden();
    await expect(jobs).toContainText(['secret of dead', 'secret of ..']);
    await expectGoodLooks(page, 'queue');
  });

  await test.step('the role look sees counts and outcomes, but no content and no button', async () => {
    for (const [path, seen] of [['', '>dead, '], ['/mails?state=dead', '/queues/mails/job?']]) {
      await expect(async () => {
        const html = await (await request.get(`/queues${path}`, { headers: { authorization: `Bearer ${cluster.token('look')}` } })).text();
        expect(html).toContain(seen);
        expect(html).not.toMatch(/secret|data-act|or cancel them/);
      }).toPass();
    }
  });

  await test.step('an action takes one job, or those that the user has seen', async () => {
    await enter('button', 'retry job ..');
    await expect(region('Jobs')).toContainText(/Retried 1\sjob/);
    await enter('link', '1 retrying');
    await enter('button', 'cancel the retrying job');
    await enter('button', 'Yes, cancel');
    await expectCounts('12 1 1 0 1 1 1 1 0');
    await expect(region('Jobs')).toContainText(/Cancelled 1\sjob/);
    await enter('button', /^retry all with “B secret/);
    await expectCounts('12 2 1 0 1 0 1 1 0');
    await enter('link', '12 delayed');
    await enter('link', 'older jobs');
    await expect(jobs).toContainText(['later-1', 'later-0']);
    await region('Jobs').getByLabel('find').fill('remind');
    await page.keyboard.press('Enter');
    await enter('button', 'cancel all delayed jobs that contain “remind”');
    await expect(region('Jobs')).toContainText(/\(2\sjobs\)\?/);
    // Wait for over a second, so that the cancel action does not affect the job added below. The action also covers
    // jobs published up to a second after the page's counts were taken, because the counts can be stale.
    const now = async () => ((await (await request.get('/api/cluster')).json()) as { at_ms: number }).at_ms;
    const asked = Date.now();
    await expect.poll(now).toBeGreaterThan(asked + 1_100);
    await post('queues/mails/jobs', mail('unseen', { name: 'remind', delay_ms: 3_600_000 }));
    await enter('button', 'Yes, cancel');
    await expect(jobs).toHaveText([/unseen/]);
  });

  await test.step('a message leads to its job', async () => {
    await dashboard.open('/topics/mails');
    await expect(page.getByRole('img', { name: 'workers: cancelled' })).toHaveCount(1);
    await expect(region('Settings')).toContainText(/keep done jobs for\s*1 h/);
    await expect(page.getByRole('link', { name: 'Open the queue' })).toHaveAttribute('href', '/queues/mails');
    await page.locator('li[data-offset="5"] a').click();
    await enter('link', 'Open its job');
    await expect(dashboard.headline).toContainText('signed');
  });

  await test.step('many queues have pages, and stay listed while the cluster is out', async () => {
    for (let at = 100; at < 200; at++) await put(`tenant-${at}`);
    await page.keyboard.type('gq');
    await enter('link', 'next page');
    await expect(region('Queues')).toContainText(/tenant-199.*101–102 of 102/);
    expectedConsole.push(/status of 50[34]/);
    for (const id of cluster.ids.slice(1)) await post(`nodes/${id}/kill`);
    await expect(page.locator('.stale-band')).toContainText('The cluster is out');
    await page.getByLabel('filter the queues').fill('MAIL');
    await page.keyboard.press('Enter');
    await expect(region('Queues').locator('td.queue-name')).toHaveText(['mails']);
  });
});
