/** Tasks, middleware, hooks, stopping and the helpers for tests. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { SpanKind, SpanStatusCode } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { Defer, InvalidData, type Job, type Middleware, Queue, Reject, serveProbes, use, Worker } from "wiber";
import { capture, makeJob, temporaryCluster } from "wiber/testing";
import { z } from "zod";
import { logged, until } from "./support.mjs";

const { client, stop } = await temporaryCluster();
after(stop);
const TWICE = { maxDeliveries: 2, backoffMs: [0] };

test("each job reaches its task, with data that fits", async () => {
  const [queue, lines, at] = [new Queue("routes", TWICE), logged(), new Date(0)];
  const schema = z.object({ at: z.coerce.date() });
  const year = queue.task("year", (data) => ({ ...data, year: data.at.getUTCFullYear() }), { schema });
  const echo = queue.task("echo", (data: unknown = "default") => data);
  const lossy = queue.task("lossy", () => ({ seen: new Set() }));
  new Worker(queue, [year, echo, lossy]);
  assert.deepEqual(await (await year.enqueue({ at })).result(), { at: at.toJSON(), year: 1970 });
  const echoes = await echo.enqueueMany(["7", null, undefined]);
  assert.deepEqual(await Promise.all(echoes.map(({ id }) => echo.job(id).result())), ["7", null, "default"]);
  await assert.rejects((await lossy.enqueue()).result(), /ResultMissing.*result.seen is of the class Set/);
  for (const name of ["year", "new"])
    await assert.rejects((await queue.enqueue({ at: "?" }, { name })).result(), /JobFailed/);
  assert.match(lines.join("\n"), /^error .*\(year\) of routes is dead after attempt 2: InvalidData: .*data.at/m);
  assert.match(lines.join("\n"), /^error .*\(new\) of routes is dead after attempt 2: UnknownTask/m);
  assert.throws(() => new Worker("other", [year]), /belongs to routes/);
  assert.throws(() => new Worker(queue, [echo, queue.task("echo", () => {})]), /two tasks/);
  assert.throws(() => new Worker(queue, echo), /in a list/);
});

test("the data of another version gets further attempts, and a loss is warned of", async () => {
  const [queue, lines] = [new Queue("versions", TWICE), logged()];
  const strict = queue.task("strict", () => {}, { schema: z.strictObject({ kind: z.enum(["a"]) }) });
  const loose = queue.task("loose", () => {}, { schema: z.object({}) });
  new Worker(queue, [strict, loose]);
  for (const data of [{}, { kind: "b" }, { kind: "a", more: 1 }])
    await assert.rejects((await queue.enqueue(data, { name: "strict" })).result(), /JobFailed/);
  assert.equal(lines.filter((text) => text.includes("is dead after attempt 2")).length, 3);
  await (await queue.enqueue({ more: 1 }, { name: "loose" })).result();
  queue.task("any", () => {}, { schema: z.any() }).message({ at: new Date() });
  queue.task("bare", (_: unknown) => {}).message([new (class Point {})()]);
  queue.task("fine", () => {}, { schema: z.object({ at: z.coerce.date() }) }).message({ at: new Date() });
  const losses = lines.flatMap((text) => /without its (.*);/.exec(text)?.[1] ?? []);
  assert.deepEqual(losses, ["property more", "class Date", "class Point"]);
});

test("a timeout shows the error with which its handler has ended", async () => {
  const queue = new Queue("overrun", { maxDeliveries: 1 });
  async function slowCall(job: Job) {
    await until(() => job.signal.aborted);
    throw new Error("aborted");
  }
  new Worker(queue, slowCall, { maxRunMs: 20 });
  await assert.rejects((await queue.enqueue(1)).result(), /TimedOut.*slowCall/s);
});

test("a text that comes only in Base64 is text", async () => {
  const { decoded } = await import(new URL("../typescript/dist/forms/message.js", import.meta.url).href);
  const bodies = [
    ["text/plain", "YQA="],
    ["application/json", "MQ=="],
    ["image/png", "YQA="],
    ["", "/w=="],
  ];
  assert.deepEqual(
    bodies.map(([type, data]) => decoded(type, "", data)),
    ["a\0", 1, Buffer.from("a\0"), Buffer.of(255)],
  );
});

test("a task refuses what a queue only warns of", async () => {
  const [lines, queue, ended] = [logged(), new Queue("changes", { rate: "20/60" }), [] as Job[]];
  const any = queue.task("any", (_: unknown, job) => ended.push(job));
  const values = [new Date(), new Map(), Number.NaN, Buffer.from("x"), undefined, new Error(), () => {}, client];
  for (const value of values) await assert.rejects(any.enqueue({ a: [value] }), /InvalidData.*data\.a\[0\] is/);
  for (const value of values.slice(0, -1)) for (const _ of "12") queue.message({ a: [value] });
  assert.equal(lines.filter((text) => text.startsWith("warn in changes, data.a[0]")).length, values.length - 1);
  await assert.rejects(queue.task("date", () => {}, { schema: z.date() }).enqueue(new Date()), InvalidData);
  const later = queue.task("later", () => {}, { schema: z.number().refine(async (n) => n > 0) });
  await assert.rejects(later.enqueueMany([1, 0]), InvalidData);
  assert.equal((await queue.counts()).waiting, 0);
  for (const work of [[any], (job: Job) => ended.push(job)]) {
    const worker = new Worker(queue, work);
    await (await any.enqueue(1)).result();
    await worker.stop();
  }
  assert.throws(() => ended[0]?.publish("late"), /has ended/);
  ended.at(-1)?.publish("late");
  assert.match(lines.join("\n"), /warn the rate 20\/60 has no unit.*warn [^\n]*its message to late is not stored/s);
});

test("middleware carries a context through each kind of enqueue", async (t) => {
  const [queue, user] = [new Queue("middleware", { maxDeliveries: 1 }), new AsyncLocalStorage<string | undefined>()];
  const remove = use({
    async enqueue(job, next) {
      await sleep(1);
      job.headers.user = user.getStore() ?? assert.fail("no user");
      if (job.headers.user !== "forgotten") await next();
    },
    attempt: (job, next) => user.run(job.headers.user, next),
  });
  t.after(remove);
  t.after(use({ attempt: async (_, next) => void next() }));
  const who = queue.task("who", () => user.getStore());
  const parent = queue.task("parent", (id: string, job) => job.enqueue(who.message(undefined, { id })));
  const fails = queue.task("fails", () => assert.fail("at once"));
  new Worker(queue, [who, parent, fails]);
  await user.run("ada", async () => {
    await (await parent.enqueue("a")).result();
    await client.batch([who.message(undefined, { id: "b" })]);
    await assert.rejects((await fails.enqueue()).result(), /at once/);
  });
  for (const id of "ab") assert.equal(await who.job(id).result(), "ada");
  await assert.rejects(queue.enqueueMany([1]), /no user/);
  await assert.rejects(
    user.run("forgotten", () => who.enqueue()),
    /has not called next/,
  );
});

const ATTEMPTS: [string, Middleware["attempt"], RegExp][] = [
  ["forgets next fails the attempt", () => {}, /JobFailed.*has not called next/],
  ["does not await next hides no error", (_, next) => [next(), sleep(20)][1], /JobFailed.*broken/],
  ["returns a value skips the handler", () => "cached", /^cached$/],
  ["catches the error ends the job", (_, next) => next().catch(() => {}), /^null$/],
  ["awaits and drops the error ends the job", (_, next) => (async () => await next())().catch(() => {}), /^null$/],
];
for (const [at, [title, attempt, outcome]] of ATTEMPTS.entries())
  test(`middleware that ${title}`, async (t) => {
    t.after(use({ attempt }));
    const task = new Queue(`layer-${at}`).task("t", () => Promise.reject(new Error("broken")));
    const worker = new Worker(new Queue(task.queue.name, TWICE), [task]);
    t.after(() => worker.stop());
    assert.match(`${await (await task.enqueue()).result().catch(String)}`, outcome);
  });

test("a task refuses a second argument", async () => {
  const add = new Queue("arguments").task("add", (n: number) => n);
  await assert.rejects(add.enqueue(1, 2 as never), /takes one value/);
});

test("a task's message is not taken for data", async () => {
  const task = new Queue("wrapped").task("t", () => {}, { schema: z.unknown() });
  await assert.rejects(task.queue.enqueue(task.message(1)), /queue.enqueueMany/);
  await assert.rejects(task.enqueueMany([task.message(1)]), /queue.enqueueMany/);
});

test("the error for an unknown option gives a hint only where that fits", () => {
  const define = (options: object) => () => new Queue("options").task("t", () => {}, options);
  assert.throws(define({ attempts: 3 }), /no option attempts; .*maxDeliveries$/);
  assert.throws(define({ backoffMs: [1] }), /no option backoffMs; .*of the queue$/);
  assert.throws(define({ maxRun: 1 }), /no option maxRun; times are milliseconds/);
  assert.throws(define({ colour: 1 }), /no option colour$/);
});

test("a cron is refused for a task that needs data", () => {
  // @ts-expect-error: the types refuse it, too
  assert.throws(() => new Queue("needy").task("t", () => {}, { cron: "@daily", schema: z.number() }), /without data/);
});

test("a cron warns that its jobs lack the task's priority", () => {
  const lines = logged();
  new Queue("urgent").task("t", () => {}, { cron: "@daily", priority: 1 });
  assert.match(lines.join(), /warn .*priority 0/);
});

test("a wrong cron names its task", async () => {
  const task = new Queue("wrong").task("tidy", () => {}, { cron: "nightly" });
  await assert.rejects(new Worker(task.queue, [task]).ended, { code: "bad_schedule", message: /tidy of wrong/ });
});

test("a job sees neither the context of an earlier job, nor that of the worker's creator", async () => {
  const [queue, user] = [new Queue<string>("contexts"), new AsyncLocalStorage<string>()];
  const jobs = await queue.enqueueMany([..."abcdef"]);
  const handle = (job: Job<string>) => [user.getStore(), user.enterWith(job.data)][0];
  user.run("creator", () => new Worker(queue, handle, { concurrency: 3 }));
  for (const job of jobs) assert.equal(await job.result(), null);
});

test("the last failure runs each hook, and no report has the objects of the error", async (t) => {
  const [queue, lines, calls] = [new Queue("hooks", TWICE), logged(), [] as unknown[]];
  const config = { token: "SECRET" };
  const error = Object.assign(new Error("refused", { cause: { config, message: "inner" } }), { config, status: 429 });
  const handle = (_: null, job: Job) => calls.push(job.isLastAttempt) && Promise.reject(error);
  const task = queue.task("t", handle, { onDead: () => calls.push("task") && assert.fail("broken hook") });
  t.after(use({ onDead: (_, thrown) => calls.push(thrown) }));
  new Worker(queue, [task], { onDead: () => sleep(10).then(() => calls.push("worker")) });
  const stored = await (await task.enqueue(null)).result().catch(String);
  assert.deepEqual(calls, [false, true, "task", "worker", error]);
  assert.match(lines.join("\n"), /^warn .*attempt 1.*^error .*is dead.*status: 429.*inner.*^error .*broken hook/ms);
  assert.doesNotMatch(`${stored} ${lines}`, /SECRET/);
});

test("a task's cron has the task's limits", async () => {
  const [queue, options] = [new Queue("cron"), { cron: "0 3 29 2 *", maxDeliveries: 1, maxRunMs: 50 }];
  const handle = (_: undefined, { signal }: Job) => sleep(600_000, null, { signal });
  const worker = new Worker(queue, [queue.task("nightly", handle, { ...options, schema: z.undefined() })]);
  await until(() => worker.joined);
  await assert.rejects((await queue.runSchedule("nightly")).result(), /more than 50 ms/);
});

test("after the grace time jobs go back without losing an attempt, and the probes follow", async (t) => {
  const [queue, seen] = [new Queue<boolean>("grace", { maxDeliveries: 1 }), [] as Job[]];
  const handle = (job: Job<boolean>) =>
    seen.push(job) && (job.data ? sleep(600_000, null, { signal: job.signal }) : new Promise(() => {}));
  const worker = new Worker(queue, handle, { concurrency: 2 });
  const { port, close } = await serveProbes(0, { host: "127.0.0.1", workers: [worker] });
  t.after(close);
  const status = async (path: string) => (await fetch(`http://127.0.0.1:${port}/${path}`)).status;
  const probe = async () => `${await status("alive")} ${await status("ready")}`;
  const jobs = await queue.enqueueMany([true, false]);
  await until(async () => seen.length === 2 && (await probe()) === "200 200");
  void worker.stop();
  assert.deepEqual([await probe(), seen[0]?.stopping, seen[0]?.signal.aborted], ["200 503", true, false]);
  await worker.stop({ graceMs: 10 });
  assert.deepEqual([await probe(), seen[1]?.signal.reason.name], ["503 503", "WorkerStopped"]);
  new Worker(queue, (job) => job.attempt);
  for (const job of jobs) assert.equal(await job.result(), 1);
});

test("a capture lists what a task has enqueued, and stores nothing", async () => {
  const queue = new Queue("captured");
  const send = queue.task("send", (to: string) => to, { priority: 1 });
  const order = queue.task("order", (to: string, job) => job.enqueue(send.message(`${to} ${job.attempt}`)));
  const enqueued = await capture(async () => {
    order("ada", makeJob(null, { attempt: 3 }));
    const job = await order.enqueue("bob", { delayMs: 5 });
    for (const ask of [() => job.result(), () => queue.pause()]) await assert.rejects(ask, /during capture/);
  });
  assert.deepEqual(enqueued, [
    { queue: "captured", name: "send", data: "ada 3", options: { priority: 1 } },
    { queue: "captured", name: "order", data: "bob", options: { delayMs: 5 } },
  ]);
  assert.throws(() => order("ada"), /inside capture/);
  assert.deepEqual(new Set(Object.values(await queue.counts())), new Set([0]));
});

test("an attempt's span is a child of the producer's, and a deferral is no error", async () => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const errors = [new Defer(0), new Reject("no")];
  const task = new Queue("traced").task("t", () => Promise.reject(errors.shift()));
  const { id } = await task.enqueue();
  new Worker(task.queue, [task]);
  await until(() => exporter.getFinishedSpans().length >= 3);
  const spans = exporter.getFinishedSpans().toSorted((a, b) => a.status.code - b.status.code);
  const parent = spans[0]?.spanContext().spanId;
  assert.deepEqual(
    spans.map((of) => [of.name, of.kind, of.status.code, of.attributes["error.type"], of.parentSpanContext?.spanId]),
    [
      ["send traced", SpanKind.PRODUCER, SpanStatusCode.UNSET, undefined, undefined],
      ["process traced", SpanKind.CONSUMER, SpanStatusCode.UNSET, undefined, parent],
      ["process traced", SpanKind.CONSUMER, SpanStatusCode.ERROR, "Reject", parent],
    ],
  );
  for (const { attributes } of spans) assert.equal(attributes["messaging.message.id"], id);
});
