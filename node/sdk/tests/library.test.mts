/** Tests the parts of the TypeScript library that `test_scenarios.py` does not cover. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import * as wiber from "wiber";
import { temporaryCluster } from "wiber/testing";

const { Client, Message, Queue, Worker } = wiber;
wiber.setLogger({ warn() {}, info() {} });

test("import and require give the same library", () => {
  assert.equal(createRequire(import.meta.url)("wiber").Refused, wiber.Refused);
});

test("an exclusive cluster takes over a client with addresses of its own", async (t) => {
  const queue = new Queue("own", { client: new Client("127.0.0.1:1") });
  const early = new Worker(queue, () => "early");
  await temporaryCluster(t, { exclusive: true });
  assert.equal(early.alive, false);
  new Worker(queue, () => "here");
  assert.equal(await (await queue.enqueue("x")).result(), "here");
});

test("data and results keep their types", async (t) => {
  await temporaryCluster(t);
  const echo = new Queue("echo");
  new Worker(echo, (job) => job.data, { concurrency: 8 });
  const values = [
    { a: [1, null, "ü\n"] },
    "7",
    '{"a":1}',
    "",
    Buffer.from([255, 0, 10]),
    Buffer.from("text"),
    null,
    0,
    "😀".repeat(200_000),
  ];
  const jobs = await Promise.all(values.map((value) => echo.enqueue(value, { key: "a b\n%" })));
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), values);
});

test("a handle tells each fate", async (t) => {
  await temporaryCluster(t);
  const [queue, runs] = [new Queue<string>("q", { maxDeliveries: 2, backoffMs: [0] }), [] as string[]];
  const [lost, waiting] = [await queue.enqueue("x", { ttlMs: 10 }), await queue.enqueue("x", { id: "waits" })];
  await queue.enqueue("x", { id: "later", delayMs: 86_400_000 });
  await assert.rejects(waiting.result({ timeoutMs: 1_000 }), /TimedOut.*it is waiting/);
  for (const id of ["later", "later", "waits", "never"]) assert.equal(await queue.job(id).cancel(), id !== "never");
  await assert.rejects(lost.result(), wiber.JobLost);
  new Worker(queue, ({ id, data }) => {
    runs.push(id);
    return { odd: 1n, huge: "x".repeat(2 << 20), due: "due" }[data] ?? assert.fail("out of stock");
  });
  const resultOf = async (id: string, delayMs = 0) => (await queue.enqueue(id, { id, delayMs })).result();
  await assert.rejects(waiting.result(), wiber.JobCancelled);
  await assert.rejects(queue.job("later").result(), wiber.JobCancelled);
  await assert.rejects(queue.job("never").result(), wiber.ResultMissing);
  await assert.rejects(resultOf("fails"), /JobFailed.*out of stock/);
  await assert.rejects(resultOf("odd"), /ResultMissing.*BigInt/);
  await assert.rejects(resultOf("huge"), /ResultMissing.*large/);
  assert.deepEqual([await resultOf("due", 200), await queue.job("due").result()], ["due", "due"]);
  assert.deepEqual(runs, ["fails", "fails", "odd", "huge", "due"]);
});

test("further jobs declare their queue, an id is stored once, and a long job has failed", async (t) => {
  await temporaryCluster(t);
  const [first, second] = [new Queue("first"), new Queue("second", { maxDeliveries: 1 })];
  await first.enqueue(0, { id: "once" });
  new Worker(first, (job) => {
    for (const queue of [first, second]) job.enqueue(queue, "x", { id: "once" });
  });
  for (const data of [1, 2]) await (await first.enqueue(data)).result();
  assert.equal((await second.counts()).waiting, 1);
  new Worker("second", ({ signal }) => sleep(600_000, null, { signal }), { maxRunMs: 200 });
  await assert.rejects(second.job("once").result(), /JobFailed.*more than/);
});

test("lanes, limits and schedules", async (t) => {
  const { client } = await temporaryCluster(t);
  const queue = new Queue<unknown>("q", { lanes: 1, rate: "100/s", laneMaxRunning: 2 });
  await queue.setLane("b", { paused: true, weight: 3 });
  await client.batch(["a.1", "b.1"].map((key) => queue.message(null, { key })));
  assert.deepEqual(
    (await queue.lanes()).map(({ why }) => why),
    ["no_worker", "lane_paused"],
  );
  await queue.cancelKey("a.1");
  assert.deepEqual(
    (await queue.jobs({ state: "waiting" })).map(({ key }) => key),
    ["b.1"],
  );
  await queue.schedule("often", { everyMs: 100, data: { n: 1 } });
  assert.deepEqual(await new Promise((resolve) => new Worker(queue, (job) => resolve(job.data))), { n: 1 });
  for (const name of ["often", "often"]) await queue.unschedule(name);
  await assert.rejects(new Worker(new Queue("q", { rate: "0/s" }), () => {}).ended, /Refused.*a rate is/);
});

test("the log with ids, batches, keys and subscriptions", async (t) => {
  const { client } = await temporaryCluster(t);
  const same = new Message("a.t", 1, { id: "a", key: "k" });
  for (const message of [same, same]) assert.deepEqual(await client.batch([message]), [{ id: "a", offset: 1 }]);
  await assert.rejects(client.batch([new Message("a.t"), same]), /Conflict: already_stored a/);
  await assert.rejects(client.publish("a.t", 2, { key: "k", expectKey: 0 }), wiber.Conflict);
  const numbers = [...Array(2_000).keys()];
  await Promise.all(numbers.map((key) => client.publish("a.t", key, { key })));
  await client.publish("a.t", null, { key: "k", endsKey: true });
  assert.deepEqual(
    [...(await client.table("a.t")).values()].map(({ data }) => data),
    numbers,
  );
  assert.equal(await client.get("a.t", "k"), undefined);
  const [first] = await client.read("a.t", { start: 1, limit: 1 });
  const seen = [];
  for await (const { data } of await client.subscribe("a.*", { start: (first?.logicalTime ?? 0) + 1 })) {
    if (seen.push(data) === numbers.length) break;
  }
  assert.deepEqual(seen, numbers);
  execFileSync("wiber", ["topics", "purge", "a.t", "--before", "100", "--yes"]);
  const back = async (before: number) => (await client.read("a.t", { before, limit: 2 })).map(({ offset }) => offset);
  assert.deepEqual(await Promise.all([103, 101, 100, 0].map(back)), [[101, 102], [100], [], []]);
  await assert.rejects(client.read("a.t", { start: 1, before: 2 }), /only one/);
  const records = await client.subscribe("a.t", { start: 5 });
  await assert.rejects(records.next(), wiber.Skipped);
  assert.equal((await records.next()).value?.offset, 100);
  client.close();
  assert.equal((await records.next()).done, true);
});

test("a script ends by itself, and wrong options reach no node", async (t) => {
  const { addresses } = await temporaryCluster(t);
  const script = `new (require("wiber").Queue)("q").enqueue(1).then((job) => job.state()).then(console.log)`;
  assert.equal(
    execFileSync(process.execPath, ["-e", script], { cwd: import.meta.dirname, encoding: "utf8" }),
    "waiting\n",
  );
  for (const options of [
    { id: "a b" },
    { key: "" },
    { key: {} },
    { delayMs: Number.NaN },
    { headers: { "a\nb": "" } },
    { delay: 1 },
  ]) {
    assert.throws(() => new Message("t", 1, options as wiber.MessageOptions));
  }
  const wrong = { name: "a\n", unique: "", onDuplicate: "replace", maxDelayMs: 1, priority: 3, maxDeliveries: 0 };
  for (const [name, value] of Object.entries(wrong))
    assert.throws(() => new Queue("q").message(1, { [name]: value }), new RegExp(name));
  assert.throws(() => new Message("t", Promise.resolve(1)), /await/);
  await assert.rejects(new Client().table("a.*"), /pattern/);
  t.after(() => assert.rejects(new Client({ addresses, timeoutMs: 100 }).publish("t"), /Unavailable.*wiber up/));
});

test("the trace of a request goes on in its job", async (t) => {
  await temporaryCluster(t);
  new NodeTracerProvider().register();
  const queue = new Queue("q");
  const request = () =>
    trace.getTracer("test").startActiveSpan("request", async (span) => {
      await queue.enqueue(1, { id: "the-same" });
      return span.spanContext().traceId;
    });
  const [first] = [await request(), await request()];
  new Worker(queue, () => trace.getActiveSpan()?.spanContext().traceId);
  assert.equal(await queue.job("the-same").result(), first);
});

test("a worker warns of a misread schedule", async (t) => {
  await temporaryCluster(t);
  t.after(() => wiber.setLogger({ warn() {}, info() {} }));
  const warning = new Promise<string>((end) =>
    wiber.setLogger({ warn: (text) => text.startsWith("the schedule") && end(text), info() {} }),
  );
  new Worker("q", () => {}, { cron: "*/90 * * * *" });
  assert.match(await warning, /^the schedule q: .*--every 90m/);
});
