/** For `./dev bench`: one process adds or runs jobs, 64 at a time. Prints the seconds that they took. */

import * as bullmq from "bullmq";
import * as wiber from "wiber";

const CONCURRENCY = 64;
const DATA = { text: "x".repeat(245) };
const [system, address = "", task, count, settings] = process.argv.slice(2);
/** By default, both libraries keep each done job and its result. */
const hasDefaults = settings === "with defaults";
const QUEUE = hasDefaults ? "typescript-defaults" : "typescript";

interface Library {
  add(): Promise<unknown>;
  /** Returns the function that stops the worker, and waits for its acknowledgements. */
  work(handle: (data: typeof DATA) => string): () => Promise<void>;
}

function ofWiber(): Library {
  const client = new wiber.Client(address);
  const keeping = hasDefaults ? {} : { keepDoneMs: 0, keepResultMs: 0 };
  const queue = new wiber.Queue<typeof DATA>(QUEUE, { client, ...keeping });
  return {
    add: () => queue.enqueue(DATA),
    work(handle) {
      const worker = new wiber.Worker(queue, async (job) => handle(job.data), { concurrency: CONCURRENCY });
      return () => worker.stop();
    },
  };
}

function ofBullMq(): Library {
  const [host, port] = address.split(":");
  const connection = { host, port: Number(port) };
  const keeping = hasDefaults ? {} : { defaultJobOptions: { removeOnComplete: true } };
  const queue = new bullmq.Queue(QUEUE, { connection, ...keeping });
  return {
    add: () => queue.add("job", DATA),
    work(handle) {
      const options = { connection, concurrency: CONCURRENCY };
      const worker = new bullmq.Worker(QUEUE, async (job) => handle(job.data), options);
      return () => worker.close();
    },
  };
}

const library = system === "wiber" ? ofWiber() : ofBullMq();
let [left, began] = [Number(count), performance.now()];
if (task === "add") {
  const add = async () => {
    while (left-- > 0) await library.add();
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, add));
} else {
  await new Promise((resolve, reject) => {
    const stop = library.work((data) => {
      if (data.text !== DATA.text) reject(new Error(`a job has the data ${data}`));
      if (left === Number(count)) began = performance.now();
      if (--left === 0) setImmediate(() => resolve(stop()));
      return "done";
    });
  });
}
console.log((performance.now() - began) / 1_000);
process.exit();
