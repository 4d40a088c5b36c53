/**
 * The TypeScript half of `test_steps_across.py`. With the argument `parent`, runs the parent job. Otherwise sends
 * the parent's signals and runs its child jobs.
 */

import assert from "node:assert/strict";
import { type Job, Queue, Worker } from "wiber";

const VALUES = ["", "7", "é\n", 1.5, false, { a: [1, null, "é"] }, Buffer.from([0, 255])];
const [parents, children] = [new Queue(`${process.env.QUEUE}`), new Queue(`${process.env.QUEUE}-children`)];

async function parent(job: Job): Promise<string> {
  const first = await job.step("first", () => "typescript");
  for (const [at, value] of [...VALUES, null].entries())
    assert.deepEqual(await job.step(`step ${at}`, () => (first === "typescript" ? value : "again")), value);
  const joined = await job.join(
    "all é",
    VALUES.map((value) => children.message(value)),
  );
  assert.deepEqual(await joined.results(), VALUES);
  for (const [at, value] of [...VALUES, true].entries()) assert.deepEqual(await job.wait(`signal ${at}`), value);
  return first;
}

if (process.argv[2] === "parent") {
  new Worker(parents, parent);
} else {
  for (const [at, value] of [...VALUES, undefined].entries()) await parents.job("order").signal(`signal ${at}`, value);
  new Worker(children, (job) => job.data);
}
