// NATS streams, consumers, buckets and object stores on the dashboard.
import { readFileSync } from 'node:fs';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { startWithNats } from '../fixtures/nats.ts';
import { expect, test } from '../fixtures/test.ts';

test('a stream shows how far its consumers are, by their filters', async ({ cluster, dashboard, page, expectedConsole }) => {
  // Allow a 404: the page may request the jobs before it learns that the consumer is deleted.
  expectedConsole.push(/status of 404/);
  const { ask } = await startWithNats(cluster);
  await ask([['$JS.API.STREAM.CREATE.ORDERS', '{"name":"ORDERS","subjects":["orders.>"]}']]);
  for (const config of [{ durable_name: 'europe', filter_subject: 'orders.eu', max_ack_pending: 4 }, { durable_name: 'export' }]) {
    const body = { stream_name: 'ORDERS', config: { ...config, ack_policy: 'explicit', ack_wait: 600e9 } };
    await ask([[`$JS.API.CONSUMER.DURABLE.CREATE.ORDERS.${config.durable_name}`, JSON.stringify(body)]]);
  }
  await ask(Array.from({ length: 300 }, (_, at) => [at % 30 === 28 ? 'orders.eu' : 'orders.us', `order ${at + 1}`]));
  const pull = (count: number) => ask([['$JS.API.CONSUMER.MSG.NEXT.ORDERS.europe', String(count)]], count);
  const acknowledge = (subjects: string[]) => ask(subjects.map((subject) => [subject, '+ACK']));
  await acknowledge(await pull(4));
  const held = await pull(4);

  await dashboard.open('/topics/ORDERS');
  await expect(page.locator('.gloss').first()).toContainText('It is a NATS stream for the subject “orders.>”.');
  const squares = (offset: number) => page.locator(`li[data-offset="${offset}"] .group-squares`);
  await expect(squares(300)).toHaveAccessibleName('europe (NATS): left out by the filter, export (NATS): not delivered yet');
  await expect(squares(299)).toHaveAccessibleName(/europe \(NATS\): not delivered yet/);
  await expect(page.locator('td[data-label="lag"]')).toHaveText(['6', '300']);
  await expectGoodLooks(page, 'stream');

  await page.getByRole('link', { name: 'europe (NATS)' }).click();
  await expect(page.locator('.gloss')).toContainText('A NATS pull consumer of the subject “orders.eu”. It has reached max_ack_pending');
  await expect(page.getByRole('region', { name: 'What its clients hold' })).toContainText('offsets 149, 179, 209 and 239');
  await expectGoodLooks(page, 'consumer');
  await acknowledge(held);
  await acknowledge(await pull(2));
  await expect(dashboard.headline).toContainText('up to date');
  await ask([['$JS.API.CONSUMER.DELETE.ORDERS.europe', '']]);
  await expect(dashboard.headline).toContainText('no such consumer');

  await dashboard.open('/topics');
  await expect(page.locator('td.lags')).toContainText('export (NATS) 300');
  await expect(page.locator('main')).not.toContainText('No leader answers');
});

