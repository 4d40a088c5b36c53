/** Tests workers that run as separate processes: signals, crashes, test runners, and copies of the library. */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { after, before, describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as wiber from "wiber";
import { type TemporaryCluster, temporaryCluster } from "wiber/testing";
import { logged, Program, stopInJob, until } from "./support.mjs";

const WORKER = 'import("./build/apps/worker.mjs")';
const script = (t: TestContext, text: string, env = {}) => new Program(t, ["node", "-e", text], { env });

describe("a worker's process", () => {
  let cluster: TemporaryCluster;
  before(async () => {
    cluster = await temporaryCluster();
  });
  after(() => cluster.stop());

  // This test does not send the signal to the tsx launcher itself. The launcher kills its child if the child takes 30
  // ms to confirm a signal. That case is tested only by `./dev frameworks`.
  test("lets its job end under tsx", async (t) => {
    assert.equal(await stopInJob(new Program(t, ["node_modules/.bin/tsx", "tests/apps/worker.mts"])), 0);
  });

  test("lets its job end and exits, beside a listener that raises the signal again", async (t) => {
    const raise = 'process.off("SIGTERM", hook); process.kill(process.pid);';
    for (const first of ['if (process.listenerCount("SIGTERM") > 1) return;', ""])
      await stopInJob(script(t, `process.on("SIGTERM", function hook() { ${first} ${raise} }); ${WORKER}`));
  });

  test("leaves the exit to a program that listens", async (t) => {
    const listen = 'process.once("SIGTERM", () => worker.stop().then(() => setTimeout(process.exit, 100, 7)))';
    assert.equal(await stopInJob(script(t, `${WORKER}.then(({ worker }) => ${listen})`)), 7);
  });

  test("ends at a second signal, and another worker reports the dead job", async (t) => {
    const [program, lines, deaths] = [script(t, WORKER), logged(), [] as unknown[]];
    const slow = program.queue.task("slow", (_: number) => {}, {
      maxDeliveries: 1,
      onDead: (job, error) => deaths.push([job.id, job.data, job.attempt, error.name]),
    });
    const { id } = await slow.enqueue(600_000);
    await program.says(/began/);
    process.kill(program.pid);
    await program.says(/stopping/);
    await sleep(600);
    process.kill(program.pid);
    assert.equal(await program.ended(), "SIGTERM");
    new wiber.Worker(program.queue, [slow]);
    await until(() => deaths.length > 0);
    assert.deepEqual(deaths[0], [id, 600_000, 1, "JobCrashed"]);
    assert.match(lines.join("\n"), /^error the job \S+ \(slow\) of \S+ is dead/m);
  });

  test("ends by itself when it is stopped in an outage", async (t) => {
    const text = `const { Client, Queue, Worker, serveProbes } = require("wiber");
      const server = require("net").createServer((socket) => socket.destroy()).unref().listen(0, "127.0.0.1", () => {
        const client = new Client({ addresses: "127.0.0.1:" + server.address().port, timeoutMs: 600000 });
        const worker = new Worker(new Queue("q", { client }), () => {}, { cron: "0 0 * * *", graceMs: 600000 });
        serveProbes(0, { host: "127.0.0.1" }).then(() => setTimeout(() => worker.stop(), 200));
      });`;
    assert.equal(await script(t, text).ended(), 0);
  });

  test("works under Jest with fake timers", async (t) => {
    const config = JSON.stringify({ rootDir: "tests/apps", testRegex: "spec.cjs$", transform: {}, watchman: false });
    const jest = new Program(t, ["node_modules/.bin/jest", "--runInBand", "--config", config]);
    assert.equal(await jest.ended(), 0, jest.output);
  });

  test("has one library, however often that is loaded", async (t) => {
    const [require, lines] = [createRequire(import.meta.url), logged()];
    const load = (): typeof wiber => {
      for (const name of Object.keys(require.cache)) delete require.cache[name];
      return require("wiber");
    };
    const [a, b] = [load(), load()];
    assert(a.Queue !== b.Queue && a.defaultClient() === b.defaultClient());
    assert(Symbol.for(`wiber.clients.${require("wiber/package.json").version}`) in globalThis, "see client.ts");
    class Own extends a.Reject {}
    assert(new Own() instanceof b.Reject && !(new b.Reject() instanceof Own));
    for (const copy of [a, b]) t.after(copy.use({ name: "mark", attempt: async (_, next) => `${await next()}!` }));
    let runs = 0;
    const task = new a.Queue("copies").task("t", (_, job) => (runs++ ? job.attempt : Promise.reject(new a.Defer(0))));
    new b.Worker(task.queue, [task]);
    assert.equal(await (await task.enqueue()).result(), "1!");
    const listeners = process.listenerCount("SIGTERM");
    new a.Worker("copies", () => {});
    assert.equal(process.listenerCount("SIGTERM"), listeners);
    assert.match(lines.join("\n"), /^warn two workers of copies/m);
  });
});

test("the library requires no module of Node, which an ESM bundle could not load", async (t) => {
  const program = script(
    t,
    `const { prototype } = require("node:module"), load = prototype.require;
    prototype.require = function (name) { if (name.startsWith("node:")) throw Error(name); return load.call(this, name); };
    require("wiber"); require("wiber/outbox");`,
  );
  assert.equal(await program.ended(), 0, program.output);
});
