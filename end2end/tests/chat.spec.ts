// Uses the example chat that docs/chat/chat.md explains.
import { expect, type Page } from '@playwright/test';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';
import { leaderOf } from '../fixtures/admin.ts';
import { expectAccessible, GUIDE, Network, PHONE, Tab, test } from '../fixtures/chat.ts';
import { Flood } from '../fixtures/flood.ts';
import { processesBelow } from '../fixtures/processes.ts';
import { NGINX, startAppNginx } from '../fixtures/proxies.ts';

test('on phones, people talk in a group, react, delete and block, and a device that returns shows the same as a new one', { tag: '@more' }, async ({ example, device }) => {
  const network = new Network();
  const [ada, bob] = await Promise.all([device('ada', PHONE), device('bob', { ...PHONE, prepare: network.prepare })]);
  const [long, arabic] = ['Shall we walk to the lake on Sunday, if the weather holds?', 'نعم، فكرة رائعة!'];

  await ada.startGroup('Hiking', ['bob']);
  await expectAccessible(ada, 'empty group');
  await ada.write(long);
  await ada.write('Wrong chat');
  await expect(bob.page).toHaveTitle('(2) Chat');
  await expectAccessible(bob, 'list');
  await bob.open('Hiking');
  await expect(bob.page).toHaveTitle('Chat');
  await bob.write(arabic);
  await bob.choose(long, '👍');
  await expect(ada.reactions).toHaveText(['👍 1']);
  await expect(ada.messages.last()).toHaveCSS('direction', 'rtl');
  expect((await ada.messages.first().boundingBox())!.width).toBeGreaterThan(250);
  await expectAccessible(bob, 'group');

  await expect(bob.unsent).toHaveCount(0);
  await network.cut();
  await ada.choose('Wrong chat', 'Delete for everybody');
  await ada.choose(arabic, '❤️');
  await ada.press('👍 1');
  network.isUp = true;
  const fresh = await device('bob', PHONE);
  await fresh.open('Hiking');
  for (const tab of [ada, bob, fresh]) {
    await expect(tab.messages).toHaveText([long, arabic]);
    await expect(tab.reactions).toHaveText(['👍 2', '❤️ 1']);
  }

  await network.cut();
  await ada.press('Details');
  await ada.press('Remove bob');
  await ada.press('Yes, remove');
  await expectAccessible(ada, 'details');
  network.isUp = true;
  for (const tab of [fresh, bob]) {
    await expect(tab.page.locator('#closed')).toHaveText('You are not in this chat.');
    await expect(tab.messages).toHaveCount(0);
    await expect(tab.chats).toHaveCount(0);
  }
  await ada.enter('Add a person', 'bob');
  await bob.write('Back again');
  for (const tab of [bob, fresh]) await expect(tab.messages).toHaveText(['Back again']);
  await fresh.page.close();
  await bob.press('Details');
  await bob.press('Leave the group');
  await bob.press('Yes, leave');
  await expect(bob.page.locator('#no-chats')).toBeVisible();

  await bob.startConversation('ada');
  await bob.write('Leave me out');
  await expect(bob.messages).toHaveCount(1);
  await bob.press('Details');
  await bob.press('Block');
  await expect(bob.page.locator('#closed')).toHaveText('You have blocked this person.');
  await ada.enter('Add a person', 'bob');
  await expect(ada.page.getByRole('alert')).toHaveText('You cannot add this person.');
  await ada.press('Close');
  await ada.startConversation('bob');
  await ada.write('Sorry!');
  await expect(ada.unsent).toContainText('Not sent');
  await expectAccessible(ada, 'refused message');
  await bob.press('Details');
  await bob.press('Unblock');
  await expect(bob.page.locator('#write')).toBeVisible();
  await ada.press('Send again');
  await expect(bob.messages).toHaveText(['Leave me out', 'Sorry!']);

  await ada.startConversation('assistant');
  await ada.page.evaluate(() => {
    const texts = new Set<string>();
    const note = () => texts.add(document.querySelector('#messages li:not(.mine) p')?.textContent ?? '');
    new MutationObserver(note).observe(document.getElementById('messages')!, { childList: true, subtree: true, characterData: true });
    Object.assign(window, { texts });
  });
  await ada.write('Hello');
  await expect(ada.messages).toHaveText(['Hello', /^You wrote 5 characters.*word by word\.$/]);
  await expect(ada.page.getByText('Writing…')).toHaveCount(0);
  const drafts = (await ada.page.evaluate<string[]>('[...texts]')).filter((text) => text && !text.endsWith('by word.'));
  expect(drafts).not.toEqual([]);

  expect(await example.interrupt()).toBe(0);
  expect(processesBelow(example.cluster.folder)).toEqual([]);
});

