// Every node has all acknowledged messages once and in the same order, also after a failover and a restart.
import { leaderOf, status } from '../fixtures/admin.ts';
import { history, type HistoryLine } from '../fixtures/line.ts';
import { until } from '../fixtures/processes.ts';
import { Publisher } from '../fixtures/publisher.ts';
import { expect, test } from '../fixtures/test.ts';

const CONVO = 'dm:ada:bob';
/** The page keeps this many messages of a conversation. */
const MESSAGES_KEPT = 500;

/** Waits until all nodes have the same records of the topic, at least `count`, and returns the records. */
async function sameHistory(ports: number[], topic: string, count: number): Promise<HistoryLine[]> {
  return until(
    `the nodes on ports ${ports.join(', ')} have the same ${count} or more records of ${topic}`,
    async () => {
      const [first, ...others] = await Promise.all(ports.map((port) => history(port, topic)));
      const text = JSON.stringify(first);
      return first!.length >= count && others.every((other) => JSON.stringify(other) === text) ? first : undefined;
    },
    15_000,
  );
}

test('a message sent on the page is on all three nodes with the same offset and Lamport time', async ({
  cluster,
  dashboard,
}) => {
  await cluster.startNodes();
  await dashboard.openConversation(CONVO, 'ada');
  await dashboard.send('good morning');

  const [record, ...more] = await sameHistory(cluster.ports.nodes, CONVO, 1);
  expect(more).toEqual([]);
  expect(record).toMatchObject({ offset: 1, text: 'ada: good morning' });
  expect(await dashboard.positions()).toEqual([{ id: record!.id, offset: 1, lamport: record!.lamport }]);
});

test('a killed leader is replaced, and no acknowledged message is lost or duplicated', { tag: '@main' }, async ({
  cluster,
  dashboard,
}) => {
  const ports = cluster.ports.nodes;
  const old = await cluster.startNodes();
  await dashboard.openConversation(CONVO, 'ada');
  await dashboard.send('before');
  const before = (await leaderOf(ports)).term;

  // Another client publishes continuously and records the acknowledged ids.
  const publisher = new Publisher(cluster.url, CONVO);

  await dashboard.act(old, 'kill');
  const rest = cluster.ids.filter((id) => id !== old);
  await dashboard.expectLeader({ leaderAmong: rest });
  expect((await leaderOf(rest.map((id) => cluster.port(id)))).term).toBeGreaterThan(before);

  await dashboard.send('after');

  await dashboard.act(old, 'start');
  await until(`${old} has caught up`, async () => {
    const [mine, leader] = [await status(cluster.port(old)), await leaderOf(ports)];
    return mine?.role === 'follower' && mine.applied_index >= leader.commit_index - 50 ? true : undefined;
  });
  const acknowledged = await publisher.stop();
  expect(acknowledged.length).toBeGreaterThan(0);

  const records = await sameHistory(ports, CONVO, acknowledged.length + 2);
  const ids = records.map((record) => record.id);
  expect(new Set(ids).size, 'duplicate records').toBe(ids.length);
  expect(acknowledged.filter((id) => !ids.includes(id)), 'lost acknowledged messages').toEqual([]);
  expect(records.map((record) => record.offset)).toEqual(records.map((_, i) => i + 1));
  for (const [i, record] of records.entries()) {
    if (i > 0) expect(record.lamport).toBeGreaterThan(records[i - 1]!.lamport);
  }
  const texts = records.map((record) => record.text);
  expect(texts.indexOf('ada: before')).toBeLessThan(texts.indexOf('ada: after'));
  for (const text of ['ada: before', 'ada: after']) expect(texts.filter((one) => one === text)).toHaveLength(1);
  // Compare only the newest records, because a slow run publishes more messages than the page keeps.
  const kept = records.slice(-MESSAGES_KEPT).map(({ id, offset, lamport }) => ({ id, offset, lamport }));
  await expect.poll(() => dashboard.positions()).toEqual(kept);
});
