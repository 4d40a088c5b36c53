// Tests that the pages show the host that runs each job, and the deploy that made a job slow. The rule for "slow" is
// tested in `wiber_api::slowdown`.
import net from 'node:net';
import { CROWD, DAY, SLOWDOWNS } from '../fixtures/figures.ts';
import { expectGoodLooks, violations } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

test.use({ timezoneId: 'UTC' });

test('workers lead to their jobs, and slow jobs to their deploy', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  const leader = await cluster.startNodes();
  const post = async (path: string, data: object) => (await request.post(path, { data, failOnStatusCode: true })).json();
  const link = (name: string) => page.getByRole('link', { name, exact: true }).first();
  const rows = page.locator('.workers tbody tr');
  const names = page.getByRole('region', { name: 'Jobs by name' });
  const slow = page.getByRole('region', { name: 'Slow jobs' });
  const find = page.getByLabel('find', { exact: true });
  await expect(async () => expect(await request.put('/api/queues/invoices', { data: { ack_timeout_ms: 600_000 } })).toBeOK()).toPass();
  await dashboard.open('/workers');
  await expect(dashboard.headline).toHaveText('No worker is connected');

  await post('/api/queues/invoices/jobs', { jobs: [1, 2, 3, 4, 5, 6, 7].map((at) => ({ id: `secret-${at}`, name: 'render', text: '{}' })) });
  const { records } = await post('/api/groups/invoices/workers/pull', { wait_ms: 10_000 });
  await post('/api/groups/invoices/workers/ack', { receipt: records[0].receipt });
  const sockets: net.Socket[] = [];
  for (const [worker, places] of [['ada --host pdf-1 --version 1.3', 5], ['bob%2F<b> --host pdf-2 --version 1.4', 2]]) {
    const socket = net.connect({ port: cluster.port(leader), host: '127.0.0.1' }).unref();
    let received = '';
    socket.on('data', (chunk) => (received += chunk)).write(`WORKER ${worker}\nWORK invoices workers --max-in-flight ${places}\n`);
    await expect.poll(() => received).toContain('RECORD');
    sockets.push(socket);
  }

  await test.step('workers, by keyboard', async () => {
    await expect(dashboard.headline).toHaveText('2 workers on 2 hosts run 6 jobs');
    await expect(rows).toContainText([/^adapdf-11\.3invoices.*5 of 5render secret-2/, 'secret-3', 'secret-4', 'and 2 more', /^bob\/<b>pdf-21\.4.*1 of 2/]);
    await link('render').focus();
    const time = await rows.locator('.worker-time').first().innerText();
    await expectGoodLooks(page, 'workers');
    await expect(rows.locator('.worker-time').first()).not.toHaveText(time);
    await expect(link('render')).toBeFocused();
    await find.fill('SECRET-6');
    await expect(rows).toHaveText([/pdf-1.*secret-6/, /secret-2/, /secret-3/, /2 more/]);
    await page.keyboard.press('Tab');
    await page.keyboard.press('Enter');
    await expect(dashboard.headline).toHaveText('ada on pdf-1 runs 5 jobs');
    await expect(rows).toHaveCount(5);
    await link('render').press('Enter');
    await expect(page).toHaveURL(/\/queues\/invoices\/job\?id=secret-2&serial=\d+$/);
    await expect(dashboard.headline).toContainText('render');
  });

  await test.step('the role look sees hosts and figures, and no ids', async () => {
    const headers = { authorization: `Bearer ${cluster.token('look')}` };
    for (const [path, text] of [
      ['/workers', /pdf-2.*job\?id=&amp;serial=/s],
      ['/queues', /No job has become clearly slower.*render in invoices/],
      ['/queues/invoices', /done <b>1<.*version changed from 1\.3 to 1\.4/s],
    ] as const) {
      let html = '';
      await expect.poll(async () => (html = await (await request.get(path, { headers })).text())).toMatch(text);
      // A page carries the newest trace events, and `look` may see the ids in those (docs/reference/rights.md).
      expect(html.replaceAll(/"detail\\":\\"(answered )?invoices secret-\d/g, '')).not.toContain('secret');
    }
  });

  await test.step('a day with a slow deploy', async () => {
    await page.route('**/api/slowdowns', (route) => route.fulfill({ json: SLOWDOWNS }));
    await page.route('**/figures', (route) => route.fulfill({ json: DAY }));
    await link('Queues').click();
    await expect(slow).toContainText('render in invoices takes 2.1 s since version 1.4 at 14:05, 7 times as long as before (300 ms).');
    await slow.getByRole('button', { name: 'show all 4' }).press('Enter');
    await expect(slow).toContainText('void in invoices takes 900 ms since about 22:21 yesterday');
    await page.evaluate(() => scrollTo(0, 0));
    expect(await violations(page)).toEqual([]);
    await link('render in invoices').press('Enter');
    const first = names.locator('.name-row').first();
    await expect(first).toContainText('since version 1.4 at 14:05');
    await expect(first).toBeInViewport();
    await expect(first.locator('figcaption')).toContainText(['latest runs', 'latest waits', 'failed attempts']);
    await expect(page.locator('.slow-note')).toContainText(/takes .* as long as before.*See the charts/);
    await expect(first.locator('figure').first().locator('.chart-deploy')).toHaveText(['1.4', '', /^9fce/]);
    await names.getByRole('button', { name: 'show all 7 names' }).press('Enter');
    await expect(names.locator('h3')).toHaveText(['render', 'look_up_tax', 'archive', /^�<b>long/, 'a job without a name', 'remind', 'void']);
    // Wait 120 frames. Until then, the page scrolls back to the charts by itself whenever the layout changes.
    await page.evaluate(async () => {
      for (let frame = 0; frame < 120; frame++) await new Promise(requestAnimationFrame);
    });
    await expectGoodLooks(page, 'names');
    await names.getByRole('button', { name: 'hour' }).press('Space');
    await expect(names.getByRole('button', { pressed: true })).toHaveText('hour');
    await expect(names.locator('.chart-deploy')).toHaveCount(0);
  });

  await test.step('hundreds of workers', async () => {
    await page.route('**/api/workers*', (route) => route.fulfill({ json: CROWD }));
    await link('Workers').click();
    await expect(dashboard.headline).toHaveText('420 workers on 60 hosts run 420 jobs · 1 does not answer');
    await expect(rows).toHaveCount(50);
    await expect(rows.first()).toContainText('worker-300 does not answer');
    await dashboard.press('previous workers');
    await expect(rows).toHaveCount(20);
    await find.fill('order-333');
    await expect(rows).toHaveText([/host-33.*5\smin 33\ss/]);
    await page.unrouteAll({ behavior: 'wait' });
  });

  await test.step('the cluster is out', async () => {
    expectedConsole.push(/status of 503/);
    for (const id of cluster.ids.filter((id) => id !== leader)) await post(`/api/nodes/${id}/kill`, {});
    for (const socket of sockets) socket.destroy();
    await expect(page.getByRole('main')).toContainText(/may be out of date|not current/);
    await dashboard.open('/queues/invoices');
    await names.getByRole('button', { name: 'day' }).click();
    await expect(names.getByRole('button', { pressed: true })).toHaveText('day');
    await expect(names).toContainText(/may be out of date|no current figures/);
  });
});
