// The conversation view reconnects after a crash of the gateway, without lost or duplicate messages.
import { Dashboard } from '../fixtures/dashboard.ts';
import { ask, history } from '../fixtures/line.ts';
import { expect, test } from '../fixtures/test.ts';

const CONVO = 'dm:ada:bob';

// The browser logs each refused connection while the gateway is down.
test.use({ expectedConsole: [/net::ERR_CONNECTION_|WebSocket connection to .* failed/] });

test('messages published during a gateway crash appear once and in order', { tag: '@main' }, async ({
  cluster,
  dashboard,
}) => {
  await cluster.startNodes();
  await dashboard.openConversation(CONVO, 'ada');
  await dashboard.send('one');

  await cluster.stopGateway('SIGKILL');
  await dashboard.expectConversation('lost');
  await expect(dashboard.connection).toHaveAttribute('data-connection', 'lost');
  // Another client publishes directly to a node.
  for (const text of ['two', 'three', 'four']) {
    const [answer] = await ask(cluster.ports.nodes[1]!, `PUB ${CONVO} bob: ${text}`, /./);
    expect(answer).toMatch(/^OK /);
  }
  await cluster.startGateway();
  await dashboard.expectConversation('live');
  await dashboard.expectLive();
  await dashboard.send('five');

  const texts = ['one', 'two', 'three', 'four', 'five'];
  await expect(dashboard.messages.locator('.text')).toHaveText(texts);
  const records = await history(cluster.ports.nodes[0]!, CONVO);
  expect(await dashboard.positions()).toEqual(
    records.map(({ id, offset, lamport }) => ({ id, offset, lamport })),
  );
  expect(records.map((record) => record.offset)).toEqual([1, 2, 3, 4, 5]);
});

test.describe(() => {
  // Allow the 404 that the browser logs when it requests the deleted topic.
  test.use({ expectedConsole: [/status of 404/] });

  test('purged and deleted messages leave an open conversation', async ({ cluster, dashboard }) => {
    const topic = `${cluster.url}/api/topics/${CONVO}`;
    const texts = dashboard.messages.locator('.text');
    await cluster.startNodes();
    await dashboard.openConversation(CONVO, 'ada');
    for (const text of ['one', 'two', 'three']) await dashboard.send(text);
    expect((await fetch(`${topic}/purge`, { method: 'POST', body: '{"before":3}' })).status).toBe(200);
    await expect(texts).toHaveText(['three']);
    expect((await fetch(topic, { method: 'DELETE' })).status).toBe(200);
    await expect(texts).toHaveCount(0);
    await dashboard.send('four');
    await expect(texts).toHaveText(['four']);
  });
});

test('a message sent while the gateway is down is stored once after its restart', { tag: '@more' }, async ({ cluster, dashboard }) => {
  await cluster.startNodes();
  await dashboard.openConversation(CONVO, 'ada');
  await cluster.stopGateway('SIGKILL');
  await dashboard.expectConversation('lost');
  await dashboard.write('into the dark');
  await expect(dashboard.message('into the dark')).toHaveCount(1);
  await expect(dashboard.message('into the dark')).not.toHaveAttribute('data-state', 'delivered');
  await cluster.startGateway();
  await expect(dashboard.message('into the dark')).toHaveAttribute('data-state', 'delivered');
  const records = await history(cluster.ports.nodes[0]!, CONVO);
  expect(records.map((record) => record.text)).toEqual(['ada: into the dark']);
});

test('two pages show the same conversation', async ({ cluster, dashboard, context }) => {
  await cluster.startNodes();
  await dashboard.openConversation(CONVO, 'ada');
  const other = new Dashboard(await context.newPage());
  await other.openConversation(CONVO, 'bob');
  await dashboard.send('hello bob');
  await expect(other.message('hello bob')).toHaveAttribute('data-offset', '1');
  await other.send('hello ada');
  await expect(dashboard.message('hello ada')).toHaveAttribute('data-offset', '2');
  expect(await other.positions()).toEqual(await dashboard.positions());
});
