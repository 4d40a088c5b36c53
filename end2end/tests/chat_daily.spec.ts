// Does the ordinary jobs of a messenger in the example chat, also carelessly.
import { expect, type Page } from '@playwright/test';
import { expectAccessible, Network, PHONE, Tab, test } from '../fixtures/chat.ts';

const storedIn = (page: Page) => page.evaluate(() => JSON.stringify([{ ...localStorage }, { ...sessionStorage }]));
const lines = (count: number, text: (number: number) => string) =>
  Array.from({ length: count }, (_, at) => ({ user: at % 7 < 5 ? 'bob' : 'cy', time: 1.7e12 + at, data: text(at + 1) }));

test('signing out leaves nothing of a user, in any tab and behind Back', { tag: '@more' }, async ({ example, device }) => {
  const network = new Network();
  const [ada, bob] = await Promise.all([device('ada', { prepare: network.prepare }), device('bob')]);
  const other = await new Tab(await ada.page.context().newPage()).signIn(example.url, 'ada');
  await ada.startConversation('cy');
  await ada.page.getByLabel('Message', { exact: true }).fill('a private draft');
  await ada.startConversation('bob');
  await ada.write('sent');
  await expect(bob.chats).toHaveText(['ada']);
  await network.cut();
  await ada.write('unsent');
  expect(await storedIn(ada.page)).toMatch(/(?=.*unsent)(?=.*private draft)/);

  await ada.press('Sign out');
  await expectAccessible(ada, 'question');
  await ada.page.context().setOffline(true);
  await ada.press('Sign out anyway');
  for (const { page } of [ada, other]) {
    await expect(page.getByLabel('Your name')).toBeVisible();
    expect(await storedIn(page)).toBe('[{},{}]');
  }
  await ada.page.context().setOffline(false);
  network.isUp = true;
  await ada.page.goBack();
  await expect(ada.page.getByLabel('Your name')).toBeVisible();
  await expect(ada.page).toHaveURL(`${example.url}/`);

  await ada.enter('Your name', 'dora');
  await expect(ada.page.locator('#no-chats')).toBeVisible();
  await other.signIn(example.url, 'ada');
  await other.open('bob');
  await other.write('later');
  await bob.open('ada');
  await expect(bob.messages).toHaveText(['sent', 'later']);
});

test('a refused text can be mended, blanks are not sent, drafts stay, and old messages have their year', { tag: '@more' }, async ({ example, device }) => {
  await example.importRoom('Archive', ['ada'], [{ user: 'ada', time: Date.UTC(2021, 5, 15, 12), data: 'Long ago' }]);
  const ada = await device('ada', PHONE);
  const field = ada.page.getByLabel('Message', { exact: true });
  await expect(ada.page.locator('#list time')).toContainText('15 Jun 2021');
  await ada.open('Archive');
  await expect(ada.page.locator('#messages time')).toContainText('15 Jun 2021');

  await ada.write('   ');
  await ada.write('\u200b');
  await ada.write('Bring a turnip');
  await expect(ada.unsent).toHaveText([/Bring a turnipNot sent. No turnips, please./]);
  await ada.press('Edit');
  await expect(ada.page.getByRole('textbox', { name: 'Edit' })).toHaveValue('Bring a turnip');
  await ada.enter('Edit', 'Bring a carrot');
  await expect(ada.messages).toHaveText(['Long ago', 'Bring a carrot']);
  await expect(ada.unsent).toHaveCount(0);

  await ada.chooseField('carrot', 'Edit', 'Bring two carrots and a turnip');
  await expect(ada.page.getByRole('alert')).toHaveText('Your edit was not saved. No turnips, please.');
  await expectAccessible(ada, 'refused edit');
  await field.fill('A draft');
  await field.press('Shift+Enter');
  await field.press('2');
  await ada.page.reload();
  await expect(field).toHaveValue('A draft\n2');
  await ada.press('Edit');
  await expect(ada.page.getByRole('textbox', { name: 'Edit' })).toHaveValue('Bring two carrots and a turnip');
  await ada.enter('Edit', 'Bring two carrots');
  await expect(ada.messages).toHaveText(['Long ago', 'Bring two carrots']);
  await expect(ada.page.getByRole('alert')).toHaveCount(0);
});

