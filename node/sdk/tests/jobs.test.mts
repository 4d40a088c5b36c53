/** Tests job details, job names, waiting for jobs, and schedules. `test_jobs.py` tests the same for Python. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import * as wiber from "wiber";
import { temporaryCluster } from "wiber/testing";

const { Queue, Worker } = wiber;
const run = promisify(execFile);
const numbers = (count: number) => [...Array(count).keys()];
wiber.setLogger({ warn() {}, info() {} });

async function until(holds: () => Promise<unknown>): Promise<void> {
  for (const endMs = Date.now() + 60_000; !(await holds()); await sleep(30)) assert(Date.now() < endMs, `${holds}`);
}

test("a record has each attempt with its worker and its whole error", async (t) => {
  await temporaryCluster(t);
  class NoStock extends Error {}
  const queue = new Queue("q");
  const job = await queue.enqueue([1], { name: "send mail", maxDeliveries: 1 });
  const failing = new Worker(queue, () => Promise.reject(new NoStock(`first ${"ü".repeat(500_000)} last`)));
  await assert.rejects(job.result(), { kind: "NoStock", message: /dead: NoStock.{0,8}: first.*last\n +at /s });
  await failing.stop();
  new Worker(queue, ({ name }) => ({ name }), { name: "second one", version: "1.2" });
  assert.deepEqual([await job.retry(), await job.result(), await job.retry()], [true, { name: "send mail" }, false]);
  const { state, data, result, attempts } = (await job.get()) ?? assert.fail();
  assert.deepEqual([state, data, result], ["done", [1], { name: "send mail" }]);
  assert(attempts[0]?.worker.endsWith(`:${process.pid}`) && attempts[0].errorKind === "NoStock");
  assert.deepEqual([attempts[1]?.worker, attempts[1]?.workerVersion], ["second one", "1.2"]);
  assert.equal(`${attempts[1]?.workerHost}:${process.pid}`, attempts[0]?.worker);
  assert.equal((await queue.job("never").get()) ?? (await new Queue("none").job("never").state()), undefined);
});

test("a job enqueues its successor", async (t) => {
  const { client } = await temporaryCluster(t);
  const [unique, delayMs] = ["poll", 600_000];
  for (const queue of [new Queue<number>("a"), new Queue<number>("b", { keepResultMs: 0 })]) {
    const first = await queue.enqueue(0, { unique, delayMs });
    const [kept] = await client.batch([queue.message(0, { unique })]);
    assert.deepEqual(kept, { id: first.id, offset: undefined, duplicate: true });
    const second = await queue.enqueue(3, { unique, onDuplicate: "replace", delayMs, maxDelayMs: 500 });
    await assert.rejects(first.result(), { name: "JobCancelled", successor: second.id });
    new Worker(queue, (job) => job.data && job.enqueue(queue, job.data - 1, { unique }));
    await until(async () => (await queue.counts()).done === 4);
  }
});

test("an invalid successor makes its job dead at once", async (t) => {
  await temporaryCluster(t);
  const [queue, ordered] = [new Queue("q", { maxDeliveries: 2 }), new Queue("ordered", { order: "key" })];
  const job = await queue.enqueue(0);
  new Worker(queue, (job) => job.enqueue(ordered, 0, { key: "k", priority: 1 }));
  await assert.rejects(job.result(), { name: "JobFailed", message: /bad_priority/ });
  assert.equal((await job.get())?.attempts.length, 1);
});

test("many jobs pass a duplicate that refuses a batch", async (t) => {
  const { client } = await temporaryCluster(t);
  const queue = new Queue("q");
  const [known, twice] = [queue.message("a", { id: "known" }), queue.message(0, { id: "twice" })];
  for (const duplicate of [false, true]) assert.equal((await queue.enqueue("a", { id: "known" })).duplicate, duplicate);
  for (const other of [queue.message(0), twice]) await assert.rejects(client.batch([other, known]), { index: 1 });
  const [a, b] = await client.batch([queue.message(0), queue.message(0, { id: "b" })]);
  assert.deepEqual([a?.offset, b?.offset], [2, 3]);
  const large = Buffer.alloc(900_000);
  const jobs = await queue.enqueueMany([...numbers(1_100), known, twice, twice, large, large, large]);
  assert.equal(`${jobs.flatMap((job, at) => (job.duplicate ? [at] : []))}`, "1100,1102");
  const error = await queue.enqueueMany([...numbers(1_001), queue.message("b", { id: "known" })]).catch((of) => of);
  assert.deepEqual([error.index, error.enqueued.length, (await queue.counts()).waiting], [1_001, 1_000, 2_107]);
});

test("jobs are searched and steered by a filter, under ten thousand waits", async (t) => {
  await temporaryCluster(t);
  const queue = new Queue("q");
  assert.deepEqual(await queue.search(), []);
  const jobs = await queue.enqueueMany(numbers(10_000), { name: "bulk" });
  const ends = Promise.all(jobs.map((job) => job.result().catch((error) => error.name)));
  await queue.enqueue("an invoice", { id: "later", delayMs: 600_000 });
  const found = await queue.search({ name: "bulk", limit: 1_100, since: new Date(0) });
  assert.deepEqual([found.length, found[0]?.text, found.at(-1)?.text], [1_100, "9999", "8900"]);
  assert.equal((await queue.search({ find: "INVOICE" }))[0]?.state, "delayed");
  await assert.rejects(queue.cancelMatching({ key: undefined }), /a value for each/);
  // Do not expect the exact count. On a slow machine, a part of the cancellation can be retried at another node, and
  // the jobs of that part are then missing from the count.
  assert((await queue.cancelMatching({ name: "bulk" })).count > 1_000);
  assert.equal((await queue.retryMatching({ state: "delayed" })).count, 1);
  assert.deepEqual(new Set(await ends), new Set(["JobCancelled"]));
});

test("a wait can come first, and keeps its process alive only while it is pending", async (t) => {
  await temporaryCluster(t);
  const script = `
    const queue = new (require("wiber").Queue)("q");
    const wait = (id, timeoutMs) => queue.job(id).result({ ahead: true, timeoutMs }).catch((error) => error.name);
    (async () => console.log(await wait("never", 50), await wait("a"), await wait("a", 1e9)))();`;
  const program = run(process.execPath, ["-e", script], { cwd: import.meta.dirname, timeout: 60_000 });
  const queue = new Queue("q", { maxDeliveries: 1 });
  await assert.rejects(queue.job("a").result({ ahead: true, timeoutMs: 1_500 }), wiber.TimedOut);
  const [job, failing] = [await queue.enqueue(0, { id: "a", name: "mail" }), new Worker(queue, () => assert.fail())];
  assert.equal((await program).stdout, "TimedOut JobFailed JobFailed\n");
  await failing.stop();
  new Worker(queue, ({ name }) => name);
  await until(() => job.retry());
  assert.equal(await job.result(), "mail");
  await queue.enqueue(0, { id: "later", delayMs: 600_000 });
  assert.equal((await queue.jobs({ state: "delayed" }))[0]?.id, "later");
});

test("a schedule belongs to its queue", async (t) => {
  await temporaryCluster(t);
  const [mails, reports, cron] = [new Queue("mails"), new Queue("reports"), "@yearly"];
  await mails.schedule("nightly", { cron, data: 7, jobName: "the digest" });
  await reports.schedule("nightly", { cron });
  await mails.pauseSchedule("nightly");
  new Worker(mails, (job) => [job.name, job.data]);
  const job = await mails.runSchedule("nightly");
  assert.deepEqual(await job.result(), ["the digest", 7]);
  const [paused] = await mails.schedules();
  assert.deepEqual([paused?.paused, paused?.runs[0]?.jobId], [true, job.id]);
  await mails.resumeSchedule("nightly");
  await reports.unschedule("nightly");
  const [left] = await mails.schedules();
  assert.deepEqual([left?.jobName, left?.paused, await reports.schedules()], ["the digest", false, []]);
});

test("a deleted queue comes back whole", async (t) => {
  const { client, url } = await temporaryCluster(t);
  const [queue, first] = [new Queue("q", { order: "key" }), new Queue("first")];
  const work = () => new Worker(queue, () => {}, { cron: "@yearly" }) && queue.enqueue(0).then((job) => job.result());
  await queue.enqueue(0);
  new Worker(first, (job) => job.enqueue(queue, 0));
  for (const use of [
    () => queue.enqueue(0),
    () => client.batch([queue.message(0, { id: 1 })]),
    () => first.enqueue(0).then((job) => job.result()),
    work,
    () => until(async () => (await queue.schedules()).length),
  ]) {
    await run("wiber", ["topics", "delete", "q", "--yes"]);
    await use();
    assert.match(await (await fetch(new URL("/api/queues/q", url))).text(), /"retention":"done".*"order":"key"/);
  }
});

test("a unique name selects only its job", async (t) => {
  await temporaryCluster(t);
  const queue = new Queue("q");
  const [first, tenth] = [await queue.enqueue(0, { unique: "r 1" }), await queue.enqueue(0, { unique: "r 10" })];
  assert.equal((await queue.search({ unique: "r 1" })).map((job) => job.id).join(), first.id);
  assert.equal((await queue.cancelMatching({ unique: "r 1" })).count, 1);
  assert.deepEqual([await first.state(), await tenth.state()], ["cancelled", "waiting"]);
  assert(await tenth.cancel({ kill: true }));
});
