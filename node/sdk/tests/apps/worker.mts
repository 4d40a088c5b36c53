/** A worker whose job ends only after a shutdown has begun. A timer keeps the process alive, as a server would. */

import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "wiber";

const queue = new Queue(`${process.env.QUEUE}`);
const slow = queue.task("slow", async (ms: number | null, job) => {
  console.log(`began in ${process.pid}`);
  while (!job.stopping) await sleep(20);
  console.log("stopping");
  await sleep(ms ?? 700);
});

export const worker = new Worker(queue, [slow]);
setInterval(() => {}, 60_000);