test('two people talk through two gateways, until one of them is removed', { tag: '@main' }, async ({ example, device }) => {
  const [{ cluster }, second] = [example, await example.secondGateway()];
  const [ada, bob] = await Promise.all([device('ada'), device('bob', { gateway: 1 })]);
  const lines = ['Lunch at noon?', 'Yes, at the usual place.', 'written <b>offline</b>'] as const;
  const subtitle = ada.page.locator('#subtitle');

  await ada.startConversation('bob');
  await ada.write(lines[0]);
  await expect(bob.page).toHaveTitle('(1) Chat');
  await bob.open('ada');
  await expect(subtitle).toHaveText('Here now');
  await expect(ada.page.locator('#messages small')).toContainText('Read');

  await example.post(`/cluster/node/${(await leaderOf(cluster.ports.nodes)).id}/kill`);
  await bob.write(lines[1]);
  await expect(ada.messages).toHaveCount(2);
  await expect(async () => {
    await bob.page.getByPlaceholder('Message').press('x');
    await expect(subtitle).toHaveText('bob is typing…', { timeout: 300 });
  }).toPass();

  second.kill('SIGKILL');
  await expect(subtitle).toHaveText('', { timeout: 60_000 });
  await bob.write(lines[2]);
  const restarted = await example.secondGateway();
  await bob.page.reload();
  for (const tab of [ada, bob]) await expect(tab.messages).toHaveText([...lines]);

  await example.run('wiber', 'users', 'remove', 'bob');
  await expect(bob.page.locator('#connection')).toContainText('Disconnected');
  // Ada's phone is offline during the erasure.
  const phone = await device('ada', { gateway: 1 });
  await phone.open('bob');
  await expect(phone.messages).toHaveCount(3);
  restarted.kill('SIGKILL');
  await expect(phone.page.locator('#connection')).toHaveText('Connecting…');
  await example.run('wiber', 'users', 'erase', 'bob', '--rooms', '--yes');
  await example.secondGateway();
  for (const tab of [ada, phone]) {
    await expect(tab.messages).toHaveCount(0, { timeout: 60_000 });
    await expect(tab.chats).toHaveCount(0);
  }
  await bob.signIn(example.url, 'bob');
});

test('a message without an answer is stored once, the page lists once for each connection, and the dashboard counts users and refusals', { tag: '@more' }, async ({ example, page, context }) => {
  const [{ cluster }, ada] = [example, new Tab(page)];
  const messages = Array.from({ length: 55 }, (_, number) => ({ topic: 'dm:ada:bob', text: `bob: ${number}` }));
  await example.post('/api/batch', JSON.stringify({ messages }));
  const json = { token: await example.run('wiber', 'token', 'ada') };
  await page.route('**/token?*', (route) => route.fulfill({ json }));
  const sends: string[] = [];
  let lists = 0;
  await page.routeWebSocket(/connection/, (socket) => {
    const server = socket.connectToServer();
    socket.onMessage((frame) => {
      sends.push(...(String(frame).match(/"seen":\d+/g) ?? []));
      if (frame.includes('"method":"conversations"')) lists++;
      server.send(frame);
    });
    server.onMessage((frame) => (frame.includes('"duplicate":false') ? socket.close({ code: 3000 }) : socket.send(frame)));
  });
  await ada.signIn(example.url, 'ada');
  await expect(page).toHaveTitle('(55) Chat');
  await ada.open('bob');
  await expect(ada.messages.first()).toBeInViewport();
  await ada.showNewest();
  await expect(ada.messages.last()).toHaveText('54');
  await expect(page).toHaveTitle('Chat');
  await ada.scrollTo('top');
  const texts = messages.map((_, number) => `${number}`);
  await expect(ada.messages).toHaveText(texts);
  await ada.write('once');
  await expect(page.locator('.preview')).toHaveText(['You: once']);
  await expect(ada.messages).toHaveText([...texts, 'once']);
  expect([...new Set(sends)]).toEqual(['"seen":55']);
  expect(lists).toBeLessThanOrEqual(2);

  const dashboard = await context.newPage();
  const card = dashboard.locator('.app-users');
  await dashboard.goto(`${cluster.url}/clients?token=${cluster.token('look')}`);
  await expect(card).toContainText('1 user is connected, with 1 socket and 2 subscriptions.');
  await example.post('/api/users/remove', '{"user":"ada"}');
  await expect(page.locator('#connection')).toContainText('Disconnected');
  await page.reload();
  await expect(page.locator('#connection')).toContainText('Disconnected');
  await expect(card).toContainText('0 users are connected');
  await expect(card.getByRole('row', { name: 'removed user' })).toContainText('2');
});

