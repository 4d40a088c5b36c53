// Decides when a load starts its operations.
import { setTimeout as delay } from 'node:timers/promises';
import { range } from '../../live/rig.ts';

/** Starts operations for the given time, and waits until they have ended. */
export type Load = (duration_ms: number) => Promise<unknown>;

/** Runs `work` once for each item, at most `limit` at a time. */
export async function inFlight<T>(limit: number, items: T[], work: (item: T) => Promise<unknown>): Promise<void> {
  const remaining = items.values();
  await Promise.all(
    range(limit).map(async () => {
      for (const item of remaining) await work(item);
    }),
  );
}

/** Each actor starts its next operation when its last one has ended. */
export function closedLoop<T>(actors: T[], operate: (actor: T, start: number) => Promise<void>): Load {
  return (duration_ms) => {
    const end = performance.now() + duration_ms;
    return Promise.all(
      actors.map(async (actor) => {
        while (performance.now() < end) await operate(actor, performance.now());
      }),
    );
  };
}

/** Poisson arrivals, the same for each side. `operate` gets the planned start, so a late start counts as latency. */
export function paced(perSecond: number, operate: (start: number) => Promise<void>): Load {
  // The MINSTD generator.
  const [multiplier, modulus] = [48_271, 2 ** 31 - 1];
  return async (duration_ms) => {
    const operations = [];
    let random = 7_919;
    let due = performance.now();
    const end = due + duration_ms;
    while (due < end) {
      const early_ms = due - performance.now();
      if (early_ms > 0) await delay(early_ms);
      operations.push(operate(Math.min(due, performance.now())));
      random = (random * multiplier) % modulus;
      due -= (Math.log(random / modulus) * 1_000) / perSecond;
    }
    await Promise.all(operations);
  };
}
