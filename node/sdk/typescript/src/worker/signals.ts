/**
 * On SIGTERM and SIGINT, stops the workers of this process. Also decides who then ends the process: this library or
 * the user's program.
 *
 * The library's signal listener stays installed while jobs run, because `tsx` and exit hooks end the process if
 * theirs is the only listener.
 */

import type { Cluster } from "../connection/cluster.js";
import { performance } from "../forms/builtins.js";
import { shared } from "../forms/copies.js";
import { log } from "../forms/log.js";
import { watchLauncher } from "./launcher.js";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/**
 * A second signal within this time is ignored as a duplicate. A signal sent to a process group can arrive twice:
 * once directly, and once forwarded by `npm`.
 */
const DUPLICATE_SIGNAL_MS = 500;

/** A running worker, which can come from another copy of the library. `Worker` describes the members. */
interface Running {
  readonly cluster: Cluster;
  readonly queueName: string;
  readonly functions: readonly unknown[];
  readonly takesSignals: boolean;
  readonly alive: boolean;
  readonly joined: boolean;
  stop(): Promise<void>;
}

interface Shutdown {
  beganMs: number;
  /**
   * Whether the library ends the process. Otherwise the program has its own signal listener, and ends the process
   * itself.
   */
  exits: boolean;
}

/** The state that all loaded copies of the library share. The first copy listens for signals on behalf of all. */
const state = shared("signals", {
  running: new Set<Running>(),
  listener: onSignal,
  wasSignalled: false,
  watchesLauncher: false,
});
export const { running } = state;
let shutdown: Shutdown | undefined;

const workersTakingSignals = () => [...running].filter((worker) => worker.takesSignals);

/**
 * Returns whether `listener` is an exit hook such as `signal-exit`. Inspects the listener's source code, because
 * exit hooks have nothing else in common.
 *
 * If the library mistook a hook for the program's own listener, the process would never end. The library would wait
 * for the hook to end it, but a hook does so only as the signal's sole listener.
 */
function isExitHook(listener: object): boolean {
  return /\.(listeners|listenerCount)\(.*\.kill\(/s.test(String(listener));
}

function programListens(signal: NodeJS.Signals): boolean {
  return process.listeners(signal).some((listener) => listener !== state.listener && !isExitHook(listener));
}

function onSignal(signal: NodeJS.Signals): void {
  state.wasSignalled = true;
  if (!shutdown) {
    if (workersTakingSignals().length === 0) stopListeningAndReraise(signal);
    else void stopAll({ beganMs: performance.now(), exits: !programListens(signal) });
  } else if (!programListens(signal)) {
    // Another signal has arrived during the shutdown, and the program no longer listens for it. Frameworks such as
    // NestJS cause this: they clean up, remove their listener, and raise the signal again.
    //
    // The first time, make the library exit the process after the shutdown. If it is already set to do so, let the
    // signal kill the process now. Ignore a duplicate, which arrives within `DUPLICATE_SIGNAL_MS` of the original
    // signal.
    if (!shutdown.exits) shutdown.exits = true;
    else if (performance.now() - shutdown.beganMs > DUPLICATE_SIGNAL_MS) stopListeningAndReraise(signal);
  }
}

function onLauncherEnd(): void {
  if (state.wasSignalled || workersTakingSignals().length === 0) return;
  log.warn("the npm script has ended, so this process stops; begin the script with `exec`, and npm waits for the jobs");
  process.kill(process.pid, "SIGTERM");
}

async function stopAll(begun: Shutdown): Promise<void> {
  shutdown = begun;
  log.info("the workers stop, and let their running jobs end");
  while (workersTakingSignals().length > 0)
    await Promise.allSettled(workersTakingSignals().map((worker) => worker.stop()));
  shutdown = undefined;
  if (begun.exits) process.exit();
}

/** Removes this library's listeners. If no other listener is left, raises the signal again for its default effect. */
function stopListeningAndReraise(signal: NodeJS.Signals): void {
  setListening(false);
  if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
}

function setListening(isWanted: boolean): void {
  for (const signal of SIGNALS) {
    if (!isWanted) process.off(signal, state.listener);
    // Prepend the listener, so that it runs before the program's listeners. Node removes a `once` listener when it
    // calls it. If such a listener ran first, `programListens` would not find it.
    else if (!process.listeners(signal).includes(state.listener)) process.prependListener(signal, state.listener);
  }
}

export function register(worker: Running): void {
  running.add(worker);
  if (!worker.takesSignals) return;
  setListening(true);
  if (!state.watchesLauncher) watchLauncher(onLauncherEnd);
  state.watchesLauncher = true;
}

export function unregister(worker: Running): void {
  running.delete(worker);
  // After a signal, keep the listener installed. The program might just have raised another signal, and Node drops a
  // pending signal if its last listener is removed.
  if (workersTakingSignals().length === 0 && !state.wasSignalled) setListening(false);
}
