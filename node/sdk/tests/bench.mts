/** For `./dev bench`: one process adds or runs jobs, 64 at a time. Prints the seconds that they took. */

import * as bullmq from "bullmq";
import * as wiber from "wiber";

const CONCURRENCY = 64;
const DATA = { text: "x".repeat(245) };
const [system, address = "", task, count] = process.argv.slice(2);

interface Library {
  add(): Promise<unknown>;
  /** Returns the function that stops the worker, and waits for its acknowledgements. */
  work(handle: (data: typeof DATA) => void): () => Promise<void>;
}

function ofWiber(): Library {
  const client = new wiber.Client(address);
  const queue = new wiber.Queue<typeof DATA>("typescript", { client, keepDoneMs: 0, keepResultMs: 0 });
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
  const queue = new bullmq.Queue("typescript", { connection, defaultJobOptions: { removeOnComplete: true } });
  return {
    add: () => queue.add("job", DATA),
    work(handle) {
      const options = { connection, concurrency: CONCURRENCY };
      const worker = new bullmq.Worker("typescript", async (job) => handle(job.data), options);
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
    });
  });
}
console.log((performance.now() - began) / 1_000);
process.exit();