test('the page shows any data from any name, and why a message waits', { tag: '@more' }, async ({ example, device }) => {
  const values = [{ toString: 1 }, [{ toString: 1, valueOf: 1 }], null, false, 0, '', '<img src=x>'];
  const texts = values.map((value) => (typeof value === 'string' ? value : JSON.stringify(value)));
  let isFull = false;
  const prepare = (page: Page) =>
    page.routeWebSocket(/connection/, (socket) => {
      const server = socket.connectToServer();
      socket.onMessage((frame) => {
        if (!isFull || !frame.includes('"method":"send"')) return server.send(frame);
        socket.send(JSON.stringify({ id: JSON.parse(`${frame}`).id, error: { code: 100, message: 'no disk space', temporary: true } }));
      });
    });
  const ada = await device('ada', { prepare });
  for (const [name, channel] of [['__proto__', 'dm:__proto__:ada'], ['é #<b>:*%', 'dm:ada:é%20#<b%3E%3A%2A%25']] as const) {
    const token = await example.run('wiber', 'token', name);
    const stranger = new Centrifuge(`ws://127.0.0.1:${example.appPorts[0]}/connection/websocket`, { token, websocket: WebSocket, timeout: 60_000 });
    stranger.connect();
    try {
      // The page gets the values first as history, and then live.
      for (const expected of [texts, [...texts, ...texts]]) {
        for (const data of values) await stranger.rpc('send', { channel, id: crypto.randomUUID(), data, quiet: true });
        for (const value of values) await stranger.publish(channel, value);
        await ada.open(name);
        await expect(ada.messages).toHaveText(expected);
      }
    } finally {
      stranger.disconnect();
    }
  }
  await expectAccessible(ada, 'desktop');

  isFull = true;
  await ada.write('Who are you?');
  await expect(ada.unsent).toHaveText(['Who are you?Waiting for the server…']);
  await expect(ada.page.locator('#connection')).toHaveText('The server is busy. 1 change is waiting.');
  isFull = false;
  await expect(ada.page.locator('#messages .mine p')).toHaveText(['Who are you?']);
  await expect((await device('é #<b>:*%')).page).toHaveTitle('(1) Chat');
});

test('what two tabs wrote offline is sent once and in order after both were closed, and what came meanwhile stays unread', { tag: '@more' }, async ({ example, device }) => {
  const network = new Network();
  const [first, bob] = await Promise.all([device('ada', { prepare: network.prepare }), device('bob')]);
  const newTab = async () => new Tab(await first.page.context().newPage()).signIn(example.url, 'ada');
  const second = await newTab();
  for (const tab of [first, second]) await tab.startConversation('bob');
  await bob.startConversation('ada');
  await bob.write('before');
  for (const tab of [first, second]) await expect(tab.messages).toHaveText(['before']);

  await network.cut();
  const lines = ['one', 'two', 'three', 'four'];
  for (const [at, line] of lines.entries()) await [first, second][at % 2]!.write(line);
  for (const tab of [first, second]) await expect(tab.unsent.locator('p')).toHaveText(lines);
  for (const tab of [first, second]) await tab.page.close();
  await bob.write('meanwhile');
  await expect(bob.messages).toHaveCount(2);

  network.isUp = true;
  for (const { page } of await Promise.all([newTab(), newTab()])) {
    await expect(page.locator('.preview')).toHaveText(['You: four']);
    await expect(page).toHaveTitle('(1) Chat');
  }
  await expect(bob.messages).toHaveText(['before', 'meanwhile', ...lines]);
});

