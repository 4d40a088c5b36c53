// Tests that the player plays the recordings that released dashboards have saved.
import { join } from 'node:path';
import { ROOT } from '../fixtures/cluster.ts';
import { Player } from '../fixtures/player.ts';
import { expect, test } from '../fixtures/test.ts';

for (const release of ['75adc23c', '13e8c139']) {
  test(`a failover that ${release} has recorded plays`, { tag: '@more' }, async ({ dashboard, page }) => {
    const player = new Player(page);
    await dashboard.open('/lessons');
    await player.openFile(join(ROOT, `node/tests/released/${release}-recording.wiber`));
    await player.slider.press('Home');
    await expect(dashboard.headline).toContainText('3 of 3 alive');
    await expect(async () => {
      await player.slider.press('Shift+ArrowRight');
      expect(await player.deck.getByRole('status').textContent()).toContain('leads term');
    }).toPass({ timeout: 30_000 });
    await expect(dashboard.headline).toContainText('2 of 3 alive');
    await player.follow('Timeline');
    await expect(page.locator('.diagram')).toBeVisible();
    await player.follow('Elections');
    await expect(page.getByText(/^step 1 of/)).toBeVisible();
  });
}
