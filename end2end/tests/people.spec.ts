// The pages of somebody who operates a chat: the search, a person, the reports, and what each role can do there.
import { randomUUID } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { APIRequestContext, Page } from '@playwright/test';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';
import type { Cluster } from '../fixtures/cluster.ts';
import { expectGoodLooks } from '../fixtures/looks.ts';
import { test as base, expect } from '../fixtures/test.ts';
import { userToken } from '../live/token.ts';

// Longer than the preview that a list of jobs has.
const SPAM = `Cheap <b>pills</b> here${', only today'.repeat(15)}`;

interface Chat {
  /** Restarts the gateway with a port for users. The nodes keep running. */
  serve(...options: string[]): Promise<void>;
  connect(user: string): Promise<Centrifuge>;
}

const test = base.extend<{ chat: Chat }>({
  chat: async ({ cluster }, use) => {
    const port = cluster.ports.proxy;
    const clients: Centrifuge[] = [];
    const secret = randomUUID();
    const secretFile = join(cluster.folder, 'app.secret');
    writeFileSync(secretFile, secret, { mode: 0o600 });
    await cluster.startNodes();
    await use({
      async serve(...options) {
        await cluster.stopGateway('SIGKILL');
        cluster.environment.WIBER_INSECURE = 'true';
        await cluster.startGateway(['--app-port', `${port}`, '--app-secret-file', secretFile, '--app-reports', 'reports', ...options]);
      },
      async connect(user) {
        const token = userToken(secret, user, [], ['report']);
        const client = new Centrifuge(`ws://127.0.0.1:${port}/connection/websocket`, { token, websocket: WebSocket });
        clients.push(client);
        client.connect();
        await client.ready(30_000);
        return client;
      },
    });
    for (const client of clients) client.disconnect();
  },
});

/** Max writes spam in a room, and Ada reports it and blocks him. */
async function complain(request: APIRequestContext): Promise<void> {
  const post = async (path: string, data: object) => expect(await request.post(path, { data })).toBeOK();
  for (const user of ['ada', 'bob', 'max']) await expect(await request.put(`/api/rooms/square/participants/${user}`)).toBeOK();
  await expect(await request.put('/api/rooms/square', { data: { data: { title: 'Town Square' } } })).toBeOK();
  await post('/api/conversations/messages', { from: 'max', to: 'ada', text: 'Psst, a secret' });
  for (const [from, text] of [['ada', 'Good morning'], ['max', SPAM], ['bob', 'Oh no']]) {
    await post('/api/conversations/messages', { from, room: 'square', text });
  }
  const { messages } = await (await request.get('/api/chat/messages?channel=square')).json();
  const { offset } = messages.find(({ data }: { data: string }) => data === SPAM);
  await post('/api/chat/report', { user: 'ada', channel: 'square', offset, reason: 'He sells drugs.', queue: 'reports' });
  await expect(await request.put('/api/users/ada/blocks/max')).toBeOK();
}

function auditLines(cluster: Cluster): string[] {
  const lines = readFileSync(cluster.gatewayLog, 'utf8').split('\n');
  return lines.filter((line) => line.includes('audit'));
}

async function unreadOf(request: APIRequestContext, person: string): Promise<number> {
  const { conversations } = await (await request.get(`/api/conversations?person=${person}`)).json();
  return conversations.reduce((sum: number, { unread }: { unread: number }) => sum + unread, 0);
}

/** Presses an operator's button and confirms, by keyboard. */
async function act(page: Page, button: RegExp, verb: string): Promise<void> {
  await page.getByRole('button', { name: button }).first().press('Enter');
  const confirm = page.getByRole('dialog').getByRole('button', { name: verb, exact: true });
  await expect(confirm).toBeEnabled();
  await confirm.press('Enter');
}

