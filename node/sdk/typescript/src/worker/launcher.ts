/**
 * Detects when `npm start` has ended. npm forwards a signal only to the shell that runs the script, and Debian's
 * `sh` exits without forwarding the signal to the worker. Without this check, the worker would keep running its old
 * code after a deploy.
 */

import { clearInterval, fs, setInterval } from "../forms/builtins.js";

const POLL_MS = 250;

/** Reads `/proc/<pid>/<file>`. Returns "" if the process has ended or the system has no `/proc`. */
function readProcFile(pid: number, file: string): string {
  try {
    return fs.readFileSync(`/proc/${pid}/${file}`, "utf8");
  } catch {
    return "";
  }
}

const parentOf = (pid: number) => Number(/^PPid:\s*(\d+)/m.exec(readProcFile(pid, "status"))?.[1]);

/** If this process runs in the foreground of an npm script, calls `onEnd` when the script's shell exits. */
export function watchLauncher(onEnd: () => void): void {
  const script = process.env.npm_lifecycle_script;
  // Do not watch a script that starts its program in the background, because that program is meant to outlive the
  // script.
  if (!script || /(?<![&>])&(?!&)|\b(nohup|setsid)\b/.test(script)) return;
  const child = /\/tsx(\0|\/dist\/cli)/.test(readProcFile(process.ppid, "cmdline")) ? process.ppid : process.pid;
  const shell = parentOf(child);
  if (!readProcFile(shell, "cmdline").includes(`sh\0-c\0${script}`)) return;
  const watch = setInterval(() => {
    // Keep watching if the parent is still the shell, or if reading the parent failed (NaN). The read can fail for lack
    // of file descriptors, so a failure does not prove that the shell has exited.
    if ([shell, Number.NaN].includes(parentOf(child))) return;
    clearInterval(watch);
    onEnd();
  }, POLL_MS).unref();
}
