// The Messages page: two people talk through a failover, with unread counts and read receipts.
import { randomUUID } from 'node:crypto';
import type { Page } from '@playwright/test';
import { ask } from '../fixtures/line.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { expect, test } from '../fixtures/test.ts';

function seat(page: Page, name = 'First person') {
  const root = page.getByRole('region', { name, exact: true });
  const box = root.getByLabel('Message', { exact: true });
  return {
    root,
    box,
    rows: root.getByRole('list', { name: 'Conversations' }).getByRole('link'),
    messages: root.getByRole('log').getByRole('listitem'),
    /** The step that a conversation of real people asks for before it has a message field. */
    agree: root.getByRole('button', { name: /^Write in .*’s name/ }),
    async say(text: string) {
      await box.fill(text);
      await box.press('Enter');
    },
  };
}

test('two people talk side by side on five nodes, through a failover and an outage', { tag: '@main' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 503/);
  await cluster.stopGateway('SIGTERM');
  cluster.useFiveNodes();
  await cluster.startGateway();
  const leader = await cluster.startNodes();
  await cluster.publish('dm:bob:eve', 'eve: <b>Lunch</b> at noon?');
  const [bob, ada] = [seat(page), seat(page, 'Second person')];

  await test.step('by keyboard', async () => {
    await dashboard.open();
    await page.keyboard.type('gm');
    await page.getByLabel('Your name').focus();
    await page.keyboard.type('bob\n');
    await expect(page.getByLabel('Write to')).toBeFocused();
    await expect(bob.rows).toHaveText([/eve .*<b>Lunch<\/b> at noon\? 1 unread/]);
    await page.keyboard.type('ada\n');
    await expect(bob.box).toBeFocused();
    await page.keyboard.type('ada: is that you?\n');
    await expect(bob.messages).toHaveText([/^bobada: is that you\?offset.*Lamport.*stored( after .*)?$/]);
    await expect(bob.rows.first()).toHaveText(/you: ada: is that you\?\s*$/);
    await page.getByRole('link', { name: 'two people side by side' }).press('Enter');
    await expect(ada.rows).toHaveText([/bob .* 1 unread/]);
    await ada.rows.press('Enter');
    await expect(ada.box).toBeFocused();
    await expect(bob.messages).toHaveText([/read$/]);
    await expect(ada.rows).not.toContainText('unread');
  });

  await test.step('the leader is killed', async () => {
    const kill = page.getByRole('button', { name: `kill ${leader}` });
    for (const part of [kill, ada.box, bob.box]) await expect(part).toBeInViewport();
    await kill.click();
    await ada.say('Yes, and the leader is gone.');
    await expect(ada.messages.nth(1)).toHaveText(/read$/);
    await page.reload();
    await dashboard.expectLive();
    await expect(bob.messages).toHaveText([/read$/, /^adaYes/]);
    await expectGoodLooks(page, 'messages-pair');
  });

  await test.step('the cluster is out', async () => {
    for (const id of cluster.ids) await fetch(`${cluster.url}/api/nodes/${id}/kill`, { method: 'POST' });
    await bob.say('Anybody?');
    await expect(bob.messages.last()).toContainText('pending');
    await expect(bob.root).toContainText('this list is not current');
    await expectGoodLooks(page, 'messages-out');
    await bob.rows.last().click();
    await expect(bob.messages).toHaveCount(0);
    await cluster.startNodes();
    await expect(ada.messages).toHaveCount(3);
    await bob.rows.filter({ hasText: 'Anybody?' }).click();
    await expect(bob.messages).toHaveText([/read$/, /^adaYes/, /read$/]);
  });

  await bob.messages.last().getByRole('link', { name: /Lamport/ }).click();
  await expect(page).toHaveURL(/timeline\/message.*offset=3/);
  await page.keyboard.type('gm');
  await expect(bob.root).toContainText('bob’s conversations');
  await expect(page).toHaveURL(/messages$/);
  await page.goBack();
  await expect(page).toHaveURL(/timeline/);
});

