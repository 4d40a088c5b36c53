// The trace of one message and the replay of an election, from the events of real nodes.
import { leaderOf, status } from '../fixtures/admin.ts';
import { ask } from '../fixtures/line.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { Player } from '../fixtures/player.ts';
import { expect, test } from '../fixtures/test.ts';

const STEPS = ['received', 'forwarded', 'appended', 'replicated', 'flushed', 'committed', 'acknowledged', 'delivered'];

test('a message is followed from publish to delivery, and missing steps are named', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  const leader = await cluster.startNodes();
  const [near, far] = cluster.ids.filter((id) => id !== leader) as [string, string];
  const publish = (topic: string, text: string) => ask(cluster.port(near), `PUB ${topic} ${text}`, /^(OK|ERR)/);
  const traced = async (query: string) => (await page.request.get(`/api/trace/message?${query}`)).json();
  const headline = page.locator('h1');
  await dashboard.open('/timeline/message');
  await expect(headline).toHaveText('No message to follow yet');

  const delivered = ask(cluster.port(far), 'SUB lunch', /Lunch/);
  await publish('lunch', '<b>Hello</b>');
  await expect(headline).toContainText('“<b>Hello</b>” was safe after');
  await expect(page).toHaveURL(/topic=lunch&offset=1$/);
  for (const text of ['Hungry?', 'Very.', 'Lunch at twelve?']) await publish('lunch', text);
  await delivered;
  await dashboard.open('/timeline/message?topic=lunch&offset=3');
  await page.getByRole('link', { name: 'offset 4' }).click();
  await expect(headline).toHaveText(/“Lunch at twelve\?” was safe after .* and delivered after/);
  await expect(page.locator('.way-steps tbody tr:first-child th')).toHaveText(STEPS.map((step, i) => `${i + 1} ${step}`));
  await expect(page.locator('[data-step=flushed] i')).toHaveCount(3);
  await expect(page.locator('.way-lanes .safe')).toHaveCount(1);
  await expectGoodLooks(page, 'message-whole');
  await new Player(page).expectAllInView();

  await page.request.post(`/cluster/node/${far}/kill`);
  await publish('lunch', 'One is missing');
  await expect.poll(async () => (await traced('topic=lunch&offset=5')).way.explanation).toContain(`nobody waited for ${far}`);
  expect(await (await page.request.get('/timeline/message')).text()).toContain(`<em>${far}’s disk: not recorded</em>`);

  // Publish more messages than a node can trace. Some of them must still have a complete trace.
  for (let n = 0; n < 100; n++) await Promise.all([1, 2, 3, 4].map(() => publish('load', 'busy')));
  const newestComplete = async () => (await publish('load', 'busy').then(() => traced(''))).message?.place.offset ?? 0;
  await expect.poll(newestComplete).toBeGreaterThan(400);
  let offset = 200;
  while ((await traced(`topic=load&offset=${offset}`)).way.missing.length === 0 && offset < 400) offset++;
  await dashboard.open(`/timeline/message?topic=load&offset=${offset}`);
  await expect(page.locator('.gloss')).toContainText('Not recorded:');
  await expectGoodLooks(page, 'message-partial');
  await page.getByRole('link', { name: /nearest complete/ }).click();
  await expect(page.locator('.gloss')).toContainText('two of three disks had it');
});