test('people rename, edit, mute and report, and drafts and the place of a reader stay', { tag: '@more' }, async ({ example, device }) => {
  const withoutStorage = (page: Page) =>
    page.addInitScript(() => Object.defineProperty(window, 'localStorage', { get: () => { throw new Error('forbidden'); } }));
  const failingOnce = (page: Page) => page.route('**/token?*', (route) => route.fulfill({ status: 502, body: 'Bad Gateway' }), { times: 1 });
  const [ada, bob] = await Promise.all([device('ada', { prepare: withoutStorage }), device('bob', { ...PHONE, prepare: failingOnce })]);
  await ada.startGroup('Hiking', ['bob']);
  await ada.press('Details');
  await ada.enter('Title', 'Sunday hike');
  await ada.press('Close');
  await expect(ada.page.getByRole('button', { name: 'Details' })).toBeFocused();
  await bob.open('Sunday hike');

  await ada.write('Monday?');
  await ada.chooseField('Monday?', 'Edit', 'Sunday?');
  await expect(bob.page.locator('#messages .bubble')).toHaveText([/Sunday\?Edited/]);
  await ada.write('x'.repeat(300_000));
  await expect(ada.unsent).toContainText('Not sent. The text is too long.');
  await ada.press('Discard');

  await bob.chooseField('Sunday?', 'What is wrong with it?', 'Too early');
  await expect(bob.page.getByText('A moderator will look at it.')).toBeVisible();
  await expectAccessible(bob, 'report');
  expect(await example.run('wiber', 'history', 'reports')).toContain('Too early');
  await bob.press('Close');
  await bob.press('Details');
  await bob.press('Mute');
  await bob.press('Close');
  await bob.page.getByPlaceholder('Message').fill('A draft');
  await bob.back();
  await ada.write('Anybody?');
  await expect(bob.page.locator('#list .muted')).toHaveText('Muted · 1');
  await expect(bob.page).toHaveTitle('Chat');

  const messages = Array.from({ length: 120 }, (_, number) => ({ topic: 'dm:ada:bob', text: `ada: line ${number}` }));
  await example.post('/api/batch', JSON.stringify({ messages }));
  await expect(bob.page).toHaveTitle('(120) Chat');
  await bob.open('ada');
  await bob.showNewest();
  await expect(bob.messages.getByText('line 119')).toBeInViewport();
  await expect(bob.page.getByPlaceholder('Message')).toHaveValue('');
  const anchor = bob.messages.getByText('line 70', { exact: true });
  await bob.scrollTo('top');
  await expect(bob.messages).toHaveCount(100);
  await expect(anchor).toBeInViewport();
  const { y } = (await anchor.boundingBox())!;
  await ada.open('bob');
  await ada.write('While you read');
  await expect(bob.messages).toHaveCount(101);
  expect(Math.abs((await anchor.boundingBox())!.y - y)).toBeLessThan(10);
  await expect(bob.page).toHaveTitle('(1) Chat');
  await bob.open('Sunday hike');
  await expect(bob.page.getByPlaceholder('Message')).toHaveValue('A draft');

  const setHidden = (value: boolean) => {
    Object.defineProperty(document, 'hidden', { value, configurable: true });
    document.dispatchEvent(new Event('visibilitychange'));
  };
  await ada.page.evaluate(setHidden, true);
  await bob.open('ada');
  await bob.write('Are you there?');
  await expect(ada.messages.last()).toHaveText('Are you there?');
  await expect(ada.page).toHaveTitle('(1) Chat');
  await ada.page.evaluate(setHidden, false);
  await expect(ada.page).toHaveTitle('Chat');
});

