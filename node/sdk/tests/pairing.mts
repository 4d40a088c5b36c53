/**
 * The program that `test_pairings.py` runs with each version of the TypeScript library. It uses only the API of the
 * previous release.
 */

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import * as wiber from "wiber";

type Result = { id: string } | null;
const [me = "", ...libraries] = process.argv.slice(2);
const queues = libraries.map((name) => new wiber.Queue<number, Result>(name));

async function handle({ id, data }: wiber.Job<number>): Promise<Result> {
  while (existsSync(`hold-${data}`)) await sleep(50);
  if (data % 4 === 3) throw new wiber.Reject("hopeless");
  return data % 4 === 2 ? null : { id };
}

async function check(job: wiber.JobHandle<Result>): Promise<void> {
  const outcome = await job.result().then(
    (value) => (value === null ? "nothing" : value.id),
    (error) => (error instanceof wiber.JobFailed && error.message.includes("hopeless") ? "dead" : error),
  );
  console.log(`got ${job.queue} ${job.id} ${outcome}`);
}

async function produce(): Promise<void> {
  for (let number = 0; ;) {
    while (!existsSync(`round-${number}`)) await sleep(50);
    const id = `${me}.${number}`;
    try {
      const jobs = await Promise.all(queues.map((queue) => queue.enqueue(number, { id, delayMs: 200 * (number % 3) })));
      await wiber.defaultClient().publish("ids", id, { id });
      for (const job of jobs) void check(job);
      number++;
    } catch (error) {
      if (!(error instanceof wiber.OutcomeUnknown || error instanceof wiber.Unavailable)) throw error;
    }
  }
}

new wiber.Worker(me, handle, { concurrency: 8 });
void produce();
for await (const { text } of await wiber.defaultClient().subscribe("ids", { start: "oldest" }))
  for (const queue of queues) void check(queue.job(text));