test('elections are replayed: the first, a freeze, a kill and a handover', async ({ cluster, dashboard, page }) => {
  const headline = page.locator('h1');
  const sentence = page.locator('.step-words h2');
  const rendered = async (query: string) => (await page.request.get(`/timeline/election?${query}`)).text();
  const without = (id: string) => cluster.ids.filter((other) => other !== id).map((other) => cluster.port(other));
  await dashboard.open('/timeline/election');
  await expect(headline).toHaveText('No election to replay yet');
  await cluster.startNodes();
  await expect(headline).toHaveText(/n\d won term \d+ because .* said yes/);
  expect(await rendered('term=1')).toContain('A new cluster has no leader.');

  const frozen = await leaderOf(cluster.ports.nodes);
  const { pid } = (await status(cluster.port(frozen.id))) as unknown as { pid: number };
  process.kill(pid, 'SIGSTOP');
  const second = await leaderOf(without(frozen.id))
    .then(async (leader) => {
      await expect(headline).toContainText(`${leader.id} won term ${leader.term}`);
      return leader;
    })
    .finally(() => process.kill(pid, 'SIGCONT'));
  // Request the term that follows the frozen leader's term. That is not always the new leader's term, because a split
  // vote can leave a term without a winner.
  await expect.poll(() => rendered(`term=${frozen.term + 1}&step=2`)).toMatch(new RegExp(`<h2>n\\d hears nothing from ${frozen.id}`));
  const steps = page.getByRole('navigation', { name: 'Steps' });
  if (second.term === frozen.term + 1) {
    await expect(page.locator('.replay-fan')).toContainText(/s of silence.*s of talk/);
    await steps.getByRole('link', { name: 'back' }).click();
    await expect(sentence).toHaveText(`${frozen.id} is back, and follows ${second.id}.`);
  }
  await steps.getByRole('link', { name: 'yes' }).click();
  await expect(sentence).toContainText(`votes for ${second.id}`);
  await expect(page).toHaveURL(new RegExp(`term=${second.term}&step=\\d+$`));
  await expectGoodLooks(page, 'election-vote');
  await new Player(page).expectAllInView();

  await steps.getByRole('link', { name: 'committed' }).click();
  await expect(page.locator('.step-words p')).toContainText('Every acknowledged message is still there');
  const previous = page.getByRole('link', { name: 'Previous step' });
  await previous.press('Enter');
  await expect(sentence).toContainText('has a majority');
  await expect(previous).toBeFocused();
  const play = page.locator('.deck .play');
  for (const word of ['Pause', 'Play', 'Pause']) {
    await play.click();
    await expect(play).toHaveText(word);
  }
  await expect(sentence).toContainText('commits its first entry');

  const killed = await leaderOf(cluster.ports.nodes);
  await page.request.post(`/cluster/node/${killed.id}/kill`);
  await expect.poll(() => rendered(`term=${killed.term + 1}&step=2`)).toContain(`<h2>${killed.id}’s process is gone.`);
  await page.request.post(`/api/nodes/${killed.id}/start`);
  const stopped = await leaderOf(cluster.ports.nodes);
  await page.request.post(`/api/nodes/${stopped.id}/stop`);
  await page.getByRole('link', { name: `Term ${stopped.term + 1}:` }).click();
  await expect(headline).toContainText(`${stopped.id} handed over`);
  await expectGoodLooks(page, 'election-handover');
});

test('a replay has the keys of a recording, and its links work without wasm', async ({ browser, cluster, dashboard, page }) => {
  await cluster.startNodes();
  await cluster.publish('lunch', 'Hungry?');
  const player = new Player(page);
  const message = '/timeline/message?topic=lunch&offset=1';
  await dashboard.open(`${message}&play=1`);
  await expect(player.deck.getByRole('button', { name: 'Pause' })).toBeFocused();
  await expect(player.deck).toContainText(/step [2-9] of/);
  await page.keyboard.press('Shift+ArrowRight');
  await expect(player.deck).toContainText(/step (\d+) of \1,/);
  await page.keyboard.press('Shift+ArrowLeft');
  await page.keyboard.press('ArrowRight');
  await expect(page).toHaveURL(`${message}&step=2`);

  const plain = await browser.newPage({ javaScriptEnabled: false });
  for (const path of [message, '/timeline/election']) {
    await plain.goto(cluster.url + path);
    await new Player(plain).follow('Next step');
    await expect(new Player(plain).deck).toContainText('step 2 of');
  }
  await plain.close();
});

test('the role look follows a message without seeing its text', { tag: '@more' }, async ({ cluster, request }) => {
  await cluster.startNodes();
  await cluster.publish('lobby', 'confidential');
  await cluster.stopGateway('SIGKILL');
  await cluster.startGateway(['--bind', '127.0.0.1', '--public-url', 'http://wiber.localhost']);
  const seenBy = async (role: 'look' | 'publish') => {
    const headers = { authorization: `Bearer ${cluster.token(role)}`, host: 'wiber.localhost' };
    return (await request.get('/timeline/message', { headers })).text();
  };
  await expect.poll(() => seenBy('publish')).toContain('“confidential” was');
  expect(await seenBy('look')).toContain('Message 1 of lobby was');
  expect(await seenBy('look')).not.toContain('confidential');
});