test('on a phone, scrolling goes through 3,000 messages and back without a jump, and one tap goes to the newest', { tag: '@more' }, async ({ example, device }) => {
  test.slow();
  await example.importRoom('Long', ['ada'], lines(3_000, (number) => `${number}${' and more'.repeat(number ** 2 % 13)}`));
  const ada = await device('ada', PHONE);
  const { page } = ada;
  await ada.open('Long');
  await expect(ada.messages.getByText(/^3000\b/)).toBeInViewport();

  /** Scrolls until the message `goal` shows. Returns the most that a message has moved by itself. */
  const travel = (stepPixels: number, goal: number) =>
    page.locator('#scroller').evaluate(
      async (pane, [step, offset]) => {
        const isVisible = (item: Element | null) => item && item.getBoundingClientRect().top >= 0 && item.getBoundingClientRect().top < innerHeight;
        let worst = 0;
        while (!isVisible(pane.querySelector(`[data-offset="${offset}"]`))) {
          pane.scrollTop += step;
          const watched = [...pane.querySelectorAll('[data-offset]')].filter(isVisible)[1]!;
          const { bottom } = watched.getBoundingClientRect();
          await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
          worst = Math.max(worst, watched.isConnected ? Math.abs(watched.getBoundingClientRect().bottom - bottom) : Infinity);
        }
        return worst;
      },
      [stepPixels, goal] as const,
    );
  expect(await travel(-600, 1)).toBeLessThan(2);
  expect(await ada.messages.count()).toBeLessThanOrEqual(1_000);
  expect(await travel(600, 3_000)).toBeLessThan(2);
  await travel(-600, 1_800);
  await page.getByRole('button', { name: 'Newest messages' }).tap();
  await expect(ada.messages.getByText(/^3000\b/)).toBeInViewport();
  await ada.write('Still live');
  await expect(ada.messages.getByText('Still live')).toBeInViewport();
});

test('a chat opens at its first unread message, and the keyboard reaches the field, the chats and the messages', { tag: '@more' }, async ({ example, device }) => {
  await example.importRoom('Other', ['ada'], []);
  await example.importRoom('Busy', ['ada'], lines(140, (number) => `line ${number}`), 100);
  const network = new Network();
  const ada = await device('ada', { viewport: { width: 900, height: 600 }, prepare: network.prepare });
  const { page } = ada;
  await expect(page).toHaveTitle('(40) Chat');
  await page.getByRole('link', { name: /Busy/ }).press('Enter');
  await expect(page.getByText('New messages')).toBeInViewport();
  await expect(page.locator('#unread + li p')).toHaveText('line 101');
  await expect(page).toHaveTitle(/^\([23]\d\) Chat/);
  await expectAccessible(ada, 'unread');

  const title = await page.title();
  await page.getByRole('link', { name: /Busy/ }).press('ArrowDown');
  await expect(page.getByRole('link', { name: /Other/ })).toBeFocused();
  await page.keyboard.press('ArrowUp');
  for (let presses = 0; presses < 4; presses++) await page.keyboard.press('Tab');
  await expect(page.getByLabel('Message', { exact: true })).toBeFocused();
  await expect(page).toHaveTitle(title);
  await page.locator('#scroller').press('ArrowUp');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('dialog')).toContainText('line 1');
  await ada.press('Close');

  await ada.showNewest();
  await expect(page).toHaveTitle('Chat');

  for (const count of [40, 400]) {
    await network.cut();
    const messages = Array.from({ length: count }, (_, at) => ({ topic: 'Busy', text: `${at + 1} of ${count}` }));
    await example.post('/api/batch', JSON.stringify({ messages }));
    network.isUp = true;
    await expect(page).toHaveTitle(count === 40 ? /^\([23]\d\)/ : /^\((39\d|400)\)/);
    // If the messages come with a pause, the first few have been on the screen long enough to be read.
    await expect(page.locator('#unread + li p')).toHaveText(new RegExp(`^[1-9] of ${count}$`));
    await expect(page.getByText('New messages')).toBeInViewport();
    await ada.showNewest();
    await expect(page).toHaveTitle('Chat');
  }
});

