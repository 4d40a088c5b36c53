// Builds the page, and starts a Wiber cluster in the current folder and then the backend.
// Ctrl-C ends both, and keeps the messages.
// In production, run Wiber as a service, and server/main.ts by itself.

import { type ChildProcess, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { build } from "vite";

const { PORT = "3000", WIBER_APP_PORT = "8000", NODE_DATA_ROOT = ".data" } = process.env;
const CHECK_SECRET_FILE = `${NODE_DATA_ROOT}/check.secret`;
const FLAGS = [
  "--bind=127.0.0.1",
  `--app-port=${WIBER_APP_PORT}`,
  "--app-queue=chat",
  "--app-reports=reports",
  `--app-check=http://127.0.0.1:${PORT}/check`,
  `--app-check-secret-file=${CHECK_SECRET_FILE}`,
];

const children: ChildProcess[] = [];
let isStopping = false;

/** Starts a program in its own process group, so that Ctrl-C reaches only this script. */
function start(program: string, words: string[], env = process.env) {
  const child = spawn(program, words, { env, detached: true, stdio: ["ignore", "pipe", "inherit"] });
  children.unshift(child);
  child.once("exit", (code) => stop(code ?? 1));
  return createInterface(child.stdout).on("line", console.log);
}

/** Ends the backend first, because its running jobs need the cluster. */
async function stop(exitCode: number) {
  if (isStopping) return;
  isStopping = true;
  process.exitCode = exitCode;
  for (const child of children) if (child.kill("SIGTERM")) await once(child, "exit");
}

await build({ root: import.meta.dirname, logLevel: "warn" });

mkdirSync(NODE_DATA_ROOT, { recursive: true });
if (!existsSync(CHECK_SECRET_FILE))
  writeFileSync(CHECK_SECRET_FILE, `whsec_${randomBytes(32).toString("base64")}\n`, { mode: 0o600 });

for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => stop(0));

start("wiber", ["up", "--no-open", ...FLAGS]).on("line", (line) => {
  if (!line.startsWith("Nodes: ") || isStopping) return;
  start(process.execPath, [`${import.meta.dirname}/server/main.ts`], {
    WIBER_APP_SECRET_FILE: `${NODE_DATA_ROOT}/app.secret`,
    WIBER_APP_CHECK_SECRET_FILE: CHECK_SECRET_FILE,
    ...process.env,
    WIBER_ADDR: line.match(/(?<= at )[^,]+/g)?.join(),
  });
});
