// Tests that the panic of a program fails the test that started it.
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { BINARIES } from '../fixtures/cluster.ts';
import { test } from '../fixtures/panics.ts';

/** Tokio panics if it may have no threads. */
function provokePanic(): void {
  spawnSync(join(BINARIES, 'wiber-gateway'), { env: { ...process.env, TOKIO_WORKER_THREADS: '0' } });
}

test.fail('a panic fails the test', { tag: '@more' }, () => provokePanic());

test('an expected panic passes', { tag: '@more' }, ({ expectedPanics }) => {
  expectedPanics.push('TOKIO_WORKER_THREADS');
  provokePanic();
});