test('a double click does one thing, a kick asks first, and an owner deletes a group', { tag: '@more' }, async ({ example, device }) => {
  const [ada, dora] = await Promise.all([device('ada'), device('dora')]);
  const button = (name: string) => ada.page.getByRole('button', { name, exact: true });
  const people = ada.page.locator('#people bdi');
  await ada.press('New chat');
  await ada.page.getByLabel('Or name a new group').fill('Hiking');
  await button('Create').dblclick();
  await expect(ada.page.locator('#title')).toHaveText('Hiking');
  await ada.press('Details');
  for (const person of ['bob', 'cy', 'dora']) await ada.enter('Add a person', person);
  await expect(people).toHaveText(['ada', 'bob', 'cy', 'dora']);

  await button('Remove bob').dblclick({ delay: 50 });
  await ada.page.keyboard.press('Enter');
  await ada.press('Cancel');
  await ada.press('Remove bob');
  await button('Yes, remove').dblclick({ delay: 50 });
  await expect(people).toHaveText(['ada', 'cy', 'dora']);
  expect((await example.run('wiber', 'rooms', 'list')).match(/group\./g)).toHaveLength(1);

  await dora.open('Hiking');
  await ada.press('Delete the group');
  await ada.press('Yes, delete');
  await expect(dora.page.locator('#closed')).toHaveText('You are not in this chat.');
  for (const { page } of [ada, dora]) await expect(page.locator('#no-chats')).toBeVisible();
  await expect(ada.page.locator('#no-thread')).toBeVisible();
});

test('offline, the page says that it waits, and does all of it later', { tag: '@more' }, async ({ example, device }) => {
  const network = new Network();
  const [ada, bob] = await Promise.all([device('ada'), device('bob', { prepare: network.prepare })]);
  const waiting = bob.page.getByText('Waiting for the connection…');
  await ada.startConversation('bob');
  await ada.write('Hello');
  await ada.startGroup('Hiking', ['bob']);
  await ada.write('Rude');
  await bob.open('Hiking');
  await expect(bob.messages).toHaveText(['Rude']);

  await network.cut();
  await bob.chooseField('Rude', 'What is wrong with it?', 'Rudeness');
  await expect(waiting).toBeVisible();
  await bob.press('Close');
  await bob.press('Details');
  await bob.press('Leave the group');
  await bob.press('Yes, leave');
  await expect(bob.page.locator('#connection')).toHaveText('Connecting… 2 changes are waiting.');
  await bob.open('ada');
  await expect(waiting).toBeVisible();
  await bob.press('New chat');
  await bob.enter('Or name a new group', 'Given up');
  await expect(bob.page.getByRole('dialog')).toContainText('Waiting for the connection… Keep this open.');
  await bob.press('Cancel');

  network.isUp = true;
  await expect(bob.messages).toHaveText(['Hello']);
  await expect(ada.page.locator('#subtitle')).toHaveText('Only you');
  await expect(bob.page.locator('#connection')).toHaveText('');
  await expect(bob.page.locator('#title')).toHaveText('ada');
  expect(await example.run('wiber', 'history', 'reports')).toContain('Rudeness');

  await network.cut();
  await bob.press('New chat');
  for (const title of ['Awiated', 'Awaited']) await bob.enter('Or name a new group', title);
  await expect(waiting).toBeVisible();
  network.isUp = true;
  await expect(bob.chats).toHaveText(['Awaited', 'ada']);
});
