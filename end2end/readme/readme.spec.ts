// Follows the README from top to bottom. Changes only the ports and the folder, to avoid a clash with a developer's own
// running cluster.
//
// The `console` blocks run in one shell. Each command must print the lines below it, where `…` matches any text.
import { spawn } from 'node:child_process';
import { readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ROOT } from '../fixtures/cluster.ts';
import { surviveAKill } from '../fixtures/first_steps.ts';
import { until } from '../fixtures/processes.ts';
import { expect, test } from '../fixtures/test.ts';

const README = readFileSync(join(ROOT, 'README.md'), 'utf8');

const pattern = (line: string) => new RegExp(line.replace(/[$()*+.?[\\\]^{|}]/g, '\\$&').replaceAll('…', '.*'));

test('everything in the README works after ./dev run', async ({ cluster, dashboard, request }) => {
  await cluster.stopGateway('SIGTERM');
  await cluster.startGateway([], [join(ROOT, 'dev'), 'run']);
  await surviveAKill(dashboard);
  expect(await (await request.get('/api/faults')).json()).toMatchObject({ can_allow: true });

  for (const folder of ['node', 'target']) symlinkSync(join(ROOT, folder), join(cluster.folder, folder));
  const env = { ...process.env, WIBER_ADDR: cluster.ports.nodes.map((port) => `127.0.0.1:${port}`).join(',') };
  const shell = spawn('bash', { cwd: cluster.folder, env, detached: true });
  let printed = '';
  for (const stream of [shell.stdout, shell.stderr]) stream.on('data', (text) => (printed += text));
  try {
    for (const [, language, block] of README.replaceAll('http://127.0.0.1:8080', cluster.url).matchAll(/^```(\w+)\n(.*?)^```/gms)) {
      if (language === 'python') writeFileSync(join(cluster.folder, block!.match(/^# (\S+)/)![1]!), block!);
      if (language !== 'console') continue;
      for (const step of block!.split(/^\$ /m).slice(1)) {
        const [command, ...lines] = step.trimEnd().split('\n');
        printed = '';
        shell.stdin.write(`${command}\necho "[exit $?]"\n`);
        const code = await until(`${command} ends`, () => printed.match(/\[exit (\d+)\]/)?.[1], 30_000);
        expect(code, `${command}\n${printed}`).toBe('0');
        for (const line of lines) expect(printed, command).toMatch(pattern(line));
      }
    }
  } finally {
    process.kill(-shell.pid!, 'SIGKILL');
  }

  await dashboard.open('/queues/mails');
  await expect(dashboard.page.getByRole('link', { name: '1 done' })).toBeVisible();
  for (const [, path] of README.matchAll(/`(\/\S*)`/g)) await expect(await request.get(path!)).toBeOK();
});
