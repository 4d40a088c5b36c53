/** The stores and the timers of one chat. A store computes its snapshot from the chat's state when it is asked. */

import { isEqual } from "./json.mjs";
import type { Store } from "./types.mjs";

export class Hub {
  isClosed = false;
  isSignedOut = false;
  #version = 0;
  #isDue = false;
  readonly #watchers = new Set<() => void>();
  readonly #timers = new Set<ReturnType<typeof setTimeout>>();

  /** Listeners run later, because `centrifuge` ends the connection for good if one of its handlers throws. */
  changed(): void {
    this.#version++;
    if (this.#isDue) return;
    this.#isDue = true;
    queueMicrotask(() => {
      this.#isDue = false;
      for (const watcher of this.#watchers) queueMicrotask(watcher);
    });
  }

  /** `use` runs whenever somebody needs the current snapshot. After a sign-out, the snapshot is `blank`. */
  store<Snapshot extends object>(
    initial: Snapshot,
    compute: () => Snapshot,
    use: () => void,
    blank = initial,
  ): Store<Snapshot> {
    let snapshot = initial;
    let version = -1;
    const getSnapshot = () => {
      use();
      if (version === this.#version) return snapshot;
      version = this.#version;
      const next = this.isSignedOut ? { ...blank } : compute();
      let isSame = true;
      for (const key in next) {
        if (isEqual(next[key], snapshot[key])) next[key] = snapshot[key];
        else isSame = false;
      }
      if (!isSame) snapshot = next;
      return snapshot;
    };
    const subscribe = (listener: () => void) => {
      let told = getSnapshot();
      const watcher = () => {
        if (!this.#watchers.has(watcher) || told === getSnapshot()) return;
        told = snapshot;
        listener();
      };
      this.#watchers.add(watcher);
      return () => void this.#watchers.delete(watcher);
    };
    return { subscribe, getSnapshot, getServerSnapshot: () => initial };
  }

  /** Returns the function that cancels the timer. */
  after(ms: number, work: () => void): () => void {
    const cancel = () => {
      clearTimeout(timer);
      this.#timers.delete(timer);
    };
    const timer = setTimeout(() => {
      cancel();
      work();
    }, ms);
    this.#timers.add(timer);
    if (this.isClosed) cancel();
    return cancel;
  }

  /** Returns a function that runs `work` at once, or else when the pause since the last run is over. */
  throttled(pauseMs: number, work: () => void): () => void {
    let isPausing = false;
    let isWanted = false;
    const run = () => {
      isWanted = isPausing;
      if (isPausing) return;
      isPausing = true;
      this.after(pauseMs, () => {
        isPausing = false;
        if (isWanted) run();
      });
      work();
    };
    return run;
  }

  close(): void {
    this.isClosed = true;
    for (const timer of this.#timers) clearTimeout(timer);
    this.#timers.clear();
  }
}