test('on a phone, a draft stays, only what is in sight is read, and leaving a pending message asks', { tag: '@more' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/ERR_FAILED/);
  await cluster.startNodes();
  await page.setViewportSize({ width: 375, height: 667 });
  const [bob, other] = [seat(page), seat(page, 'Second person')];
  await dashboard.open('/messages?as=bob&as2=50%25&with2=bob');
  await bob.root.getByLabel('Write to').fill('50%');
  await page.keyboard.press('Enter');
  await expect(bob.box).toBeFocused();
  await dashboard.open(page.url().split('#')[0]);
  await expect(bob.box).toBeInViewport();
  await bob.box.fill('half a thought');
  await page.reload();
  await expect(bob.box).toHaveValue('half a thought');
  await bob.box.press('Enter');
  await expect(other.messages).toHaveCount(1);
  await expect.poll(async () => (await page.request.get('/api/conversations?person=bob')).text()).toContain('"read":1,"read_by_other":0');
  await expect(bob.messages).toHaveText([/stored( after .*)?$/]);
  await other.messages.scrollIntoViewIfNeeded();
  await expect(bob.messages).toHaveText([/read$/]);

  await page.route('**/api/fn/publish', (route) => route.abort());
  await bob.say('not yet');
  await expect(bob.messages.last()).toContainText('pending');
  const asked = page.waitForEvent('dialog');
  await page.close({ runBeforeUnload: true });
  await (await asked).dismiss();
});

test('nothing typed is cut, and a message has its direction, its links and the unread line', { tag: '@more' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 403/);
  await cluster.startNodes();
  const write = (from: string, to: string, text: string) => {
    // Only eve is an application's user.
    const id = `${from === 'eve' ? 'app' : 'dashboard'}-${randomUUID()}`;
    return page.request.post('/api/conversations/messages', { data: { from, to, text, id } });
  };
  await write('ada', 'bob', 'Well?');
  for (const text of ['שלחתי PDF אתמול', 'See https://example.org/a?b=1, or <b>not</b>']) await write('bob', 'ada', text);
  const [ada, sentence] = [seat(page), 'do not let them sell it'];
  await dashboard.open('/messages?as=ada');

  await test.step('typing begins while the conversation loads', async () => {
    let release = () => {};
    const held = new Promise<void>((resolve) => (release = resolve));
    await page.route('**/api/fn/history', (route) => held.then(() => route.continue()));
    await ada.rows.click();
    await expect(ada.root).toContainText('Loading the conversation');
    await page.keyboard.type(sentence.slice(0, 12));
    release();
    await expect(ada.box).toBeFocused();
    await page.keyboard.type(`${sentence.slice(12)}\n`);
    await expect(ada.messages.last().locator('.text')).toHaveText(sentence);
  });
  await expect(ada.root.locator('.first-unread')).toContainText('PDF');
  await expect(ada.root.locator('.first-unread .text')).toHaveCSS('direction', 'rtl');
  await expect(ada.root.locator('.text a')).toHaveAttribute('href', 'https://example.org/a?b=1');
  await expectGoodLooks(page, 'messages-unread');

  await test.step('a refused message survives a reload, and joins the draft', async () => {
    await page.request.put('/api/users/bob/blocks/ada');
    await ada.messages.first().click();
    await page.keyboard.type('my answer\n');
    await expect(ada.messages.last()).toContainText('refused');
    await page.reload();
    await dashboard.expectLive();
    await ada.box.fill('a draft');
    await dashboard.press('edit');
    await expect(ada.box).toHaveValue('a draft\nmy answer');
  });

  await test.step("a look at an application's user sends no receipt", async () => {
    await write('eve', 'ada', 'Are you there?');
    await ada.rows.filter({ hasText: 'eve' }).click();
    const receipt = ada.root.getByRole('button', { name: 'Mark as read by ada' });
    await expect(receipt).toBeVisible();
    await write('eve', 'ada', 'Hello?');
    await expect(ada.rows.first()).toContainText('2 unread');
    await receipt.click();
    await expect(ada.rows.first()).not.toContainText('unread');
    await write('eve', 'ada', 'Good.');
    await expect(receipt).toBeVisible();
  });
});

