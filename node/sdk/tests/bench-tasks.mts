/** Compares tasks with a plain handler: `node build/bench-tasks.mjs [ROUNDS]`, with the program `wiber` on the PATH. */

import { execFileSync } from "node:child_process";
import { Queue, Worker } from "wiber";
import { temporaryCluster } from "wiber/testing";
import { z } from "zod";

const [JOBS, CONCURRENCY, DATA] = [20_000, 64, { text: "x".repeat(245) }];
const KINDS = ["plain handler", "task", "task with Zod"];

/** Returns the throughput in jobs per second, and the worker's CPU time per job in microseconds. */
async function measure(kind: string): Promise<number[]> {
  const queue = new Queue<typeof DATA>(`bench-${process.pid}`);
  await queue.enqueueMany(Array(JOBS).fill(DATA), { name: kind === "plain handler" ? undefined : "t" });
  let left = JOBS;
  const handle = async ({ text }: typeof DATA) => {
    if (--left === 0) void worker.stop();
    return text.length;
  };
  const task =
    kind === "task" ? queue.task("t", handle) : queue.task("t", handle, { schema: z.object({ text: z.string() }) });
  const [beganMs, before] = [performance.now(), process.cpuUsage()];
  const worker: Worker = new Worker(queue, kind === "plain handler" ? (job) => handle(job.data) : [task], {
    concurrency: CONCURRENCY,
  });
  await worker.ended;
  const { user, system } = process.cpuUsage(before);
  return [(1_000 * JOBS) / (performance.now() - beganMs), (user + system) / JOBS];
}

const [, self = "", argument = "7"] = process.argv;
if (KINDS.includes(argument)) {
  console.log(JSON.stringify(await measure(argument)));
} else {
  const cluster = await temporaryCluster();
  const run = (kind: string): number[] => JSON.parse(`${execFileSync(process.execPath, [self, kind])}`);
  const rounds = Array.from({ length: Number(argument) }, () => KINDS.map(run));
  for (const [at, kind] of KINDS.entries()) {
    const median = (figure: number) =>
      rounds.map((round) => Number(round[at]?.[figure])).sort((a, b) => a - b)[rounds.length >> 1];
    console.log(`${kind}: ${median(0)?.toFixed()} jobs a second, ${median(1)?.toFixed(1)} µs of the worker for each`);
  }
  await cluster.stop();
}
