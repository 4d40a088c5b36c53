// Configuration of the browser tests. They use the Chromium that `./dev` has chosen, or else an installed one, and keep
// the traces of failed tests.
import { existsSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { defineConfig } from '@playwright/test';

const installed = [
  process.env.WIBER_CHROMIUM,
  '/usr/bin/chromium',
  '/usr/bin/chromium-browser',
  '/usr/bin/google-chrome',
].find((path) => path && existsSync(path));

// The settings for projects without a browser. Run one test at a time, because each test loads the whole machine.
const live = { testDir: 'live', workers: 1, timeout: 600_000, use: { trace: 'off' } } as const;

export default defineConfig({
  outputDir: 'test-results',
  globalSetup: './fixtures/run_folder.ts',
  forbidOnly: process.env.CI === 'true',
  fullyParallel: true,
  // Each worker runs three nodes, a gateway and a browser.
  workers: Math.max(2, Math.floor(availableParallelism() / 4)),
  retries: 0,
  // These timeouts only end a test that hangs.
  timeout: 240_000,
  expect: { timeout: 30_000 },
  reporter: [['list'], ['html', { open: 'never' }]],
  use: {
    browserName: 'chromium',
    viewport: { width: 1440, height: 900 },
    locale: 'en-GB',
    screenshot: 'only-on-failure',
    // Leave snapshots out of traces, because they copy the whole page at every step, which is slow. `--trace on`
    // enables them.
    trace: { mode: 'retain-on-failure', screenshots: false, snapshots: false },
    launchOptions: {
      executablePath: installed,
      args: [
        '--disable-background-networking',
        '--disable-component-update',
        '--disable-sync',
        '--no-default-browser-check',
        '--no-first-run',
        ...(process.getuid?.() === 0 ? ['--no-sandbox'] : []),
      ],
    },
  },
  projects: [
    { name: 'browser', testDir: 'tests' },
    { name: 'readme', testDir: 'readme' },
    { name: 'leptos', testDir: 'leptos' },
    { name: 'page-bench', testDir: 'bench', workers: 1 },
    { name: 'live', ...live },
    { name: 'live-trials', ...live, testMatch: ['*.spec.ts', '*.trial.ts'] },
    { name: 'live-bench', ...live, testMatch: '*.bench.ts' },
    { name: 'upgrade', ...live, testMatch: '*.upgrade.ts' },
    { name: 'installed', testDir: 'installed' },
    { name: 'site', testDir: 'site' },
    { name: 'pictures', testDir: 'pictures', workers: 1 },
  ],
});
