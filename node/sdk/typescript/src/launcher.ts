/**
 * Notices the end of `npm start`. npm passes a signal only to the shell that runs its script. Debian's `sh` then ends
 * without passing it on, and the worker would go on with its old code after each deploy.
 */

import { clearInterval, fs, setInterval } from "./builtins.js";

const LOOK_MS = 250;

/** Returns "" for a process that has ended, and on a system without `/proc`. */
function about(pid: number, file: string): string {
  try {
    return fs.readFileSync(`/proc/${pid}/${file}`, "utf8");
  } catch {
    return "";
  }
}

const parentOf = (pid: number) => Number(/^PPid:\s*(\d+)/m.exec(about(pid, "status"))?.[1]);

/** Calls `onEnd` when the shell of an npm script, which waits for this process, has ended. */
export function watchLauncher(onEnd: () => void): void {
  const script = process.env.npm_lifecycle_script;
  // Do not watch a script that starts its program in the background, because that program is meant to outlive the
  // script.
  if (!script || /(?<![&>])&(?!&)|\b(nohup|setsid)\b/.test(script)) return;
  const child = /\/tsx(\0|\/dist\/cli)/.test(about(process.ppid, "cmdline")) ? process.ppid : process.pid;
  const shell = parentOf(child);
  if (!about(shell, "cmdline").includes(`sh\0-c\0${script}`)) return;
  const watch = setInterval(() => {
    // Keep waiting if the read has failed (NaN), for example for lack of file descriptors: that does not prove that the
    // shell has ended.
    if ([shell, Number.NaN].includes(parentOf(child))) return;
    clearInterval(watch);
    onEnd();
  }, LOOK_MS).unref();
}
