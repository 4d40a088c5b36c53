/** The TypeScript driver for the scenarios in `test_scenarios.py`. */

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import {
  Client,
  Defer,
  type Job,
  type JobHandle,
  OutcomeUnknown,
  Queue,
  Reject,
  Restarted,
  Unavailable,
  Worker,
} from "wiber";

const jobs = new Queue<string, string>("jobs");
const deferred = new Set<string>();

async function handle(job: Job<string>): Promise<string> {
  console.log(`start ${job.id} ${job.attempt}`);
  const [kind, ms] = job.text.split(" ");
  job.publish("effects", job.id, { key: job.key });
  job.signal.onabort = () => console.log(`stopped ${job.id} ${job.signal.reason.name}`);
  if (kind === "fail" && job.attempt === 1) throw "the first attempt fails";
  if (kind === "reject") throw new Reject("hopeless");
  if (kind === "defer" && !deferred.has(job.id) && deferred.add(job.id)) throw new Defer(50);
  if (kind === "block") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, Number(ms));
  if (kind === "sleep") await sleep(Number(ms), undefined, { signal: job.signal });
  return `did ${job.id}`;
}

async function produce(end: string): Promise<void> {
  const handles: JobHandle<string>[] = [];
  while (!existsSync(end)) {
    const id = handles.length;
    try {
      handles.push(await jobs.enqueue(id % 7 === 0 ? "fail 0" : "sleep 5", { id, key: `k${id % 4}` }));
    } catch (error) {
      if (!(error instanceof OutcomeUnknown || error instanceof Unavailable)) throw error;
    }
    await sleep(20);
  }
  for (const result of await Promise.all(handles.map((job) => job.result()))) console.log(`result ${result}`);
}

async function steer(go: string): Promise<void> {
  await jobs.enqueue("sleep 0");
  // Give the client time to learn the other members.
  await sleep(1000);
  console.log("ready");
  while (!existsSync(go)) await sleep(20);
  await jobs.pause();
  await jobs.resume();
}

async function wait(id: string): Promise<void> {
  // Give the client time to send its wait and to learn the other members.
  setTimeout(console.log, 1_500, "ready");
  console.log(`result ${await jobs.job(id).result({ ahead: true })}`);
}

async function replace(unique: string): Promise<void> {
  const later = () => jobs.enqueue("sleep 0", { unique, delayMs: 600_000 });
  const [first, kept] = [await later(), await later()];
  console.log(`kept ${kept.duplicate && kept.id === first.id}`);
  const last = await jobs.enqueue("sleep 0", { unique, onDuplicate: "replace" });
  console.log(`replaced ${await first.result().catch((error) => error.successor === last.id)}`);
  console.log(`result ${(await last.result()).replace(last.id, "")}`);
  console.log(`cancelled ${await (await later()).cancel()}`);
}

async function follow(topic: string): Promise<void> {
  const records = await new Client().subscribe(topic, { start: "oldest" });
  for (;;) {
    try {
      for await (const record of records) console.log(`record ${record.text}`);
    } catch (error) {
      if (!(error instanceof Restarted)) throw error;
      console.log("restarted");
    }
  }
}

const [command, argument = ""] = process.argv.slice(2);
if (command === "work") new Worker(jobs, handle, { concurrency: Number(argument) });
else await [produce, steer, wait, replace, follow].find(({ name }) => name === command)?.(argument);
