/** Tests that the library calls the methods that a program overrides. `test_overriding.py` tests the same for Python. */

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, type JobOptions, type Message, Queue, use } from "wiber";
import { temporaryCluster } from "wiber/testing";

const cluster = await temporaryCluster();
after(() => cluster.stop());

test("enqueue calls overridden methods, and the middleware surrounds the commit once", async (t) => {
  const calls: unknown[] = [];
  class Watching extends Client {
    override batch(messages: Message[]) {
      calls.push("batch");
      return super.batch(messages);
    }
  }
  class Tenants extends Queue {
    override message(data: unknown, options?: JobOptions) {
      return super.message(data, { ...options, headers: { tenant: "acme" } });
    }
  }
  t.after(use({ enqueue: (job, next) => next().then(() => calls.push(job.headers.tenant)) }));
  const queue = new Tenants("tenants", { client: new Watching() });
  for (const _ of "12") calls.push((await queue.enqueue(1, { id: "a" })).duplicate);
  assert.deepEqual(calls, ["batch", "acme", false, "batch", "acme", true]);
});

test("a task's enqueue keeps its data from an overridden message", async () => {
  class Wrapping extends Queue {
    override message(data: unknown, options?: JobOptions) {
      return super.message({ data }, options);
    }
  }
  const job = await new Wrapping("wrapping").task("task", (_: number) => {}).enqueue(1);
  assert.equal((await job.get())?.data, 1);
});
