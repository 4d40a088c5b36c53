// The dashboard works through a forwarded port, behind nginx and under a path prefix, and explains the user's role.
import type { Cluster } from '../fixtures/cluster.ts';
import type { Dashboard } from '../fixtures/dashboard.ts';
import { forwardPort, NGINX, NGINX_EXAMPLE, startNginx } from '../fixtures/proxies.ts';
import { expect, test } from '../fixtures/test.ts';

/**
 * Exercises server functions, every kind of socket and every kind of navigation. The Cluster page must already be
 * open at `url`.
 */
async function useEverything(dashboard: Dashboard, url: string): Promise<void> {
  const { page } = dashboard;
  await expect(page).toHaveURL(url);
  await dashboard.startCluster();
  await expect(dashboard.standing('leader')).toHaveCount(1);
  await page.getByRole('link', { name: 'lobby' }).click();
  await expect(page.getByText('A plain topic')).toBeVisible();
  await dashboard.send('<b>not markup</b>');

  const pages = page.getByRole('navigation', { name: 'Pages' });
  await dashboard.go('Explore', 'Terminals');
  await expect(page).toHaveURL(`${url}terminals`);
  await page.reload();
  await expect(dashboard.terminal('n1')).toContainText('INFO');
  await page.keyboard.type('gc');
  await expect(page).toHaveURL(url);
  await expect(pages.getByRole('link', { name: 'Cluster' })).toHaveAttribute('aria-current', 'page');
  const links = await page.locator('a[href]').evaluateAll((all) => all.map((link) => (link as HTMLAnchorElement).href));
  expect(links.filter((link) => !link.startsWith(url))).toEqual([]);
}

/** Restarts the gateway behind nginx, and returns its public URL. Browsers resolve `*.localhost` to loopback. */
async function behindNginx(cluster: Cluster, path: string, location: string): Promise<string> {
  test.skip(!NGINX && process.env.CI !== 'true', 'nginx is not installed');
  const url = `http://wiber.localhost:${cluster.ports.proxy}${path}`;
  await cluster.stopGateway('SIGKILL');
  await cluster.startGateway(['--bind', '127.0.0.1', '--public-url', url]);
  await startNginx(cluster, location);
  return url;
}

test('a forwarded port needs no token', async ({ cluster, dashboard }) => {
  const forwarder = await forwardPort(cluster);
  try {
    const url = `http://localhost:${cluster.ports.proxy}/`;
    await dashboard.open(url);
    await useEverything(dashboard, url);
  } finally {
    forwarder.close();
  }
});

for (const [name, location] of [
  ['the nginx example', NGINX_EXAMPLE],
  ['nginx that removes the prefix and the host', NGINX_EXAMPLE.replace(':8080;', ':8080/;').replace(/.* Host .*/, '')],
] as const) {
  test(`a login link works behind ${name}`, async ({ cluster, dashboard }) => {
    const url = await behindNginx(cluster, '/wiber/', location);
    expect((await fetch(`http://127.0.0.1:${cluster.ports.proxy}/wiber/api/cluster`)).status).toBe(401);
    // Click the link from another site, like a user who received the link in a chat message.
    await dashboard.page.setContent(`<a href="${url}?token=${cluster.token('operate')}">Wiber</a>`);
    await dashboard.page.getByRole('link').click();
    await dashboard.expectLive();
    await useEverything(dashboard, url);
  });
}

test('a user logs in, learns what the role forbids, and logs out', { tag: '@main' }, async ({ cluster, dashboard, page, expectedConsole }) => {
  expectedConsole.push(/status of 40[13]/);
  await page.goto(await behindNginx(cluster, '/', NGINX_EXAMPLE.replace('location /wiber/', 'location /')));
  const logIn = async (token: string) => {
    await page.getByLabel('Token').fill(token);
    await page.getByRole('button', { name: 'Log in' }).click();
  };
  await logIn('wrong');
  await expect(page.getByRole('alert')).toContainText('not valid');
  await logIn(cluster.token('look'));
  await dashboard.expectLive();
  await expect(page.getByText('Your role is look')).toBeVisible();
  await expect(page.getByText('Messages are hidden')).toBeVisible();
  await expect(page.getByRole('button', { name: 'Start the cluster' })).toBeDisabled();
  await expect(dashboard.control('n1', 'start')).toBeDisabled();

  await page.getByRole('link', { name: 'Change role or log out' }).click();
  await page.getByRole('button', { name: 'Log out' }).click();
  await expect(page.getByText('Paste a token')).toBeVisible();
});
