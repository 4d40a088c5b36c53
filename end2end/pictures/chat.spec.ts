// Takes the picture of the example chat: Ada's desktop beside Bob's phone.
import { join } from 'node:path';
import { expect } from '@playwright/test';
import { PHONE, test } from '../fixtures/chat.ts';
import { ROOT } from '../fixtures/cluster.ts';

const HEIGHT = 600;

test.use({ deviceScaleFactor: 1.5, viewport: { width: 1260, height: HEIGHT + 4 } });

test('the example chat', async ({ device, page }) => {
  const ada = await device('ada', { viewport: { width: 860, height: HEIGHT } });
  const bob = await device('bob', { ...PHONE, viewport: { width: 360, height: HEIGHT }, colorScheme: 'dark' });
  const grace = await device('grace');

  await ada.startConversation('assistant');
  await ada.write('What should I pack?');
  await expect(ada.page.locator('.preview')).toContainText('You wrote');
  await grace.startConversation('ada');
  await grace.write('Are you in the office tomorrow?');
  await grace.write('I still have your book');
  await bob.startConversation('ada');
  await bob.write('Lunch at noon?');
  await ada.open('bob');
  await ada.write('Yes, at the usual place');

  await ada.startGroup('Sunday hike', ['bob', 'grace']);
  for (const tab of [bob, grace]) await tab.open('Sunday hike');
  const lines = [
    [ada, 'Shall we walk to the lake on Sunday?'],
    [grace, 'Yes! The forecast says sun all day, and the café by the shore is open again.'],
    [bob, 'Count me in'],
    [bob, 'There is a train at 9:12'],
    [ada, 'Perfect. I’ll bring the cake.'],
  ] as const;
  for (const [at, [tab, text]] of lines.entries()) {
    await tab.write(text);
    for (const each of [ada, bob, grace]) await expect(each.messages).toHaveCount(at + 1);
  }
  await ada.choose('train', '👍');
  for (const tab of [bob, grace]) await tab.choose('cake', '❤️');

  const pictures = [];
  for (const { page, reactions } of [ada, bob]) {
    await expect(reactions).toHaveText(['👍 1', '❤️ 2']);
    await expect(page.locator('#subtitle')).toHaveText('3 people');
    await page.locator('#title').click();
    const source = `data:image/png;base64,${(await page.screenshot()).toString('base64')}`;
    pictures.push(`<img src="${source}" height="${HEIGHT}" style="border: 2px solid #8b93a1; border-radius: 16px">`);
  }
  await page.setContent(`<body style="margin: 0; display: flex; justify-content: space-between">${pictures.join('')}`);
  await page.screenshot({ path: join(ROOT, 'docs/pictures/chat.png'), omitBackground: true });
});
