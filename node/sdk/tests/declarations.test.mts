/** Tests the library's setup before its first job: choosing a node, and declaring the queue. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { connect, Socket } from "node:net";
import { after, test } from "node:test";
import { Client, Queue, Worker } from "wiber";
import { temporaryCluster } from "wiber/testing";
import { logged, until } from "./support.mjs";

const { addresses, client, stop } = await temporaryCluster();
after(stop);

test("an outage while a finish declares a further queue costs no attempt", async (t) => {
  const [lines, { write }] = [logged(), Socket.prototype];
  const cut = t.mock.method(Socket.prototype, "write", function (this: Socket, ...all: Parameters<Socket["write"]>) {
    return `${all[0]}`.includes("QUEUE further") ? !this.destroy() : write.apply(this, all);
  });
  const job = await new Queue("first", { maxDeliveries: 1 }).enqueue(1);
  const impatient = new Queue("first", { client: new Client({ timeoutMs: 200 }) });
  const worker = new Worker(impatient, (running) => running.enqueue("further", 1));
  t.after(() => worker.stop());
  await until(() => /the end of .* waits|is dead/.test(lines.join()));
  cut.mock.restore();
  assert.equal(await job.result(), null);
  assert.equal((await new Queue("further").counts()).waiting, 1);
});

const queues = (...words: string[]) => execFileSync("wiber", ["queues", ...words], { encoding: "utf8" });

test("an operator's setting survives until the code's value changes", async () => {
  const program = (maxDeliveries: number) => new Queue("limited", { client: new Client(), maxDeliveries });
  const limit = () => Number(/"max_deliveries": ?(\d+)/.exec(queues("limited", "--json"))?.[1]);
  const steps: [() => Promise<unknown>, number][] = [
    [() => program(4).counts(), 7],
    [() => program(4).jobs(), 7],
    [() => program(3).enqueue(1), 7],
    [() => program(3).declare(), 3],
    [() => program(4).enqueue(1), 4],
  ];
  await program(3).enqueue(1);
  for (const [step, expected] of steps) {
    queues("set", "limited", "--max-deliveries", "7");
    await step();
    assert.equal(limit(), expected, `${step}`);
  }
});

test("a batch of jobs with ids declares a queue that was just deleted", async () => {
  const queue = new Queue("deleted");
  const lines = logged();
  const add = (ids: string) => client.batch([...ids].map((id) => queue.message(1, { id })));
  for (const ids of ["ab", "cd"]) await add(ids);
  execFileSync("wiber", ["topics", "delete", "deleted", "--yes"]);
  await add("ef");
  await assert.rejects(add("gf"), { code: "already_stored", index: 1 });
  assert.equal((await queue.counts()).waiting, 2);
  assert.doesNotMatch(lines.join(), /warn/);
});

test("a worker joins at the leader if it was given that address", async () => {
  const joinedAt = async (given: string) => {
    const [lines, worker] = [logged(), new Worker(new Queue("led", { client: new Client(given) }), () => {})];
    await until(() => worker.joined);
    await worker.stop();
    return `${/joined at (\S+)/.exec(lines.join("\n"))?.[1]}`;
  };
  const leads = async (address: string) => {
    const socket = connect(Number(address.split(":")[1]), "127.0.0.1");
    socket.write("LEADER\n");
    return `${await once(socket, "data").finally(() => socket.destroy())}` === "OK leader null\n";
  };
  // Tolerate a few failed rounds, because a leader election can make a round fail.
  for (let [row, misses] = [0, 0]; row < 10; row++)
    if (!(await leads(await joinedAt(addresses)))) assert(++misses < 4, "the workers join at followers");
});
