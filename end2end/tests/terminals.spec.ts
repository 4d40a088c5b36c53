// The terminals show the live console output of the nodes.
import { appendFileSync, readFileSync, renameSync } from 'node:fs';
import { expect, test } from '../fixtures/test.ts';

/** Removes colour sequences. */
const plain = (text: string) => text.replace(/\x1b\[[0-9;]*m/g, '');

test('each terminal shows the old and the new output of its own node', { tag: '@main' }, async ({ cluster, dashboard }) => {
  const leader = await cluster.startNodes();
  await dashboard.open('/terminals');
  for (const id of cluster.ids) {
    const last = plain(readFileSync(cluster.consoleLog(id), 'utf8')).trimEnd().split('\n').at(-1)!;
    await expect(dashboard.terminal(id)).toContainText(last.trim());
  }

  // A new line appears at once, and only in the terminal of its node.
  const [id, other] = cluster.ids.filter((one) => one !== leader) as [string, string];
  appendFileSync(cluster.consoleLog(id), '\x1b[31mred\x1b[0m <b>marks</b> & a line of our own\n');
  await expect(dashboard.terminal(id)).toContainText('red <b>marks</b> & a line of our own');
  await expect(dashboard.terminal(other)).not.toContainText('a line of our own');
  await expect(dashboard.terminal(id).locator('b')).toHaveCount(0);
  const red = dashboard.terminal(id).getByText('red', { exact: true });
  expect(await red.evaluate((span) => getComputedStyle(span).color)).not.toBe(
    await dashboard.terminal(id).evaluate((screen) => getComputedStyle(screen).color),
  );

  // The new leader reports its election on its console.
  await dashboard.open('/');
  await dashboard.act(leader, 'kill');
  await dashboard.expectLeader({ leaderAmong: cluster.ids.filter((one) => one !== leader) });
  const next = (await dashboard.standing('leader').getAttribute('data-node'))!;
  await dashboard.page.getByRole('link', { name: 'Terminals' }).click();
  await expect(dashboard.terminal(next)).toContainText(/leader/i);
});

test('a paused terminal does not scroll but reports new lines, and shows them when it follows again', async ({
  cluster,
  dashboard,
}) => {
  await cluster.startNodes();
  await dashboard.open('/terminals');
  const log = cluster.consoleLog('n1');
  appendFileSync(log, Array.from({ length: 300 }, (_, i) => `filler ${i}\n`).join(''));
  await expect(dashboard.terminal('n1')).toContainText('filler 299');
  const button = dashboard.followButton('n1');
  await expect(button).toHaveText('following');
  await button.click();
  await expect(button).toHaveText('paused');
  const before = await dashboard.terminal('n1').evaluate((screen) => screen.scrollTop);
  appendFileSync(log, 'while you were reading\n');
  await expect(dashboard.page.getByRole('button', { name: /new lines? below/ })).toBeVisible();
  expect(await dashboard.terminal('n1').evaluate((screen) => screen.scrollTop)).toBe(before);
  await button.click();
  await expect(dashboard.terminal('n1').getByText('while you were reading')).toBeInViewport();
});

test('a terminal continues after its log file is rotated', async ({ cluster, dashboard }) => {
  await cluster.startNodes();
  await dashboard.open('/terminals');
  const log = cluster.consoleLog('n3');
  appendFileSync(log, 'before the rotation\n');
  await expect(dashboard.terminal('n3')).toContainText('before the rotation');
  renameSync(log, `${log}.1`);
  appendFileSync(log, 'after the rotation\n');
  await expect(dashboard.terminal('n3')).toContainText('after the rotation');
  await expect(dashboard.terminal('n3').getByText('before the rotation')).toHaveCount(1);
});

test('under ./dev run, a quiet node prints each commit without its text, and a busy one a summary', async ({ cluster, dashboard }) => {
  await cluster.stopGateway('SIGTERM');
  cluster.environment.WIBER_FAULTS_KEY = 'the key of ./dev run';
  await cluster.startGateway();
  await cluster.startNodes();
  await dashboard.open('/terminals');
  // The first message can share a summary with the entries that found the cluster.
  await expect(async () => {
    await cluster.publish('lobby', 'a secret');
    for (const id of cluster.ids) await expect(dashboard.terminal(id)).toContainText(/entry \d+ of term \d+: a message in lobby/, { timeout: 3_000 });
  }).toPass();
  await expect(async () => {
    for (let n = 0; n < 50; n++) await cluster.publish('lobby', 'a secret');
    await expect(dashboard.terminal('n1')).toContainText(/committed \d{2,} entries/, { timeout: 3_000 });
  }).toPass();
  await expect(dashboard.terminal('n1')).not.toContainText('secret');
});
