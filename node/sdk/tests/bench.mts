/** A benchmark process for `./dev bench`. It enqueues, runs or awaits jobs, and prints the measured time in seconds. */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import * as bullmq from "bullmq";
import * as wiber from "wiber";

const CONCURRENCY = 64;
const DATA = { text: "x".repeat(245) };
const [system, address = "", task = "", count, settings] = process.argv.slice(2);
/** By default, both libraries keep each done job and its result. */
const hasDefaults = settings === "with defaults";
const QUEUE = hasDefaults ? "typescript-defaults" : "typescript";

interface Library<Job> {
  add(): Promise<Job>;
  /** Returns the function that awaits a job's result. */
  listen(): Promise<(job: Job) => Promise<unknown>>;
  /** Starts a worker. Returns a function that stops the worker and waits until its jobs are acknowledged. */
  work(handle: (data: typeof DATA) => unknown, concurrency: number): () => Promise<void>;
}

function ofWiber(): Library<wiber.JobHandle> {
  const client = new wiber.Client(address);
  const keeping = hasDefaults ? {} : { keepDoneMs: 0, keepResultMs: 0 };
  const queue = new wiber.Queue<typeof DATA>(QUEUE, { client, ...keeping });
  return {
    add: () => queue.enqueue(DATA),
    listen: async () => (job) => job.result(),
    work(handle, concurrency) {
      const worker = new wiber.Worker(queue, async (job) => handle(job.data), { concurrency });
      return () => worker.stop();
    },
  };
}

function ofBullMq(): Library<bullmq.Job> {
  const [host, port] = address.split(":");
  const connection = { host, port: Number(port) };
  const keeping = hasDefaults ? {} : { defaultJobOptions: { removeOnComplete: true } };
  const queue = new bullmq.Queue(QUEUE, { connection, ...keeping }).setMaxListeners(0);
  return {
    add: () => queue.add("job", DATA),
    async listen() {
      const events = new bullmq.QueueEvents(QUEUE, { connection });
      await events.waitUntilReady();
      return (job) => job.waitUntilFinished(events);
    },
    work(handle, concurrency) {
      const worker = new bullmq.Worker(QUEUE, async (job) => handle(job.data), { connection, concurrency });
      return () => worker.close();
    },
  };
}

/** Calls `step` once for each job, 64 at a time. Returns the milliseconds that this took. */
async function repeat(step: () => Promise<unknown>): Promise<number> {
  let [left, began] = [Number(count), performance.now()];
  const loop = async () => {
    while (left-- > 0) await step();
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, loop));
  return performance.now() - began;
}

/** Each task returns milliseconds. */
function tasksOf<Job>(library: Library<Job>): Record<string, () => Promise<number>> {
  const addAll = () => Promise.all(Array.from({ length: Number(count) }, library.add));
  return {
    add: () => repeat(library.add),

    async work() {
      let [left, began] = [Number(count), 0];
      await new Promise((resolve, reject) => {
        const stop = library.work((data) => {
          if (data.text !== DATA.text) reject(new Error(`a job has the data ${data}`));
          began ||= performance.now();
          if (--left === 0) setImmediate(() => resolve(stop()));
          return "done";
        }, CONCURRENCY);
      });
      return performance.now() - began;
    },

    /** The process enqueues, runs and awaits each job. */
    async call() {
      const [resultOf, stop] = [await library.listen(), library.work(() => "done", CONCURRENCY)];
      return repeat(async () => assert.equal(await resultOf(await library.add()), "done")).finally(stop);
    },

    /**
     * Starts waiting for every job's result, then runs the jobs one at a time. Returns the median delay between a
     * handler's return and the arrival of its result.
     */
    async late() {
      const [resultOf, jobs] = [await library.listen(), await addAll()];
      const waits = jobs.map((job) => resultOf(job).then((endedMs) => performance.now() - Number(endedMs)));
      await sleep(1_000);
      const stop = library.work(() => sleep(4).then(() => performance.now()), 1);
      const times = await Promise.all(waits).finally(stop);
      return times.sort((a, b) => a - b)[times.length >> 1] ?? Number.NaN;
    },

    /** Starts waiting for every job's result, and then starts the worker. Returns the time until the last result. */
    async waits() {
      const [resultOf, jobs, began] = [await library.listen(), await addAll(), performance.now()];
      const [waits, stop] = [jobs.map(resultOf), library.work(() => "done", CONCURRENCY)];
      assert.deepEqual(new Set(await Promise.all(waits)), new Set(["done"]));
      const tookMs = performance.now() - began;
      await stop();
      return tookMs;
    },
  };
}

const measure = (system === "wiber" ? tasksOf(ofWiber()) : tasksOf(ofBullMq()))[task] ?? assert.fail(`no task ${task}`);
console.log((await measure()) / 1_000);
process.exit();
