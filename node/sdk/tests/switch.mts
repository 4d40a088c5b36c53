/** The program that `test_switch.py` runs. `switch.py` is its Python equivalent. */

import { Queue, setLogger, Worker } from "wiber";

setLogger({ warn: console.log, info() {} });
const queue = new Queue("q", { maxDeliveries: 1 });
if (process.argv[2] === "work") {
  new Worker(queue, (job) => job.enqueue(new Queue("next"), 0, { unique: "u" }), { cron: "@yearly" });
} else {
  const job = await queue.enqueue(0, { id: "a" });
  console.log("ready");
  for await (const _ of await queue.client.subscribe("go", { start: 1 })) break;
  console.log(`cancelled ${await job.cancel()}`);
}
