/** Tests that the panic of a program fails the test that started it. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { expectedPanics } from "./panics.mjs";

/** Tokio panics if it may have no threads. */
function provokePanic(): void {
  assert.ifError(spawnSync("wiber-gateway", { env: { ...process.env, TOKIO_WORKER_THREADS: "0" } }).error);
}

test("a panic fails the test with its message", () => {
  if (process.env.WIBER_TEST_PROVOKES_PANIC) return provokePanic();
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined, WIBER_TEST_PROVOKES_PANIC: "1" };
  const words = ["--test-reporter=tap", fileURLToPath(import.meta.url)];
  const { stdout } = spawnSync(process.execPath, words, { env, encoding: "utf8" });
  assert.match(stdout, /^not ok 1 .*^ok 2 /ms);
  assert.match(stdout, /unexpected panic: wiber-gateway .*TOKIO_WORKER_THREADS/);
});

test("an expected panic passes", () => {
  expectedPanics.push("TOKIO_WORKER_THREADS");
  provokePanic();
});
