// A NATS stream and its consumers on the dashboard.
import net from 'node:net';
import { createInterface } from 'node:readline';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

/** Connects a NATS client on a raw socket. Its messages must not contain line breaks. */
function connect(port: number) {
  const socket = net.connect({ port, host: '127.0.0.1' }).unref();
  const lines: string[] = [];
  createInterface(socket)
    .on('line', (line) => lines.push(line))
    .on('error', (error) => lines.push(error.message));
  socket.write('CONNECT {"verbose":false,"headers":true}\r\nSUB _INBOX.a 1\r\n');
  const answers = () => lines.flatMap((line, at) => (line.startsWith('MSG') ? [{ line, body: lines[at + 1] }] : []));
  /** Sends requests, each a subject and a body, and returns `count` answers. */
  return async (requests: [string, string][], count = requests.length) => {
    lines.length = 0;
    for (const [subject, body] of requests) socket.write(`PUB ${subject} _INBOX.a ${body.length}\r\n${body}\r\n`);
    await expect.poll(() => answers().filter(({ body }) => body !== undefined).length).toBe(count);
    expect(lines.join()).not.toContain('"error"');
    return answers().map(({ line }) => line.split(' ')[3]!);
  };
}

test('a stream shows how far its consumers are, by their filters', async ({ cluster, dashboard, page }) => {
  await cluster.stopGateway('SIGTERM');
  cluster.openNatsPort();
  await cluster.startGateway();
  await cluster.startNodes();
  const ask = connect(cluster.ports.nats);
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
  await expect(page.getByLabel('move to')).toHaveCount(0);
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
