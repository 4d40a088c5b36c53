/** What the TypeScript tests share. */

import assert from "node:assert/strict";
import { type SpawnOptions, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, setLogger } from "wiber";

export const SDK = resolve(createRequire(import.meta.url).resolve("wiber/package.json"), "../..");

export async function until(holds: () => unknown, explain = () => `${holds}`): Promise<void> {
  for (const endMs = Date.now() + 120_000; !(await holds()); await sleep(30)) assert(Date.now() < endMs, explain());
}

/** Redirects the library's log to an array, and returns the array. Each line starts with its log level. */
export function logged(): string[] {
  const lines: string[] = [];
  const writer = (level: string) => (text: string) => lines.push(`${level} ${text}`);
  setLogger({ error: writer("error"), warn: writer("warn"), info: writer("info") });
  return lines;
}

/**
 * Runs a program in its own process group, until the test ends. The program's `QUEUE` variable is set to the name
 * of a new queue.
 */
export class Program {
  readonly queue = new Queue(randomUUID());
  readonly pid: number;
  output = "";
  #status: number | string | undefined;

  constructor(t: TestContext, [file = "", ...words]: string[], { cwd = SDK, env }: SpawnOptions = {}) {
    const variables = { ...process.env, QUEUE: this.queue.name, NO_COLOR: "1", ...env };
    const child = spawn(file, words, { cwd, env: variables, detached: true });
    this.pid = child.pid ?? assert.fail(`cannot start ${file}`);
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (chunk) => {
        this.output += chunk;
      });
    child.on("close", (code, signal) => {
      this.#status = code ?? `${signal}`;
    });
    t.after(() => this.#status ?? process.kill(-this.pid, "SIGKILL"));
  }

  /** Waits for this output, and returns the pattern's first group. */
  async says(pattern: RegExp): Promise<string | undefined> {
    await until(
      () => pattern.test(this.output) || this.#status !== undefined,
      () => `no ${pattern} in ${this.output}`,
    );
    return (pattern.exec(this.output) ?? assert.fail(`no ${pattern} in ${this.output}`))[1];
  }

  /** Waits until the program and its children have ended. Returns its exit code or signal. */
  async ended(): Promise<number | string | undefined> {
    await until(
      () => this.#status !== undefined,
      () => `it still runs: ${this.output}`,
    );
    return this.#status;
  }
}

/**
 * Sends SIGTERM while `apps/worker.mts` is running a job, and checks that the job still completes. Returns the
 * program's exit code or signal.
 */
export async function stopInJob(program: Program, target = (workerPid: number) => workerPid) {
  const job = await program.queue.enqueue(null, { name: "slow" });
  process.kill(target(Number(await program.says(/began in (\d+)\n/))), "SIGTERM");
  const status = await program.ended();
  assert.equal(await job.state(), "done", program.output);
  return status;
}
