/** Tests situations in which a careless handler could wait forever. These tests need no cluster. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Queue, Sleeping } from "wiber";
import { makeJob } from "wiber/testing";
import { logged, until } from "./support.mjs";

const lines = logged();
const children = [new Queue("parts").message(1)];

for (const kind of ["wait", "join"])
  test(`a step cannot await a ${kind} that has begun outside it`, async () => {
    const job = makeJob(null);
    const outside = kind === "wait" ? job.wait("a") : job.join("a", children);
    const steps = [job.step("b", async () => void (await outside)), job.step("c", () => outside)];
    await Promise.all(steps.map((step) => assert.rejects(step, new RegExp(`the ${kind} a is awaited inside`))));
  });

test("a step can await a wait that is over, and a join that does not sleep", async () => {
  const job = makeJob(null, { signals: { a: 7 } });
  const over = job.wait("a");
  await over;
  const detached = job.join("b", children, { wait: false });
  assert.deepEqual(await job.step("c", async () => [(await detached).total, await over]), [1, 7]);
});

test("a step that holds up a sleep is reported", async () => {
  const job = makeJob(null);
  const hidden = (async () => job.wait("reply"))();
  const warned = until(() => lines.some((text) => text.includes("cannot sleep in reply")));
  await job.step("read", () => Promise.race([hidden, warned]));
  await assert.rejects(hidden, Sleeping);
});

test("a timeout can be the time until a date that has passed", async () => {
  assert.equal(await makeJob(null, { signals: { due: null } }).wait("due", { timeoutMs: -5 }), null);
});