test('what is typed before the page comes alive stays', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  let release = () => {};
  const held = new Promise<void>((resolve) => (release = resolve));
  await page.route('**/*.wasm', (route) => held.then(() => route.continue()));
  await page.goto('/', { waitUntil: 'commit' });
  await page.getByLabel('Sender').fill('ada');
  await page.getByLabel('Message', { exact: true }).fill('early');
  release();
  await dashboard.expectLive();
  await page.keyboard.type(' bird\n');
  await expect(page.getByRole('log', { name: 'Messages' }).getByRole('listitem')).toHaveText([/^adaearly bird/]);
});

test('a reader scrolls back to the first message, and finds every conversation', async ({ cluster, dashboard, page }) => {
  const port = cluster.port(await cluster.startNodes());
  const lines = (count: number, line: (n: number) => string) => Array.from({ length: count }, (_, n) => `PUB ${line(n + 1)}\n`).join('');
  await cluster.publish('dm:bob:Mary%2520Ann', 'bob: the other way round');
  await ask(port, lines(19, (n) => `dm:bob:p${n} p${n}: hi`) + lines(620, (n) => `dm:Mary%20Ann:bob --id dashboard-${n} Mary Ann: line ${n}`) + 'QUIT', /bye/i);
  const bob = seat(page);
  const log = bob.root.getByRole('log');
  await dashboard.open('/messages?as=bob&with=Mary+Ann');
  await expect(bob.messages.last()).toBeInViewport();
  await expect(bob.rows.first()).not.toContainText('unread');
  await expectGoodLooks(page, 'messages');
  for (const first of [571, 471, 371, 271, 171, 71]) {
    await log.evaluate((list) => list.scrollTo(0, 0));
    await expect(bob.messages).toHaveCount(Math.min(721 - first, 620));
    await expect(log.locator(`[data-offset="${first}"]`)).toBeInViewport();
  }
  await expect(log.getByRole('button', { name: 'earlier messages' })).toBeHidden();
  await ask(port, 'PUB dm:Mary%20Ann:bob --id dashboard-0 Mary Ann: unseen\nQUIT', /bye/i);
  await expect(bob.messages).toHaveCount(621);
  await expect(bob.rows.first()).toContainText('1 unread');
  await dashboard.press('new messages below');
  await expect(bob.rows.first()).not.toContainText('unread');

  await page.getByRole('link', { name: 'older conversations' }).click();
  await bob.rows.filter({ hasText: 'the other way round' }).click();
  await expect(bob.messages).toHaveCount(1);
  await expect(bob.box).toHaveCount(0);
  await bob.root.getByRole('link', { name: 'dm:Mary%20Ann:bob' }).click();
  await expect(bob.messages.last()).toContainText('unseen');
});

