/** Timers, and primitives for waiting. */

import { clearTimeout, setTimeout } from "./builtins.js";

/** The longest delay of a Node timer. With a longer delay, the timer fires at once. */
const LONGEST_MS = 2 ** 31 - 1;

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/**
 * Calls `wake` after `ms`, even if that exceeds the limit of `setTimeout`. Returns a function that cancels the
 * call.
 */
export function after(ms: number, wake: () => void, keepsProcess = true): () => void {
  let timer: NodeJS.Timeout;
  const wait = (leftMs: number) => {
    timer = leftMs > LONGEST_MS ? setTimeout(wait, LONGEST_MS, leftMs - LONGEST_MS) : setTimeout(wake, leftMs);
    if (!keepsProcess) timer.unref();
  };
  wait(ms);
  return () => clearTimeout(timer);
}

/**
 * A one-time event. Unlike a long-lived promise, a latch does not leak memory: it forgets each wait that has ended,
 * whereas a promise retains memory for every `Promise.race` that used it.
 */
export class Latch {
  isSet = false;
  /** The listeners. The set is created lazily, because every job has a latch and most latches never have a listener. */
  #waiting: Set<() => void> | undefined;

  set(): void {
    this.isSet = true;
    if (this.#waiting) for (const wake of this.#waiting) wake();
    this.#waiting = undefined;
  }

  /** Calls `wake` when the latch is set. Returns a function that removes the listener. */
  listen(wake: () => void): () => void {
    if (this.isSet) wake();
    else this.#waiting = (this.#waiting ?? new Set<() => void>()).add(wake);
    return () => this.#waiting?.delete(wake);
  }

  /** Waits until `work` has ended or the latch is set. */
  race<T>(work: Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => work.then(resolve, reject).finally(this.listen(() => resolve(undefined))));
  }

  /** Returns whether the latch is set within `ms`. */
  async wait(ms = Number.POSITIVE_INFINITY, keepsProcess = true): Promise<boolean> {
    let [cancel, forget] = [() => {}, () => {}];
    await new Promise<void>((resolve) => {
      cancel = after(ms, resolve, keepsProcess);
      forget = this.listen(resolve);
    });
    cancel();
    forget();
    return this.isSet;
  }
}

/** A semaphore that limits how many operations run at once. Waiting operations start in arrival order. */
export class Semaphore {
  readonly #waiting = new Set<() => void>();

  constructor(private free: number) {}

  /**
   * Acquires one of the limited permits. Returns `undefined` if that succeeds at once. Otherwise returns a promise
   * that resolves when the permit is acquired.
   */
  take(): Promise<void> | undefined {
    return this.free-- > 0 ? undefined : new Promise((resolve) => this.#waiting.add(resolve));
  }

  leave(): void {
    if (this.free++ >= 0) return;
    const [next] = this.#waiting;
    if (next && this.#waiting.delete(next)) next();
  }
}

/** A promise that records whether it was awaited. If it rejects, this shows whether the program has seen the error. */
export class Watched<T> extends Promise<T> {
  isAwaited = false;
  /** Returns an error if the calling code must not await this promise. */
  refusal: (() => Error | undefined) | undefined;

  // biome-ignore lint/suspicious/noThenProperty: `await` and `catch` call it
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    const refusal = this.refusal?.();
    if (refusal) return Promise.reject<T>(refusal).then(onValue, onError);
    this.isAwaited = true;
    return super.then(onValue, onError);
  }

  /** Calls `listener` when the promise settles, without setting `isAwaited`. */
  onEnd(listener: (failure?: { error: unknown }) => void): Promise<void> {
    return super.then(
      () => listener(),
      (error) => listener({ error }),
    );
  }
}
