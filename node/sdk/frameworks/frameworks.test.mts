/**
 * Tests the TypeScript library with the frameworks that CI does not install. The Jest test is in
 * `processes.test.mts`.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import * as Sentry from "@sentry/node";
import { type } from "arktype";
import axios from "axios";
import { buildSync } from "esbuild";
import * as valibot from "valibot";
import { Queue, Worker } from "wiber";
import { adapter, Relay } from "wiber/outbox";
import { capture, temporaryCluster } from "wiber/testing";
import "../tests/panics.mjs";
import { logged, Program, SDK, stopInJob, until } from "../tests/support.mjs";

const WORKER = `${SDK}/build/apps/worker.mjs`;
const [cluster, folder] = [await temporaryCluster(), mkdtempSync(`${tmpdir()}/wiber-`)];
after(() => cluster.stop().then(() => rmSync(folder, { recursive: true })));

test("tsx, signalled at its launcher", async (t) => {
  const program = new Program(t, ["node_modules/.bin/tsx", "tests/apps/worker.mts"]);
  assert.equal(await stopInJob(program, () => program.pid), 0);
});

for (const command of ["node", "exec node", "tsx"]) {
  for (const [whom, sign] of Object.entries({ npm: 1, "the process group": -1 })) {
    test(`npm start with ${command}, signalled at ${whom}`, async (t) => {
      writeFileSync(`${folder}/package.json`, JSON.stringify({ scripts: { start: `${command} ${WORKER}` } }));
      const program = new Program(t, ["npm", "start", "--no-update-notifier"], {
        cwd: folder,
        env: { PATH: `${SDK}/node_modules/.bin:${process.env.PATH}` },
      });
      await stopInJob(program, () => sign * program.pid);
    });
  }
}

test("signal-exit", async (t) => {
  const script = `require("signal-exit").onExit(() => console.log("cleaned")); import("${WORKER}")`;
  const program = new Program(t, ["node", "-e", script], { cwd: `${SDK}/frameworks` });
  assert.equal(await stopInJob(program), 0);
  await program.says(/stopping\ncleaned/);
});

for (const hook of ["awaits", "ignores"]) {
  test(`NestJS with a shutdown hook that ${hook} the worker`, async (t) => {
    const program = new Program(t, ["node", `${import.meta.dirname}/nest.mjs`, hook]);
    await stopInJob(program);
    await program.says(/destroyed/);
  });
}

test("Vitest with fake timers", async (t) => {
  const vitest = new Program(t, ["node_modules/.bin/vitest", "run", "--globals", "--dir", "tests/apps"]);
  assert.equal(await vitest.ended(), 0, vitest.output);
});

for (const format of ["esm", "cjs"] as const) {
  test(`a minified bundle in the format ${format}`, async (t) => {
    const outfile = `${folder}/bundle.${format === "esm" ? "mjs" : "cjs"}`;
    buildSync({ entryPoints: [WORKER], bundle: true, minify: true, platform: "node", format, outfile });
    const program = new Program(t, ["node", outfile], { cwd: folder });
    const job = await program.queue.enqueue(1, { maxDeliveries: 1 });
    await until(
      async () => (await job.state()) === "dead",
      () => program.output,
    );
    await assert.rejects(job.result(), { kind: "UnknownTask" });
    assert.equal(await stopInJob(program), 0);
  });
}

test("TypeScript 5 with CommonJS finds the types of each entry", async (t) => {
  const entries = Object.keys(JSON.parse(readFileSync(`${SDK}/typescript/package.json`, "utf8")).exports);
  const file = `${import.meta.dirname}/entries.ts`;
  const lines = entries
    .filter((entry) => !entry.endsWith(".json"))
    .map((entry, at) => `export * as entry${at} from "wiber${entry.slice(1)}";`);
  writeFileSync(file, lines.join("\n"));
  const options = "--noEmit --strict --module commonjs --target es2021 --types node".split(" ");
  const tsc = new Program(t, ["node", "frameworks/node_modules/typescript5/bin/tsc", ...options, file]);
  assert.equal(await tsc.ended(), 0, tsc.output);
});

test("Valibot and ArkType", async () => {
  const queue = new Queue("schemas");
  for (const task of [
    queue.task("a", ({ n }) => n.toFixed(), { schema: valibot.object({ n: valibot.number() }) }),
    queue.task("b", ({ n }) => n.toFixed(), { schema: type({ n: "number" }) }),
  ]) {
    assert.equal((await capture(() => task.enqueue({ n: 1 }))).length, 1);
    // @ts-expect-error: not the schema's input
    await assert.rejects(task.enqueue({ n: "1" }), /InvalidData.*data\.n: /);
  }
});

test("Sentry gets each dead job with its own user, and nobody gets the token of axios", async (t) => {
  const [lines, events, token] = [logged(), [] as Sentry.Event[], crypto.randomUUID()];
  const server = createServer(async (request, response) => {
    const items = (await text(request)).split("\n").filter((item) => item.includes('"exception"'));
    events.push(...items.map((item) => JSON.parse(item)));
    response.writeHead(Number(request.url?.slice(1)) || 200).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => Sentry.close().then(() => server.close()));
  const address = `127.0.0.1:${(server.address() as { port: number }).port}`;
  Sentry.init({ dsn: `http://key@${address}/1`, tracesSampleRate: 1 });
  await t.test("a relay makes no spans", async () => {
    const [isTraced, queries] = [() => Sentry.startInactiveSpan({ name: "query" }).isRecording(), [] as boolean[]];
    const relay = new Relay(adapter(() => queries.push(isTraced())));
    await until(() => relay.problem);
    await relay.stop();
    assert.deepEqual([isTraced(), ...new Set(queries)], [true, false]);
  });
  const queue = new Queue("sentry", { maxDeliveries: 2, backoffMs: [0] });
  const send = queue.task("send", async (id: string | null) => {
    if (id) Sentry.setUser({ id });
    // Vary the status code, because Sentry drops an error that equals the previous one.
    await axios.get(`http://${address}/${id ? 500 : 503}`, { headers: { authorization: token }, proxy: false });
  });
  new Worker(queue, [send]);
  for (const user of ["ada", null]) lines.push(`${await (await send.enqueue(user)).result().catch(String)}`);
  await until(() => events.length >= 2);
  const seen = events.map(
    ({ user, tags, exception }) => `${user?.id} ${String(tags?.["wiber.job.name"])} ${exception?.values?.[0]?.type}`,
  );
  assert.deepEqual(seen, ["ada send AxiosError", "undefined send AxiosError"]);
  assert(!JSON.stringify([lines, events]).includes(token));
});