test('a complaint is handled from the first page, and each step has its audit line', { tag: '@main' }, async ({ chat, cluster, dashboard, page, request }) => {
  await complain(request);
  await chat.serve();
  const max = await chat.connect('max');
  await max.rpc('send', { channel: 'square', id: 'm-1', data: 'Anybody?' });
  await expect(max.rpc('send', { channel: 'dm:ada:max', id: 'm-2', data: 'Hello?' })).rejects.toBeDefined();
  const result = page.locator('.moderated-result');
  const hasAudited = (pattern: RegExp) => expect.poll(() => auditLines(cluster)).toContainEqual(expect.stringMatching(pattern));

  await dashboard.open();
  await expect(dashboard.attention).toContainText(/1\suser online\. Last minute: 1\smessage, stored in [\d.]+\sms.*1\srefusal/);
  await expect(dashboard.attention).toContainText(/1\sreport waits/);
  await expect(dashboard.attention).not.toContainText('attention');
  await expectGoodLooks(page, 'people-first-page');
  await page.getByRole('link', { name: /1\sreport waits/ }).press('Enter');
  await expect(page.locator('.complaint')).toContainText('ada reports max in Town Square');
  await expect(page.locator('.context li span')).toHaveText(['Good morning', SPAM, 'Oh no', 'Anybody?']);
  await expectGoodLooks(page, 'people-reports');

  await test.step('Enter, Escape and a double tap change nothing', async () => {
    for (const key of ['Enter', 'Escape']) {
      await page.getByRole('button', { name: 'delete the message' }).press('Enter');
      await expect(page.getByRole('dialog')).toContainText('Cheap <b>pills</b>');
      await page.keyboard.press(key);
      await expect(page.getByRole('dialog')).toBeHidden();
    }
    const isConfirmed = await page.getByRole('button', { name: 'delete the message' }).evaluate(async (button: HTMLElement) => {
      button.click();
      await new Promise(requestAnimationFrame);
      document.querySelector<HTMLElement>('dialog .btn.alarm')!.click();
      await new Promise(requestAnimationFrame);
      return document.querySelector('dialog.confirm')!.textContent.includes('Let it run');
    });
    expect(isConfirmed).toBe(false);
    await dashboard.press('Cancel');
    expect(auditLines(cluster).join()).not.toContain('delete');
  });

  await act(page, /delete the message/, 'Delete for everybody');
  await expect(result).toHaveText('The message is deleted.');
  await expect(page.locator('.reported')).toContainText(`${SPAM}Deleted since.`);
  await hasAudited(/delete_message.*done.*offset=2 topic=square/);
  await page.keyboard.press('Tab');
  await expect(page.locator('.report :focus'), 'the keyboard goes on in the same report').toHaveCount(1);
  await act(page, /kick .*max/, 'Kick');
  await expect(result).toContainText(/max.* is out of .*square/);
  await hasAudited(/remove_participant.*done.*max/);
  await act(page, /remove .*max/, 'Remove');
  await expect.poll(() => max.state).toBe('disconnected');
  await hasAudited(/users\/remove.*done.*max/);

  await page.getByRole('button', { name: /erase .*max/ }).press('Enter');
  await page.getByLabel('Type the name to confirm').fill('ada');
  await page.keyboard.press('Enter');
  await expectGoodLooks(page, 'people-erase');
  expect(auditLines(cluster).join()).not.toContain('erase');
  await page.getByLabel('Type the name to confirm').fill('max');
  await expect(page.getByRole('button', { name: 'Erase for good' })).toBeEnabled();
  await page.keyboard.press('Enter');
  await expect(result).toContainText(/is erased: 1\sconversation and 1\smessage in a room/);
  await hasAudited(/users\/erase.*done.*max/);

  await act(page, /close the report/, 'Close the report');
  await expect(dashboard.headline).toHaveText('No report waits');
  await hasAudited(/job\/cancel.*done.*serial=\d/);
});

test('looking at a person changes nothing, and writing in their name takes a step', { tag: '@more' }, async ({ chat, cluster, dashboard, page, request }) => {
  await complain(request);
  await chat.serve();
  const [max] = await Promise.all([chat.connect('max'), chat.connect('max'), chat.connect('Maxine')]);
  await max.rpc('send', { channel: 'square', id: 'm-1', data: 'Anybody?' });
  await request.post('/api/conversations/messages', { data: { from: 'bob', room: 'square', text: 'No, max: go away' } });
  const unread = await unreadOf(request, 'max');
  expect(unread).toBeGreaterThan(0);

  await dashboard.open();
  await page.keyboard.type('gp');
  await expect(page.getByLabel('find')).toBeFocused();
  await page.keyboard.type('town\n');
  await expect(page.getByRole('region', { name: 'Rooms' }).getByRole('row')).toHaveText([/room/, /Town Square square\s*3/]);
  await page.getByLabel('find').fill('MAX');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('region', { name: 'People' }).getByRole('row')).toHaveText([/name/, /^max\s*online/, /^Maxine\s*online/]);
  await expectGoodLooks(page, 'people-search');
  await page.getByRole('link', { name: 'max', exact: true }).press('Enter');
  await expect(dashboard.headline).toHaveText(/^max is online, with 2\ssockets/);
  await expect(page.locator('.person-facts')).toContainText(/Blocksnobody.*Is blocked byada.*Stores\d+\sB/);
  await expect(page.getByRole('region', { name: 'Open reports' })).toContainText('He sells drugs.');
  await expect(page.getByRole('region', { name: 'Conversations and rooms' }).getByRole('row')).toHaveText([/chat/, /Town Square/, /with ada.*Psst/]);
  await expectGoodLooks(page, 'people-person');

  await page.getByRole('link', { name: 'their messages' }).press('Enter');
  await expect(page.locator('li[data-offset] .topic-text')).toHaveText([/^max: Cheap/, 'max: Anybody?']);
  await page.goBack();
  await page.getByRole('link', { name: 'Town Square' }).last().press('Enter');
  await expect(dashboard.message('Oh no')).toBeVisible();
  await expectGoodLooks(page, 'people-room');
  await page.getByRole('link', { name: 'search them' }).press('Enter');
  await expect(page.getByLabel('find')).toBeFocused();
  await page.keyboard.type('pills\n');
  await page.getByRole('link', { name: /pills/ }).first().click();
  await expect(page.locator('.chat-tools')).toContainText(/Written by max in this room.*delete the message.*kick.*remove.*erase/);
  await expect(page.getByRole('button', { name: /^Publish/ })).toHaveCount(0);
  await expectGoodLooks(page, 'people-found');
  await act(page, /delete the message/, 'Delete for everybody');
  await expect(page.locator('.chat-tools .act')).toHaveText([/kick/, /remove/, /erase/]);

  await dashboard.open('/messages?as=max&room=square');
  await expect(dashboard.message('Oh no')).toBeVisible();
  await page.keyboard.type('spambazz\n');
  await expect(page).toHaveURL(/room=square/);
  await dashboard.expectLive();
  await expectGoodLooks(page, 'people-guard');
  expect(await unreadOf(request, 'max')).toBe(unread);
  await page.getByRole('button', { name: /^Write in .*max.*’s name/ }).press('Enter');
  await expect(page.getByLabel('Message', { exact: true })).toBeFocused();
  await page.keyboard.type('I am sorry\n');
  await expect(dashboard.messages.locator('.text').last()).toHaveText('I am sorry');
  await expect(dashboard.messages.filter({ hasText: 'bazz' })).toHaveCount(0);
  const written = () => auditLines(cluster).filter((line) => line.includes("write in a person's name"));
  await expect.poll(written).toEqual([expect.stringMatching(/square.*done.*sender=max/)]);
  expect(written().join()).not.toContain('sorry');
});

