/** Jest and Vitest both run this. The timers are fake before the library is loaded. */

const runner = typeof jest === "undefined" ? vi : jest;
runner.useFakeTimers();
const { Queue, TimedOut, Worker, setLogger } = require("wiber");

test("jobs, retries and timeouts work under fake timers", async () => {
  const warnings = [];
  setLogger({ warn: (text) => warnings.push(text), info() {} });
  const queue = new Queue(process.env.QUEUE, { backoffMs: [0] });
  const double = queue.task("double", ({ n }, job) => (job.attempt > 1 ? 2 * n : Promise.reject(new Error("once"))));
  const job = await double.enqueue(structuredClone({ n: 21 }), { at: new Date() });
  await expect(job.result({ timeoutMs: 10 })).rejects.toBeInstanceOf(TimedOut);
  const worker = new Worker(queue, [double]);
  expect(await job.result()).toBe(42);
  expect(runner.getTimerCount()).toBe(0);
  await worker.stop();
  expect(warnings.join()).toContain("Error: once");
}, 120_000);
