// Reads the processor and memory use of processes from Linux's /proc.
import { readdirSync, readFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';

/** The unit of the times in `/proc/<pid>/stat`. */
const TICK_MS = 10;

function sum(pids: number[], file: string, parse: (text: string) => number): number {
  return pids.reduce((total, pid) => total + parse(readFileSync(`/proc/${pid}/${file}`, 'utf8')), 0);
}

/** Returns the fields of `/proc/<pid>/stat` that follow the program's name. */
function statFields(text: string): string[] {
  return text.slice(text.lastIndexOf(')') + 2).split(' ');
}

/** Returns the total processor time of the processes so far: user time plus system time. */
export function processorMs(pids: number[]): number {
  return sum(pids, 'stat', (text) => {
    const fields = statFields(text);
    return (Number(fields[11]) + Number(fields[12])) * TICK_MS;
  });
}

/**
 * Returns the processor time of a process and its children, which must have one thread each. Reads the scheduler's
 * nanoseconds, because many small processes would each lose a part of a tick.
 */
export function familyProcessorMs(parent: number): number {
  let total_ms = sum([parent], 'stat', (text) => {
    const [endedUser, endedSystem] = statFields(text).slice(13);
    return (Number(endedUser) + Number(endedSystem)) * TICK_MS;
  });
  for (const pid of readdirSync('/proc').map(Number).filter(Number.isInteger)) {
    try {
      const isFamily = pid === parent || sum([pid], 'stat', (text) => Number(statFields(text)[1])) === parent;
      if (isFamily) total_ms += sum([pid], 'schedstat', (text) => Number.parseInt(text) / 1e6);
    } catch (error) {
      const hasEnded = ['ENOENT', 'ESRCH'].includes((error as NodeJS.ErrnoException).code ?? '');
      if (pid === parent || !hasEnded) throw error;
    }
  }
  return total_ms;
}

/** Measures the processes' processor use over the next `seconds`, in percent of one processor. */
export async function processorPercent(pids: number[], seconds: number): Promise<number> {
  const [before, began] = [processorMs(pids), performance.now()];
  await delay(seconds * 1_000);
  return (100 * (processorMs(pids) - before)) / (performance.now() - began);
}

/** Returns the resident memory, without the programs' code. */
export function memoryKib(pids: number[]): number {
  return sum(pids, 'status', (text) => Number(/RssAnon:\s+(\d+)/.exec(text)![1]));
}

export function maxOpenFiles(): number {
  return sum([process.pid], 'limits', (text) => Number(/Max open files\s+(\d+)/.exec(text)![1]));
}

export function percentile(values: number[], percent: number): number {
  return values.toSorted((a, b) => a - b)[Math.ceil((values.length * percent) / 100) - 1]!;
}

export function report(what: string, value: number, unit: string): void {
  console.log(`    ${what.padEnd(72)} ${value.toFixed(value < 10 ? 2 : 1).padStart(8)} ${unit}`);
}
