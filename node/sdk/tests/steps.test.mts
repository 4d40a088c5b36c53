/** Tests steps, progress, waits and joins, including their misuse by a handler. */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { createInterface } from "node:readline";
import { after, describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { SpanStatusCode } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import {
  Client,
  Defer,
  type Handler,
  type Job,
  JobCancelled,
  type JobHandle,
  Queue,
  type QueueOptions,
  Reject,
  Retry,
  Sleeping,
  TooLarge,
  use,
  Worker,
  type WorkerOptions,
} from "wiber";
import { capture, makeJob, temporaryCluster } from "wiber/testing";
import { z } from "zod";
import { logged, until } from "./support.mjs";

const { addresses, stop } = await temporaryCluster();
after(stop);
const lines = logged();
const PATIENCE_MS = 120_000;
const newQueue = (options?: QueueOptions) => new Queue(randomUUID(), { maxDeliveries: 3, backoffMs: [0], ...options });
const logOf = ({ queue }: JobHandle) => lines.filter((text) => text.includes(queue)).join("\n");
const sleepsIn = (job: JobHandle, name: string) => until(async () => (await job.get())?.sleepsIn?.name === name);
const textsOf = async (queue: Queue) => (await queue.search()).map(({ text }) => text).sort();

/** Starts a worker that runs until the test ends, and enqueues one job for it. */
function start(t: TestContext, handler: Handler, options?: WorkerOptions, queue = newQueue()): Promise<JobHandle> {
  const worker = new Worker(queue, handler, options);
  t.after(() => worker.stop({ graceMs: 0 }));
  return queue.enqueue(null);
}

async function run(...all: Parameters<typeof start>): Promise<unknown> {
  return (await start(...all)).result(PATIENCE_MS);
}

/**
 * Returns a queue that connects through a proxy. The proxy drops the first line from the node that starts with
 * `answer`. It then runs `meanwhile` and closes the connection.
 */
async function losing(t: TestContext, answer: string, meanwhile = async () => {}): Promise<Queue> {
  let isLost = false;
  const server = createServer((near) => {
    const far = near.pipe(connect(Number(addresses.split(/[:,]/)[1]), "127.0.0.1"));
    const close = () => [near.destroy(), far.destroy()];
    for (const socket of [near, far]) socket.unref().on("error", close).on("close", close);
    let isCut = false;
    createInterface(far)
      .on("error", close)
      .on("line", (text) => {
        if (!isLost && text.startsWith(answer)) {
          isLost = isCut = true;
          void meanwhile().then(close);
        }
        // Remove the nodes' addresses from the answer, so that the client cannot bypass the proxy.
        if (!isCut) near.write(`${text.startsWith("OK nodes ") ? text.split(" ", 3).join(" ") : text}\n`);
      });
  });
  await once(server.unref().listen(0, "127.0.0.1"), "listening");
  t.after(() => assert(isLost, `the node has never answered ${answer}`));
  return newQueue({ client: new Client(`127.0.0.1:${(server.address() as AddressInfo).port}`) });
}

test("a handler with steps needs no cluster in a test", async () => {
  const pack = newQueue().task("pack", (item: number) => item);
  const fulfil = pack.queue.task("fulfil", async (items: number[], job) => {
    const at = await job.step("charge", () => pack.enqueue(0).then(() => new Date(0)));
    const { done, dead, cancelled } = await job.join(
      "pack",
      items.map((item) => pack.message(item)),
    );
    job.progress(0.1 + 0.2, "é".repeat(200));
    return [at, done, dead, cancelled, await job.wait("signed")];
  });
  const first = makeJob();
  const enqueued = await capture(() => assert.rejects(fulfil([1, 2, 3], first), new Sleeping("pack")));
  assert.deepEqual(
    enqueued.map(({ data }) => data),
    [0, 1, 2, 3],
  );
  assert.deepEqual(first.enqueued, enqueued);
  const earlier = { steps: first.steps, children: { pack: [1, new Error("no box"), new JobCancelled()] } };
  await assert.rejects(fulfil([1, 2, 3], makeJob(null, earlier)), new Sleeping("signed"));
  await assert.rejects(fulfil([1], makeJob(null, earlier)), /lists 1 children, but makeJob has 3/);
  for (const signed of ["Ada", null]) {
    const last = makeJob(null, { ...earlier, signals: { signed } });
    assert.deepEqual(await fulfil([1, 2, 3], last), [new Date(0).toJSON(), 1, 1, 1, signed]);
    assert.deepEqual(last.reported, [{ fraction: 0.3, text: "é".repeat(128) }]);
  }
});

test("only a caught step that runs again is warned of", async () => {
  const job = makeJob();
  const caught = (name: string) => job.step(name, assert.fail).catch(() => "caught");
  await Promise.all([caught("card"), caught("repeated")]);
  await job.step("repeated", () => caught("inner"));
  await assert.rejects(job.wait("shipped"), Sleeping);
  assert.deepEqual(lines.join().match(/\w+(?=, which will run again after the sleep in shipped)/g), ["card"]);
});

test("a wrong call throws in the handler", async () => {
  const job = makeJob();
  await job.step("once", () => {});
  await assert.rejects(job.wait("once"), /used twice/);
  await assert.rejects(job.step("a", Promise.resolve() as never), /takes a function/);
  await assert.rejects(
    job.step("a", () => job.wait("b")),
    /inside a, where the job cannot sleep/,
  );
  await assert.rejects(
    job.step("a", () => ({ seen: new Set() })),
    /InvalidData.*value.seen/,
  );
  await assert.rejects(
    job.step("a", () => "x".repeat(2 << 20)),
    TooLarge,
  );
  await assert.rejects(job.wait("b", { timeout: 5 } as never), /times are milliseconds/);
  await assert.rejects(job.join("b", [1] as never), /task.message/);
  assert.throws(() => job.wait("b", 5 as never), /timeoutMs/);
  assert.throws(() => job.progress(50), /from 0 to 1/);
  const full = makeJob();
  for (let n = 0; n < 1_000; n++) await full.step(`${n}`, () => {});
  await assert.rejects(full.step("more", assert.fail), /at most 1000 steps/);
});

test("the call that would overfill a finish or a step throws, and the earlier ones are stored", async (t) => {
  for (const inStep of [false, true]) {
    for (const [bytes, fitting] of [
      [1, 1_000],
      [800_000, 2],
      [1_100_000, 0],
    ] as const) {
      const parts = newQueue();
      const fill = (job: Job) =>
        assert.throws(() => {
          for (let n = 0; n <= fitting; n++) job.enqueue(parts, "x".repeat(bytes));
        }, TooLarge);
      await run(t, (job) => (inStep ? job.step("fill", () => fill(job)) : fill(job)));
      assert.equal((await parts.counts()).waiting, fitting);
    }
  }
  const uncaught = await start(t, (job) => job.publish("large", "x".repeat(1_100_000)));
  await assert.rejects(uncaught.result(PATIENCE_MS), /JobFailed.*too_large/);
  assert.match(logOf(uncaught), /dead after attempt 1/);
});

describe("on a cluster", { concurrency: 4 }, () => {
  test("the size of a value does not change its meaning in a step, a task's data or a result", async (t) => {
    const updates = [{ name: "new" }, { email: null }, { name: "", city: { zip: 0 } }];
    const queue = newQueue();
    const echo = queue.task("echo", async (data: unknown, job) => {
      const value = typeof data === "number" ? Buffer.alloc(data, job.key, "hex") : data;
      const first = await job.step("keep", () => value);
      assert.deepEqual(first, value);
      // The job sleeps here, so its second run reads the step's value from the cluster.
      await job.wait("pause", { timeoutMs: 1 });
      return first;
    });
    const worker = new Worker(queue, [echo], { concurrency: 8 });
    t.after(() => worker.stop({ graceMs: 0 }));
    for (const size of [0, 1, 15, 20, 1_001, 30_000]) {
      const texts = ["é", "\0", "[1]", "\ufeff"].map((text) => text.repeat(size));
      const list = Array.from({ length: size }, (_, at) => updates[at % updates.length]);
      const checks = [list, ...texts].map(async (value) => {
        assert.deepEqual(await (await echo.enqueue(value)).result(PATIENCE_MS), value);
      });
      const byteChecks = ["00", "61", "ff"].map(async (key) => {
        assert.deepEqual(await (await echo.enqueue(size, { key })).result(PATIENCE_MS), Buffer.alloc(size, key, "hex"));
      });
      await Promise.all([...checks, ...byteChecks]);
    }
  });

  for (const cause of ["cancel", "maxRunMs", "order"]) {
    test(`a handler that ignores its signal keeps its name or key, but not its place: ${cause}`, async (t) => {
      const queue = newQueue({ ackTimeoutMs: 3_000, maxDeliveries: 1, order: "key" });
      const options = cause === "order" ? { key: "k" } : ({ unique: "u", onDuplicate: "replace" } as const);
      let isReleased = false;
      const first = await queue.enqueue("stuck", options);
      await start(t, (job) => (job.data ? until(() => isReleased) : isReleased), { maxRunMs: 100 }, queue);
      await until(async () => (await first.state()) === "running");
      if (cause === "cancel") await first.cancel();
      const second = await queue.enqueue(null, options);
      // Await a job with a 6 s delay. That is longer than the worker waits for a handler to stop.
      await (await queue.enqueue(null, { delayMs: 6_000 })).result(PATIENCE_MS);
      isReleased = true;
      assert.equal(await second.result(PATIENCE_MS), true);
    });
  }

  test("a step leaves out only the messages whose ids are taken", async (t) => {
    const [fresh, same, other] = [newQueue(), newQueue(), newQueue()];
    await Promise.all([same.client.publish(same.name, "paid", { id: 7 }), other.enqueue("ordered", { id: 7 })]);
    const handle = await start(t, (job) =>
      job.step("card", () => {
        job.enqueue(fresh, "paid", { id: 7 });
        job.publish(same.name, "paid", { id: 7 });
        job.enqueue(other, "paid", { id: 7 });
        return job.attempt;
      }),
    );
    assert.deepEqual([await handle.result(PATIENCE_MS), await textsOf(fresh)], [1, ["paid"]]);
    assert.match(logOf(handle), new RegExp(`^warn .* leaves out a message to ${other.name}`, "m"));
  });

  test("a refused step waits for room or makes its job dead, and does not run again", async (t) => {
    const [topic, queue] = [randomUUID(), newQueue()];
    const limit = (count: string) =>
      promisify(execFile)("wiber", ["topics", "set", topic, "--max-records", count, "--discard", "new"]);
    let charges = 0;
    const charge = (job: Job, expect?: number) => job.step("card", () => job.publish(topic, ++charges, { expect }));
    await assert.rejects(
      run(t, (job) => charge(job, 9)),
      /offset_mismatch.*has run but is not stored/,
    );
    await queue.client.publish(topic, null);
    await limit("1");
    await assert.rejects(run(t, charge, { maxRunMs: 1_000 }), /topic_full.*has run but is not stored/);
    const waiting = await start(t, charge);
    await until(() => logOf(waiting).includes("waits: topic_full"));
    await limit("2");
    await waiting.result(PATIENCE_MS);
    assert.equal(charges, 3);
  });

  for (const [way, attempts] of Object.entries({ library: 1, inner: 1, node: 1, join: 1, retry: 2, mended: 2 })) {
    test(`a wrapped refusal gets no further attempt: ${way}`, async (t) => {
      const [out, options] = [newQueue(), way === "node" ? { key: "k".repeat(300) } : { id: "a b" }];
      const handler = async (job: Job) => {
        if (way === "join") await job.join("parts", Array(2).fill(out.message(1, { id: "same" })));
        const charge = async () => job.enqueue(out, 1, options);
        await assert.rejects(job.step("card", way === "inner" ? () => charge().catch(() => assert.fail()) : charge));
        if (way === "mended") await job.step("card", () => {});
        throw way === "retry" ? new Retry(0) : new Error("unpaid");
      };
      const handle = await start(t, handler, {}, newQueue({ maxDeliveries: 2 }));
      await assert.rejects(handle.result(PATIENCE_MS));
      assert.match(logOf(handle), new RegExp(`dead after attempt ${attempts}`));
    });
  }

  test("a deferral drops and repeats nothing silently", async (t) => {
    const [out, connection] = [newQueue(), new AsyncResource("shared")];
    const handle = await start(t, async (job) => {
      function* listed() {
        job.enqueue(out, "listed");
        yield* [];
      }
      job.publish("repeated");
      await job.step("bound", () => connection.runInAsyncScope(AsyncResource.bind(() => job.enqueue(out, "bound"))));
      await job.step("query", () => connection.runInAsyncScope(() => job.enqueue(out, "unbound")));
      let [begin, end] = [() => {}, () => {}];
      const [begun, ended] = [
        new Promise<void>((to) => {
          begin = to;
        }),
        new Promise<void>((to) => {
          end = to;
        }),
      ];
      await Promise.all([
        job.step("slow", () => Promise.all([begin(), ended]).then(() => {})),
        begun.then(() => job.publish("beside")).then(end),
      ]);
      await job.join("parts", listed());
      await assert.rejects(job.step("card", () => out.enqueue("failed").then(() => assert.fail())));
      throw new Defer(3_600_000);
    });
    await until(() => logOf(handle).includes("drops a message to beside, which was added during slow,"));
    assert.match(logOf(handle), /drops the messages to .*card, which will run again after the deferral/s);
    assert.deepEqual(await textsOf(out), ["bound", "listed", "unbound"]);
  });

  for (const event of ["cancel", "signal", "join"]) {
    test(`a sleeper keeps its unique name until its handler has ended: ${event}`, async (t) => {
      let [isCleaning, isClean] = [false, false];
      const queue = newQueue({ maxDeliveries: 1 });
      const handler = async (job: Job) => {
        if (!job.data) return isClean;
        try {
          return event === "join" ? (await job.join("parts", [queue.message(0)])).done : await job.wait("go");
        } finally {
          isCleaning = true;
          await until(() => isClean);
        }
      };
      await start(t, handler, { concurrency: 4 }, queue);
      const first = await queue.enqueue(1, { unique: "u" });
      await until(() => isCleaning);
      const second = await queue.enqueue(0, { unique: "u", onDuplicate: "replace" });
      await (event === "cancel" ? first.cancel() : first.signal("go", 1));
      // Let some time pass by awaiting a delayed job. If `second` was wrongly released, it runs now, before the cleanup
      // ends.
      await (await queue.enqueue(0, { delayMs: 200 })).result(PATIENCE_MS);
      isClean = true;
      assert.equal(await second.result(PATIENCE_MS), true);
      if (event !== "cancel") assert.equal(await first.result(PATIENCE_MS), 1);
    });
  }

  test("one retry mends two joins", async (t) => {
    const [parts, queue, deaths] = [newQueue(), newQueue(), [] as unknown[]];
    const handler = async (job: Job) => {
      if (!job.data) return null;
      const joins = await Promise.all(["a", "b"].map((id) => job.join(id, [parts.message(id, { id })])));
      return Promise.all(joins.map((of) => of.results()));
    };
    await start(t, handler, { onDead: (job) => deaths.push(job) }, queue);
    const parent = await queue.enqueue(1, { unique: "u" });
    await until(async () => Boolean((await parent.get())?.sleepsIn));
    for (const id of ["a", "b"]) await parts.job(id).cancel();
    await assert.rejects(parent.result(PATIENCE_MS));
    await start(t, (job) => job.data, {}, parts);
    await parent.retry();
    assert.deepEqual([await parent.result(PATIENCE_MS), deaths.length], [[["a"], ["b"]], 1]);
  });

  test("the parent of a dead child is dead at once, and one retry mends both", async (t) => {
    const parts = newQueue();
    let isMended = false;
    await start(t, () => isMended || Promise.reject(new Reject("no such address")), {}, parts);
    const parent = await start(t, async (job) => {
      const children = await job.join("the parts", [parts.message(null)]);
      await job.step("later", () => {});
      return children.results().catch((cause) => Promise.reject(new Error("unpacked", { cause })));
    });
    await assert.rejects(parent.result(PATIENCE_MS), /the parts is dead: Reject: no such address/);
    assert.match(logOf(parent), /dead after attempt 1/);
    isMended = true;
    await parent.retry();
    assert.deepEqual(await parent.result(PATIENCE_MS), [true]);
  });

  test("a step runs once, and each run gets the same value", async (t) => {
    const [at, runs, calls] = [new Date(0), [] as unknown[], [] as number[]];
    const same = ["", "7", "{}", 0, false, null, Buffer.from([255]), Buffer.from("a"), Buffer.alloc(0)];
    await run(t, async (job) => {
      const values = [...same, undefined, { at, no: undefined }, "\ud800"];
      const steps = values.map((value, n) => job.step(`--value ${n}`, () => calls.push(n) && value));
      runs.push(await Promise.all([...steps, job.step("date", () => at, { schema: z.coerce.date() })]));
      if (runs.length === 1) throw new Error("once more");
    });
    const expected = [...same, null, { at: at.toJSON() }, "\ufffd", at];
    assert.deepEqual([runs[0], runs[1], calls.length], [expected, expected, same.length + 3]);
  });

  test("what a step enqueues is stored with it or not at all, and what the handler adds, with its end", async (t) => {
    const [out, late] = [newQueue(), [] as Promise<void>[]];
    const id = await run(t, async (job) => {
      job.enqueue(out, "end");
      const outer = async (fails: boolean) => {
        await job.step("inner", () => job.enqueue(out, "inner"));
        const handle = await out.enqueue("plain");
        await assert.rejects(handle.result(), /until the step outer is stored/);
        void out.enqueueMany(["unawaited"]);
        if (!fails) return handle.id;
        late.push(
          assert.rejects(
            sleep(1).then(() => out.enqueue("late")),
            /outer has failed/,
          ),
        );
        throw new Error("after the enqueues");
      };
      const made = await job.step("outer", () => outer(true)).catch(() => job.step("outer", () => outer(false)));
      await job.wait("pause", { timeoutMs: 1 });
      return made;
    });
    assert.equal((await Promise.all(late)).length, 1);
    assert.deepEqual(await textsOf(out), ["end", "inner", "plain", "unawaited"]);
    assert.equal((await out.job(`${id}`).get())?.data, "plain");
  });

  test("a job sleeps until its signal, and its record says so", async (t) => {
    const [queue, bytes] = [newQueue(), Buffer.alloc(256 << 10, 255)];
    const handler = async (job: Job) => {
      for (let n = 0; n <= 500; n++) job.progress(n / 1_000, "half way");
      const all = [await job.wait("a b"), await job.wait("early"), await job.wait("never", { timeoutMs: 0 })];
      assert.deepEqual(await job.wait("bytes"), bytes);
      job.progress(1);
      return [...all, job.attempt];
    };
    const job = await start(t, handler, {}, queue);
    await sleepsIn(job, "a b");
    const [record, [found]] = [await job.get(), await queue.search({ state: "sleeping" })];
    assert.deepEqual([record?.state, record?.attempts.at(-1)?.outcome], ["sleeping", "slept"]);
    assert.deepEqual([record?.progress, found?.sleepsIn?.endedMs], [{ fraction: 0.5, text: "half way" }, null]);
    const counts = await queue.counts();
    assert.deepEqual([await job.state(), counts.retrying], ["retrying", 1]);
    assert.deepEqual(await queue.counts({ sleeping: true }), { ...counts, retrying: 0, sleeping: 1 });
    for (const _ of "12") await job.signal("early");
    await assert.rejects(job.signal("early", 2), { code: "signal_refused" });
    await assert.rejects(queue.job("unknown").signal("early"), { code: "signal_refused" });
    await job.signal("bytes", bytes);
    await queue.job(job.id).signal("a b", { by: "Ada" });
    assert.deepEqual(await job.result(PATIENCE_MS), [{ by: "Ada" }, true, null, 1]);
    assert.deepEqual((await job.steps()).find(({ name }) => name === "a b")?.value, { by: "Ada" });
    assert.equal((await job.get())?.progress?.fraction, 1);
    assert.doesNotMatch(logOf(job), /^error/m);
  });

  test("the progress of a running job arrives by itself", async (t) => {
    await run(t, async (job) => {
      for (const fraction of [0.1, 0.2]) {
        job.progress(fraction);
        await until(async () => (await new Queue(job.topic).job(job.id).get())?.progress?.fraction === fraction);
      }
    });
  });

  test("steps and joins beside a wait are stored before the sleep, and a failed one prevents it", async (t) => {
    const [out, calls] = [newQueue(), [] as string[]];
    const handle = await start(t, async (job) => {
      const step = (name: string) => job.step(name, () => sleep(20).then(() => assert(calls.push(name) !== 2)));
      const join = (name: string) => job.join(name, [out.message(name)]);
      await Promise.all([job.wait("go"), step("a").then(() => step("b")), join("c"), join("d")]).finally(() =>
        sleep(20),
      );
    });
    await until(async () => (await handle.get())?.state === "sleeping");
    assert.deepEqual(
      [calls, await textsOf(out)],
      [
        ["a", "b", "b"],
        ["c", "d"],
      ],
    );
    await Promise.all([handle.signal("go"), start(t, () => {}, {}, out)]);
    await handle.result(PATIENCE_MS);
    assert.equal(calls.length, 3);
  });

  test("a forgotten await loses neither a step nor its error", async (t) => {
    const handle = await start(t, (job) => void job.step("a", () => sleep(20).then(() => assert(job.attempt > 1))));
    await handle.result(PATIENCE_MS);
    assert.equal((await handle.get())?.steps[0]?.name, "a");
    assert.match(logOf(handle), /await each of them.*failed in attempt 1: AssertionError/s);
  });

  const swallowers: Record<string, (job: Job) => unknown> = {
    "a catch": (job) => job.wait("go").catch(() => "swallowed"),
    "another error": (job) => job.wait("go").catch(() => Promise.reject(new Reject("no"))),
    "a forgotten await": (job) => Boolean(job.wait("go")),
    "a further step": (job) => job.wait("go").catch(() => job.step("refund", () => lines.push(`${job.topic} refunds`))),
    "an endless loop": async (job) => {
      while (!(await job.wait("go").catch(() => false)));
      return true;
    },
  };
  for (const [what, handler] of Object.entries(swallowers)) {
    test(`${what} does not swallow a sleep`, async (t) => {
      const job = await start(t, handler);
      await until(() => /^error .* sleeps in go, but/m.test(logOf(job)));
      await job.signal("go");
      assert.equal(await job.result(PATIENCE_MS), true);
      assert.doesNotMatch(logOf(job), /refunds|is dead/);
    });
  }

  test("a join stores each child once, also after a failure half way, and gives each end", async () => {
    const [queue, count] = [newQueue(), 1_100];
    const double = queue.task("double", (n: number) => (n === count - 1 ? Promise.reject(new Reject("odd")) : 2 * n));
    const parent = queue.task("parent", async (_, job) => {
      async function* items() {
        for (let n = 0, end = await job.step("count", () => count); n < end; n++) yield double.message(n);
        assert((await queue.job(job.id).children("all"))?.total, "the first piece goes before the list has ended");
        assert(job.attempt > 1);
      }
      const [all, ends] = [await job.join("all", items()), [] as unknown[]];
      for await (const { result, errorKind } of all) ends.push(result ?? errorKind);
      await assert.rejects(all.results(), { name: "JobFailed", kind: "Reject" });
      const few = await job.join("few", [double.message(4)]);
      return [all.done, all.dead, ends, await few.results(), (await job.join("none", [])).total];
    });
    new Worker(queue, [parent, double], { concurrency: 64 });
    const [job, ends] = [await parent.enqueue(), [...Array.from({ length: count - 1 }, (_, n) => 2 * n), "Reject"]];
    assert.deepEqual(await job.result(PATIENCE_MS), [count - 1, 1, ends, [8], 0]);
    assert.equal((await queue.counts()).done, count + 1);
    for await (const { id } of (await job.children("few")) ?? assert.fail())
      assert.equal((await queue.job(`${id}`).get())?.parent?.id, job.id);
    assert.equal(await job.children("unknown"), undefined);
  });

  test("large children go in pieces, and without a wait they outlive their parent", async (t) => {
    const out = newQueue();
    await run(t, async (job) => {
      await assert.rejects(job.join("a", [out.message(1, { delayMs: 5 })]), { code: "step_refused" });
      assert.equal((await job.join("a", Array(3).fill(out.message("x".repeat(800_000))), { wait: false })).total, 3);
    });
    assert.equal((await out.counts()).waiting, 3);
  });

  for (const isLost of [false, true]) {
    test(`other children make the job dead, whatever it catches${isLost ? ", also after a lost answer" : ""}`, async (t) => {
      const [out, errors] = [newQueue(), [] as Error[]];
      await start(t, () => {}, {}, out);
      const handler = (job: Job) => job.join("a", [out.message(randomUUID())]).catch(() => "caught");
      const queue = isLost ? await losing(t, "ERR other_children") : newQueue();
      await assert.rejects(run(t, handler, { onDead: (_, error) => errors.push(error) }, queue), /other children/);
      await until(() => errors.length > 0);
      assert.match(`${errors[0]}`, /other_children/);
    });
  }

  for (const answer of ["stored", "sleeping"]) {
    test(`the lost answer "${answer}" repeats nothing, also if the job wakes before it`, async (t) => {
      let [calls, runs] = [0, 0];
      const [out, errors] = [newQueue(), [] as unknown[]];
      const queue = await losing(t, `OK step "${answer}"`, () => until(() => answer === "stored" || runs > 1));
      const handler = async (job: Job) => {
        runs++;
        const value = await job.step("a", () => out.enqueue("once").then(() => ++calls));
        await job.wait("pause", { timeoutMs: 1 }).catch((error) => Promise.reject(errors.push(error) && error));
        return value;
      };
      assert.equal(await run(t, handler, { concurrency: 2 }, queue), 1);
      await until(() => errors.length > 0);
      assert.deepEqual([calls, await textsOf(out), errors], [1, ["once"], [new Sleeping("pause")]]);
    });
  }

  for (const cause of ["TimedOut", "WorkerStopped", "JobCancelled"]) {
    test(`after ${cause}, no step begins, and a catch does not finish the job`, async () => {
      const [queue, seen] = [newQueue({ maxDeliveries: 1 }), [] as string[]];
      const handle = await queue.enqueue(null);
      const handler = async (job: Job) => {
        const interrupted = async () => {
          if (cause === "JobCancelled") return handle.cancel();
          if (cause === "WorkerStopped") void worker.stop({ graceMs: 0 });
          return once(job.signal, "abort").then(() => {});
        };
        await job.step("first", interrupted).catch((error) => seen.push(error.name));
        await job.step("second", () => seen.push("ran")).catch((error) => seen.push(error.name));
      };
      const worker: Worker = new Worker(queue, handler, cause === "TimedOut" ? { maxRunMs: 300 } : {});
      await until(() => seen.length > 0);
      await worker.stop();
      assert.deepEqual(new Set(seen), new Set([cause]));
      assert.notEqual(await handle.state(), "done");
      assert.equal((await handle.steps()).length, cause === "JobCancelled" ? 0 : 1);
    });
  }
});

test("middleware sees a sleep, its span has no error, and children continue the trace", async (t) => {
  const [exporter, queue, seen] = [new InMemorySpanExporter(), newQueue(), [] as unknown[]];
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  t.after(
    use({
      enqueue: (job, next) =>
        sleep(1)
          .then(() => Object.assign(job.headers, { user: "ada" }))
          .then(next),
      attempt: (_, next) => next().catch((error) => Promise.reject(seen.push(error) && error)),
    }),
  );
  const handler = async (job: Job) =>
    job.data ? job.headers.user : (await job.join("a", [queue.message(1)])).results();
  assert.deepEqual([await run(t, handler, {}, queue), seen], [["ada"], [new Sleeping("a")]]);
  const spans = () => exporter.getFinishedSpans().filter(({ name }) => name === `process ${queue.name}`);
  await until(() => spans().length >= 3);
  for (const span of spans())
    assert.deepEqual(
      [span.status.code, span.spanContext().traceId],
      [SpanStatusCode.UNSET, spans()[0]?.spanContext().traceId],
    );
});
