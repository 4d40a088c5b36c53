// Reads the command line, and checks that the machine has what the chosen sides need.
import { existsSync, statfsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { findPostgres } from './postgres.ts';
import { ROWS, type RowName } from './rows.ts';
import { type Setup, SIDES, type SideName } from './sides.ts';

const TMPFS_MAGIC = 0x01021994;

export interface Options extends Setup {
  sides: SideName[];
  rows: RowName[];
  runs: number;
  users: number;
  seconds: number;
  json: string | undefined;
  /** Only say whether Wiber must be built. `./dev` asks first, so that a mistake does not show only after the build. */
  isPlan: boolean;
  needsBuild: boolean;
}

/** Returns the listed keys of `all`, in the order of `all`. */
function chosen<Name extends string>(flag: string, all: Record<Name, unknown>, list?: string): Name[] {
  const known = Object.keys(all) as Name[];
  const names = list?.split(',') ?? known;
  const unknown = names.find((name) => !Object.hasOwn(all, name));
  if (unknown !== undefined) throw new Error(`${flag} does not know "${unknown}". Choose from ${known}.`);
  return known.filter((name) => names.includes(name));
}

export function readOptions(): Options {
  const text = { type: 'string' } as const;
  const flag = { type: 'boolean', default: false } as const;
  const { values } = parseArgs({
    options: {
      sides: text,
      rows: text,
      runs: text,
      users: text,
      seconds: text,
      programs: text,
      postgres: text,
      json: text,
      'no-seen': flag,
      plan: flag,
    },
  });
  const [sides, rows] = [chosen('--sides', SIDES, values.sides), chosen('--rows', ROWS, values.rows)];
  const [runs, users, seconds] = [Number(values.runs ?? 3), Number(values.users ?? 1_000), Number(values.seconds ?? 4)];
  if (!(Number.isInteger(runs) && runs > 0)) throw new Error('--runs must be a whole number above 0.');
  if (!(users >= 40 && users % 20 === 0)) throw new Error('--users must be a multiple of 20, and at least 40.');
  if (!(seconds > 0 && seconds <= 300)) throw new Error('--seconds must be above 0, and at most 300.');

  const postgres = values.postgres && resolve(values.postgres);
  if (sides.some((side) => side.startsWith('pg'))) findPostgres(postgres);
  const programs = resolve(values.programs ?? process.env.WIBER_BINARIES ?? 'target/release');
  const missing = ['wiber-node', 'wiber-gateway'].find((name) => !existsSync(join(programs, name)));
  if (values.programs && missing) throw new Error(`${programs} has no ${missing}.`);
  const needsBuild = !values.programs && sides.some((side) => side.startsWith('wiber'));
  // PostgreSQL may run as another user, who cannot enter the clone.
  const data = resolve(process.env.WIBER_BENCH_DIR || '/var/tmp');
  if (statfsSync(data).type === TMPFS_MAGIC)
    throw new Error(`${data} is in memory. Set WIBER_BENCH_DIR to a folder on a disk.`);
  const { json, plan: isPlan } = values;
  return {
    sides,
    rows,
    runs,
    users,
    seconds,
    programs,
    postgres,
    data,
    json,
    isPlan,
    needsBuild,
    sendsSeen: !values['no-seen'],
  };
}