test('a room shows its senders and participants, and a deleted message leaves every open page', { tag: '@more' }, async ({ cluster, context, dashboard, page }) => {
  await cluster.startNodes();
  for (const user of ['ada', 'bob', 'Mary%20Ann']) await page.request.put(`/api/rooms/order.42/participants/${user}`);
  await page.request.put('/api/rooms/staff/participants/eve');
  await page.request.post('/api/conversations/messages', { data: { from: 'Mary Ann', room: 'order.42', text: 'Is it shipped?', id: 'dashboard-1' } });
  const [bob, ada] = [seat(page), seat(page, 'Second person')];
  await dashboard.open('/messages?as=bob&as2=ada&room2=order.42');
  await expect(bob.rows).toHaveText([/^order\.42 .*Mary Ann: Is it shipped\? 1 unread room, 3\sparticipants/]);
  await bob.rows.click();
  await expect(bob.box).toHaveCount(0);
  for (const { agree } of [bob, ada]) await agree.click();
  await bob.say('The card number is 4242.');
  await expect(ada.messages).toHaveCount(2);
  await ada.say('It left today.');
  await expect(ada.messages).toHaveCount(3);
  await expect(ada.root.locator('.from')).toHaveText(['Mary Ann', 'bob', 'ada']);
  await bob.root.locator('summary').click();
  await expect(bob.root.getByRole('list', { name: 'Participants' })).toContainText('ada read up to offset 3');

  const topic = await context.newPage();
  await topic.goto('/topics/order.42');
  await expect(topic.getByText('The card number')).toBeVisible();
  const secret = bob.messages.filter({ hasText: '4242' });
  await secret.getByRole('button', { name: 'delete', exact: true }).click();
  await expectGoodLooks(page, 'messages-room');
  await dashboard.press('Delete for everybody');
  for (const { messages } of [bob, ada]) await expect(messages).toHaveText([/shipped/, 'Offset 2: deleted.', /today/]);
  await expect(topic.getByText('notice of a deletion')).toBeVisible();
  await expect(topic.getByText('The card number')).toHaveCount(0);

  await bob.root.getByRole('link', { name: 'show all rooms' }).click();
  await bob.root.getByRole('link', { name: 'staff 1 participant' }).click();
  await expect(bob.root).toContainText('you can only read here');
  await expect(bob.box).toBeHidden();
  await expectGoodLooks(page, 'messages-all-rooms');

  const url = cluster.url.replace('127.0.0.1', 'wiber.localhost');
  await Promise.all([topic.close(), page.goto('about:blank')]);
  await cluster.stopGateway('SIGKILL');
  await cluster.startGateway(['--bind', '127.0.0.1', '--public-url', url]);
  await page.goto(`${url}/?token=${cluster.token('publish')}`);
  await dashboard.open(`${url}/messages?as=bob&room=order.42`);
  await expect(bob.messages).toHaveCount(3);
  await expect(bob.root.getByRole('button', { name: 'delete' })).toHaveCount(0);
});

test('the role look sees who has unread messages, and no text', { tag: '@more' }, async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await cluster.publish('dm:ada:bob', 'ada: our secret');
  const url = cluster.url.replace('127.0.0.1', 'wiber.localhost');
  await cluster.stopGateway('SIGKILL');
  await cluster.startGateway(['--bind', '127.0.0.1', '--public-url', url]);
  await page.goto(`${url}/?token=${cluster.token('look')}`);
  await dashboard.open(`${url}/messages?as=bob&with=ada`);
  await ask(cluster.port('n1'), 'PUB dm:ada:bob ada: our secret', /./);
  await expect(seat(page).rows).toHaveText(['ada 2 unread']);
  await expect(page.getByText('Messages are hidden')).toBeVisible();
  expect(await page.content()).not.toContain('our secret');
  await expectGoodLooks(page, 'messages-look');
});

test('a conversation under its other name links to the right one, and keeps the sender', async ({ cluster, dashboard, page }) => {
  await cluster.startNodes();
  await dashboard.open('/?convo=dm:bob:alice&as=bob');
  await page.getByRole('link', { name: 'dm:alice:bob' }).click();
  await expect(dashboard.headline).toHaveText('alice and bob');
  await page.getByLabel('Message', { exact: true }).fill('hello');
  await dashboard.press('Publish');
  await expect(dashboard.message('hello').locator('.from')).toHaveText('bob');
});

test('a pending message is shown and sent after a reload on another page', { tag: '@more' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/ERR_FAILED/);
  page.on('dialog', (dialog) => dialog.accept());
  await cluster.startNodes();
  const ada = seat(page);
  await page.route('**/api/fn/publish', (route) => route.abort());
  await dashboard.open('/messages?as=ada&with=dora');
  await ada.say('Call me');
  await expect(ada.messages).toContainText('pending');
  await dashboard.open('/messages?as=ada');
  await expect(ada.root).toContainText('A message to dora is pending.');
  await page.unrouteAll();
  await expect(ada.rows).toHaveText([/dora .*Call me/]);
  await expect(ada.root).not.toContainText('pending');
  await ada.rows.click();
  await expect(ada.messages).toHaveCount(1);
});