test('only the owner changes a group, and the backend refuses bad requests', async ({ example, request }) => {
  const post = (user: string, data: unknown) => request.post(`${example.url}/groups`, { params: { user }, data });
  const { channel } = await (await post('ada', { action: 'create', id: '1', title: 'a.b: *> %41' })).json();
  const cases: [string, unknown, number][] = [
    ['ada', { action: 'add', channel, user: 'bob' }, 200],
    ['bob', { action: 'add', channel, user: 'eve' }, 403],
    ['bob', { action: 'kick', channel, user: 'ada' }, 403],
    ['bob', { action: 'rename', channel, title: 'Mine' }, 403],
    ['eve', { action: 'add', channel: 'group.0123456789abcdef', user: 'eve' }, 403],
    ['ada', { action: 'add', channel: 'dm:ada:bob', user: 'eve' }, 400],
    ['ada', { action: 'add', channel, user: { toString: 1 } }, 400],
    ['ada', { action: 'rename', channel, user: 'bob' }, 400],
    ['ada', { action: 'kick', channel, user: 'ada' }, 400],
    ['bob', { action: 'delete', channel }, 403],
    ['ada', { action: 'create', id: '2', title: 'x'.repeat(300) }, 400],
    ['ada', { action: 'create', title: 'no id' }, 400],
    ['ada', undefined, 400],
    ['assistant', { action: 'create', title: 'mine' }, 401],
  ];
  for (const [user, data, status] of cases) expect((await post(user, data)).status(), JSON.stringify([user, data])).toBe(status);
});

test.describe('with a short wait', () => {
  test.use({ mailAfterMs: 8_000 });

  test('a person gets one mail for what stays unread, and none for reactions, read or deleted messages', async ({ example, device }) => {
    const [ada, bob] = await Promise.all([device('ada'), device('bob')]);
    await ada.startGroup('Hiking', ['bob', 'cy']);
    await bob.open('Hiking');
    for (const line of ['one', 'two', 'three']) await ada.write(line);
    await expect(bob.messages).toHaveCount(3);
    await ada.startConversation('dora');
    await ada.write('deleted');
    await ada.choose('deleted', 'Delete for everybody');
    await bob.choose('two', '👍');
    await ada.startConversation('emil');
    await ada.write('deleted');
    await ada.write('kept');
    await ada.choose('deleted', 'Delete for everybody');
    const mails = ['Mail to "cy": "3 unread messages in Hiking"', 'Mail to "emil": "1 unread message from ada"'];
    await expect.poll(() => example.mails).toEqual(mails);

    const emil = await device('emil');
    await emil.open('ada');
    await expect(ada.page.locator('#messages small')).toContainText('Read');
    await emil.page.close();
    await ada.write('later');
    await expect.poll(() => example.mails.length).toBeGreaterThan(2);
    await example.untilJobsHaveEnded();
    expect(example.mails).toEqual([...mails, mails[1]]);
  });
});

test('two people chat through nginx with TLS, while a third floods the port and the leader is killed', async ({ example, browser }) => {
  test.skip(process.platform !== 'linux' || (!NGINX && process.env.CI !== 'true'), 'needs nginx and a second loopback address');
  test.slow();
  const [{ cluster }, [app, tls]] = [example, example.appPorts];
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const [ada, bob] = [new Tab(await context.newPage()), new Tab(await context.newPage())];
  await example.run('openssl', .../sudo openssl (.*)/.exec(GUIDE)![1]!.split(' '));
  await startAppNginx(cluster, { tls, app, backends: [cluster.ports.proxy] });
  const flood = new Flood(tls, await example.run('wiber', 'token', 'eve'), 'dm:ada:eve');
  try {
    await expect.poll(() => [...flood.refusals], { timeout: 60_000 }).toContain(429);
    await (await ada.signIn(`https://localhost:${tls}`, 'ada')).startConversation('bob');
    await (await bob.signIn(`https://localhost:${tls}`, 'bob')).startConversation('ada');
    await expect(ada.page.locator('#subtitle')).toHaveText('Here now', { timeout: 60_000 });
    await expect(ada.chats).toHaveText(['eve']);

    const leader = await leaderOf(cluster.ports.nodes);
    const lines = (name: string) => Array.from({ length: 8 }, (_, number) => `${name} ${number}`);
    const people = Object.entries({ ada, bob });
    await Promise.all(people.map(async ([name, tab]) => {
      for (const line of lines(name)) {
        await tab.write(line);
        if (line === 'ada 3') expect((await example.post(`/cluster/node/${leader.id}/kill`)).ok).toBe(true);
      }
    }));
    for (const [name, tab] of people) {
      await expect(tab.unsent).toHaveCount(0, { timeout: 60_000 });
      await expect(tab.page.locator('#messages .mine p')).toHaveText(lines(name));
    }
    await expect(ada.messages).toHaveCount(16);
    await expect(bob.messages).toHaveText(await ada.messages.allTextContents());
  } finally {
    flood.stop();
    await context.close();
  }
});
