// `./dev bench chat`: many people chat on Wiber, and on Socket.IO with PostgreSQL. docs/reference/performance.md
// describes the method. The exit code is 1 if a check fails, and 2 if the benchmark cannot start.
import { writeFileSync } from 'node:fs';
import { constants } from 'node:os';
import { Chat } from './chat.ts';
import { measure } from './measure.ts';
import { type Options, readOptions } from './options.ts';
import { details, heading, type Result, table } from './report.ts';
import { SIDES, type SideName } from './sides.ts';

/** How much longer than planned a step may take. */
const SLACK_MS = 240_000;

function withDeadline<T>(what: string, planned_ms: number, step: Promise<T>): Promise<T> {
  const timer = setTimeout(() => {
    throw new Error(`${what} does not end: an answer or a delivery is missing, or the machine is busy`);
  }, planned_ms + SLACK_MS);
  return step.finally(() => clearTimeout(timer));
}

/** Starts a side with empty folders, and measures the chosen rows. */
async function* runSide(side: SideName, options: Options): AsyncGenerator<Result> {
  const chat = new Chat(await SIDES[side].start(options));
  await withDeadline(`filling ${side}`, 0, chat.populate(options.users));
  const duration_ms = options.seconds * 1_000;
  for (const row of options.rows) {
    yield { side, row, ...(await withDeadline(`${side} ${row}`, duration_ms, measure(chat, row, duration_ms))) };
  }
  chat.disconnect();
  await chat.side.servers.stop();
}

async function runAll(options: Options): Promise<void> {
  const { sides, runs, users, json } = options;
  const results: Result[] = [];
  for (let run = 0; run < runs; run++) {
    console.log(heading(`run ${run + 1} of ${runs}`));
    // Each run begins with another side, so that a drift of the machine's speed does not always favour the same side.
    for (const place of sides.keys()) {
      for await (const result of runSide(sides[(run + place) % sides.length]!, options)) {
        console.log(details(result));
        results.push(result);
        if (json) writeFileSync(json, JSON.stringify(results));
      }
    }
  }
  console.log(`\n${table(results, sides, users)}\n`);
  for (const { side, row, warnings } of results) {
    for (const warning of warnings) console.log(`In a run of ${side} ${row}, ${warning}.`);
  }
}

// Without a handler, a signal would end the process without the event `exit`, which stops the servers.
for (const signal of ['SIGHUP', 'SIGINT', 'SIGTERM'] as const) {
  process.on(signal, () => process.exit(128 + constants.signals[signal]));
}

let options: Options;
try {
  options = readOptions();
} catch (error) {
  console.error(`bench chat: ${(error as Error).message}`);
  process.exit(2);
}
if (options.isPlan) console.log(options.needsBuild ? 'build' : 'ready');
else await runAll(options);
