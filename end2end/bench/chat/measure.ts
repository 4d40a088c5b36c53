// Measures one row on one side.
import { percentile } from '../../live/usage.ts';
import { type Chat, Tally } from './chat.ts';
import { ROWS, type RowName } from './rows.ts';

/** Processor times, commits and lists are for one operation. In the row `idle`, they are for one second. */
export interface Figures {
  perSecond: number;
  p50_ms: number | undefined;
  p99_ms: number | undefined;
  answer_ms: number | undefined;
  news_ms: number | undefined;
  servers_ms: number;
  clients_ms: number;
  commits: number | undefined;
  lists: number;
}

export interface Measurement extends Figures {
  /** The parts of `servers_ms`. The leader's name ends in `*`. */
  byServer: [name: string, processor_ms: number][];
  warnings: string[];
}

export async function measure(chat: Chat, row: RowName, duration_ms: number): Promise<Measurement> {
  const { side } = chat;
  chat.listsOnNews = row === 'lists';
  const load = await ROWS[row](chat);
  await load(duration_ms / 5);
  await chat.settle();

  chat.tally = new Tally();
  const raftBefore = await side.raft?.();
  const [serversBefore, clientsBefore, start] = [side.servers.processorMs(), process.cpuUsage(), performance.now()];
  await load(duration_ms);
  await chat.settle();
  const seconds = (performance.now() - start) / 1_000;
  const [clients, servers] = [process.cpuUsage(clientsBefore), side.servers.processorMs()];
  const raft = await side.raft?.();

  const { done_ms, answer_ms, news_ms, lists, retries, outOfOrder } = chat.tally;
  const count = done_ms.length || seconds;
  const byServer: Measurement['byServer'] = [...servers].map(([name, total_ms]) => [
    name === raft?.leader ? `${name}*` : name,
    (total_ms - serversBefore.get(name)!) / count,
  ]);
  const warnings = [];
  if (raft?.term !== raftBefore?.term) warnings.push('the nodes held an election');
  if (retries > 0) warnings.push(`${retries} calls were refused and repeated`);
  if (outOfOrder > 0) warnings.push(`${outOfOrder} deliveries were out of order`);
  return {
    perSecond: done_ms.length / seconds,
    p50_ms: percentile(done_ms, 50),
    p99_ms: percentile(done_ms, 99),
    answer_ms: percentile(answer_ms, 50),
    news_ms: percentile(news_ms, 50),
    servers_ms: byServer.reduce((sum, [, processor_ms]) => sum + processor_ms, 0),
    clients_ms: (clients.user + clients.system) / 1_000 / count,
    commits: raft && raftBefore && (raft.commit_index - raftBefore.commit_index) / count,
    lists: lists / count,
    byServer,
    warnings,
  };
}