test('a consumer is moved and deleted like a group, and says what it gave up on', { tag: '@more' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  // Allow a 404: the page may request the jobs before it learns that the consumer is deleted.
  expectedConsole.push(/status of 404/);
  const { ask, addStream } = await startWithNats(cluster);
  await addStream('JOBS', { retention: 'workqueue' });
  const config = { durable_name: 'c', ack_policy: 'explicit', max_deliver: 1 };
  await ask([['$JS.API.CONSUMER.DURABLE.CREATE.JOBS.c', JSON.stringify({ stream_name: 'JOBS', config })]]);
  await ask([['JOBS', 'first'], ['JOBS', 'second', 'Tag: red', 'Tag: blue']]);
  const pull = async () => (await ask([['$JS.API.CONSUMER.MSG.NEXT.JOBS.c', '1']]))[0]!;
  await ask([[await pull(), '-NAK']]);

  await dashboard.open('/topics/JOBS');
  await expect(page.locator('.topic-facts')).toContainText('this is a work queue');
  await expect(page.locator('.topic-facts')).not.toContainText('keep for');
  await expect(page.locator('td[data-label="dead letters"]')).toHaveText('1');
  const detail = page.getByRole('region', { name: 'Selected message' });
  await page.locator('li[data-offset="2"] a').click();
  await expect(detail).toContainText(/Tag: red\s+Tag: blue/);
  await page.locator('li[data-offset="1"] a').click();
  await expect(detail).toContainText(/dead letter.*delivery 1, to a client of n1.*returned.*given up/);

  await detail.getByRole('link', { name: 'c (NATS)' }).click();
  await expect(page.locator('.board-jobs tbody').getByRole('link')).toHaveText('1');
  await page.getByLabel('move to').fill('10m ago');
  await page.keyboard.press('Enter');
  await expect(page.locator('#move')).toContainText('Moved to offset 1.');
  const again = await pull();
  expect(again).toMatch(/^\$JS\.ACK\.JOBS\.c\.1\.1\./);
  await ask([[again, '+ACK']]);
  await page.goBack();
  await expect(detail).toContainText(/was deleted.*given up.*acknowledged/);
  await page.goForward();
  await page.getByText('Delete this group…').click();
  await page.getByRole('button', { name: 'Delete for good' }).click();
  await expect(dashboard.headline).toContainText('deleted');
});

test('a bucket is a table, and an object store a list of files', async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 409/);
  const { ask, addStream, lines } = await startWithNats(cluster);
  await addStream('KV_config', { subjects: ['$KV.config.>'], max_msgs_per_subject: 5, deny_delete: true, discard: 'new' });
  await ask([['$KV.config.colour', 'red'], ['$KV.config.size', '<b>7</b>'], ['$KV.config.old', '', 'KV-Operation: DEL']]);
  const expectStored = async (key: string, value: string) => {
    await ask([['$JS.API.STREAM.MSG.GET.KV_config', JSON.stringify({ last_by_subj: `$KV.config.${key}` })]]);
    expect(lines.join()).toContain(`"${btoa(value)}"`);
  };
  await dashboard.open('/topics/KV_config');
  const [values, editor] = [page.locator('td[data-label="value"]'), page.getByRole('form', { name: 'Save' })];
  await expect(values).toHaveText(['red', 'deleted', '<b>7</b>']);
  for (const [seen, result] of [['red', 'has changed since you opened it'], ['green', 'Saved.']] as const) {
    await dashboard.press('edit colour');
    await expect(editor.getByLabel('value')).toHaveValue(seen);
    if (seen === 'red') await ask([['$KV.config.colour', 'green']]);
    await editor.getByLabel('value').fill('blue');
    await dashboard.press('Save');
    await expect(page.getByRole('region', { name: 'Keys' })).toContainText(result);
  }
  await expectStored('colour', 'blue');
  await dashboard.press('edit size');
  await expectGoodLooks(page, 'bucket');
  await dashboard.press('delete this key');
  await expect(values).toHaveText(['blue', 'deleted', 'deleted']);
  await page.getByRole('link', { name: 'history' }).first().click();
  await expect(page.locator('li .topic-text')).toHaveText(['red', 'green', 'blue']);

  const composer = page.getByRole('form', { name: 'Publish' });
  for (const [key, result] of [['', 'needs a key'], ['shape', 'Published']] as const) {
    await composer.getByLabel('key').fill(key);
    await composer.getByLabel('Message', { exact: true }).fill('round');
    await page.keyboard.press('Enter');
    await expect(composer).toContainText(result);
  }
  await expectStored('shape', 'round');

  await addStream('OBJ_scans', { subjects: ['$O.scans.C.>', '$O.scans.M.>'] });
  const info = { name: 'bill 1.txt', bucket: 'scans', nuid: 'N', size: 6, chunks: 2 };
  await ask([['$O.scans.C.N', 'one'], ['$O.scans.C.N', 'two'], [`$O.scans.M.${btoa(info.name)}`, JSON.stringify(info)]]);
  await dashboard.open('/topics/OBJ_scans');
  await expectGoodLooks(page, 'files');
  const file = await dashboard.download('download bill 1.txt');
  expect([file.suggestedFilename(), readFileSync(await file.path(), 'utf8')]).toEqual([info.name, 'onetwo']);
});