test('a room named lobby has a locked message field on the first page, which then needs a name', async ({ cluster, dashboard, page, request }) => {
  await cluster.startNodes();
  await expect(await request.put('/api/rooms/lobby/participants/ada')).toBeOK();
  await dashboard.open();
  await expect(page.getByLabel('You only look')).toBeDisabled();
  await dashboard.agreeToWrite();
  await expect(page.getByLabel('Sender')).toBeFocused();
  await dashboard.write('from nobody');
  await expect(page.getByRole('alert')).toContainText('Type the name');
  await expect(dashboard.messages).toHaveCount(0);
});

test('on a room’s own page, only a participant’s name can write, also after a reload', async ({ cluster, dashboard, page, request, expectedConsole }) => {
  expectedConsole.push(/status of 403|ERR_FAILED/);
  page.on('dialog', (dialog) => dialog.accept());
  await cluster.startNodes();
  await expect(await request.put('/api/rooms/square/participants/ada')).toBeOK();
  const writeAs = async (name: string, text: string) => {
    await dashboard.open(`/dm/square?as=${name}`);
    await dashboard.press('Write in a person’s name');
    await page.getByLabel('Message', { exact: true }).fill(text);
    await dashboard.press('Publish');
  };
  await writeAs('ada', 'from inside');
  await expect(dashboard.message('from inside')).toHaveAttribute('data-offset', '1');

  await page.route('**/api/fn/publish', (route) => route.abort());
  await writeAs('stranger', 'from outside');
  await expect(dashboard.message('from outside')).toContainText('pending');
  await dashboard.open('/people');
  const answered = page.waitForResponse('**/api/fn/publish');
  await page.unrouteAll();
  expect((await answered).status()).toBe(403);
  await dashboard.open('/dm/square');
  await expect(dashboard.message('from outside')).toHaveAttribute('data-state', 'refused');
});

test('the role look sees who and how much, no text, and no button', { tag: '@more' }, async ({ chat, cluster, dashboard, page, request }) => {
  await complain(request);
  const url = cluster.url.replace('127.0.0.1', 'wiber.localhost');
  await chat.serve('--bind', '127.0.0.1', '--public-url', url);
  await page.goto(`${url}/?token=${cluster.token('look')}`);
  const pages = { '/reports': 'ada reports max', '/people/person?name=max': 'with ada', '/people?find=squ': 'square', '/dm/square': 'hidden' };
  for (const [path, expected] of Object.entries(pages)) {
    await dashboard.open(url + path);
    await expect(page.getByRole('main')).toContainText(expected);
    expect(await page.content(), path).not.toMatch(/pills|secret<|Psst|drugs|Good morning|Town/);
    await expect(page.locator('.act')).toHaveCount(0);
    await expectGoodLooks(page, `people-look${path.replace(/\W/g, '_')}`);
  }
  await dashboard.open(`${url}/people?find=town`);
  await expect(page.getByRole('region', { name: 'Rooms' })).toContainText('No rooms with');
});
