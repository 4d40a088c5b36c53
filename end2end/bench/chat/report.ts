// Formats each measurement as a line, and the medians of all runs as a table.
import type { Figures, Measurement } from './measure.ts';
import { type RowName, sizesFor } from './rows.ts';
import { SIDES, type SideName } from './sides.ts';

export interface Result extends Measurement {
  side: SideName;
  row: RowName;
}

const COLUMNS: [keyof Figures, string][] = [
  ['perSecond', 'a second'],
  ['p50_ms', 'p50 ms'],
  ['p99_ms', 'p99 ms'],
  ['answer_ms', 'answer ms'],
  ['news_ms', 'news ms'],
  ['servers_ms', 'servers ms'],
  ['clients_ms', 'clients ms'],
  ['commits', 'commits'],
  ['lists', 'lists'],
];

function rounded(value: number): string {
  const digits = value < 10 ? 2 : 3;
  return value.toLocaleString('en', { minimumSignificantDigits: 2, maximumSignificantDigits: digits });
}

function median(values: number[]): number {
  const sorted = values.toSorted((a, b) => a - b);
  const middle = (sorted.length - 1) / 2;
  return (sorted[Math.floor(middle)]! + sorted[Math.ceil(middle)]!) / 2;
}

function aligned(label: string, cells: string[], rest: string): string {
  return `${label.padEnd(17)}${cells.map((cell) => cell.padStart(11)).join('')}  ${rest}`;
}

export function heading(label: string): string {
  return aligned(
    label,
    COLUMNS.map(([, title]) => title),
    'ms by server (* leads)',
  );
}

export function details(result: Result): string {
  const cells = COLUMNS.map(([figure]) => result[figure]).map((value) => (value ? rounded(value) : ''));
  const servers = result.byServer.map(([name, processor_ms]) => `${name} ${rounded(processor_ms)}`).join(', ');
  return aligned(`${result.side} ${result.row}`, cells, [servers, ...result.warnings].join('; '));
}

type Line = [row: RowName, title: string, figure: (run: Figures) => number | undefined, unit: string];

function linesFor(users: number): Line[] {
  const { calm, steady, room, group, 'calm-room': roomRate } = sizesFor(users);
  return [
    ['calm', `${calm} messages a second: until the reader has a message`, (run) => run.p50_ms, ' ms'],
    ['calm', "the same: until the reader's list has the news", (run) => run.news_ms, ' ms'],
    ['calm', 'the same: processor time for a message and its read', (run) => run.servers_ms, ' ms'],
    ['steady', `${steady} messages a second: processor time`, (run) => run.servers_ms, ' ms'],
    ['pairs', 'full load: processor time', (run) => run.servers_ms, ' ms'],
    ['pairs', 'full load: messages a second', (run) => run.perSecond, ''],
    ['lists', 'pages that list again on news: until the reader has a message', (run) => run.p50_ms, ' ms'],
    ['open', 'opening the app: processor time', (run) => run.servers_ms, ' ms'],
    ['calm-room', `a room of ${room}, ${roomRate} messages a second: until all have one`, (run) => run.p50_ms, ' ms'],
    ['calm-room', 'the same: processor time for a message', (run) => run.servers_ms, ' ms'],
    ['room', `a room of ${room} at full load: processor time for a message`, (run) => run.servers_ms, ' ms'],
    ['receipts', `a room of ${group}: processor time for a message that all read`, (run) => run.servers_ms, ' ms'],
    ['idle', 'idle, of one processor', (run) => (100 * run.servers_ms) / 1_000, ' %'],
  ];
}

export function table(results: Result[], sides: SideName[], users: number): string {
  const markdown = (cells: string[]) => `| ${cells.join(' | ')} |`;
  const head = [`${users.toLocaleString('en')} users`, ...sides.map((side) => SIDES[side].title)];
  const lines = [markdown(head), `|${'---|'.repeat(head.length)}`];
  for (const [row, title, figure, unit] of linesFor(users)) {
    const runs = results.filter((run) => run.row === row);
    const values = (side: SideName) => runs.filter((run) => run.side === side).flatMap((run) => figure(run) ?? []);
    if (runs.length > 0) lines.push(markdown([title, ...sides.map((side) => rounded(median(values(side))) + unit)]));
  }
  return lines.join('\n');
}
