// Starts a private PostgreSQL. With standbys, a commit waits for the flush of one of them, as Wiber's does.
import { execFileSync, spawnSync } from 'node:child_process';
import { chownSync, existsSync, readdirSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { eventually } from '../../live/rig.ts';
import { familyProcessorMs } from '../../live/usage.ts';
import type { Servers } from './servers.ts';

const DEBIAN = '/usr/lib/postgresql';
const PROGRAMS = ['postgres', 'initdb', 'pg_basebackup', 'pg_isready', 'psql'];

/** Returns the folder with PostgreSQL's programs: the chosen one, one of `PATH`, or Debian's newest. */
export function findPostgres(chosen?: string): string {
  const versions = existsSync(DEBIAN) ? readdirSync(DEBIAN).sort((a, b) => Number(b) - Number(a)) : [];
  const usual = [...(process.env.PATH ?? '').split(delimiter), ...versions.map((one) => join(DEBIAN, one, 'bin'))];
  const found = (chosen ? [chosen] : usual).find((folder) => PROGRAMS.every((name) => existsSync(join(folder, name))));
  if (found) return found;
  throw new Error(
    `PostgreSQL's server is missing${chosen ? ` in ${chosen}` : ''}. Install it: sudo apt-get install postgresql\n` +
      'Or name the folder of its programs with --postgres, or measure only Wiber with --sides wiber3,wiber1.',
  );
}

/** PostgreSQL refuses to run as root, so root gives the folder to `nobody`. Returns the options for its programs. */
function ownerOf(folder: string): { cwd: string; uid?: number; gid?: number } {
  if (process.getuid?.() !== 0) return { cwd: folder };
  const id = (flag: string) => Number(execFileSync('id', [flag, 'nobody']));
  const [uid, gid] = [id('-u'), id('-g')];
  chownSync(folder, uid, gid);
  return { cwd: folder, uid, gid };
}

/** Starts the primary on the first port, and a standby on each other port. Returns a function that runs SQL. */
export async function startPostgres(
  servers: Servers,
  programs: string,
  ports: number[],
): Promise<(sql: string) => string> {
  const owner = ownerOf(servers.folder);
  const primary = ['--host=127.0.0.1', `--port=${ports[0]}`, '--username=postgres'];
  const run = (name: string, ...args: string[]) =>
    execFileSync(join(programs, name), args, { ...owner, stdio: 'pipe', encoding: 'utf8' });
  const query = (sql: string) => run('psql', ...primary, '-XAtc', sql);
  const settings = [
    '--listen_addresses=127.0.0.1',
    '--unix_socket_directories=',
    '--shared_buffers=512MB',
    '--jit=off',
    `--synchronous_standby_names=${ports.length > 1 ? 'ANY 1 (*)' : ''}`,
  ];
  // SIGKILL would leave the children and the shared memory behind.
  const options = { ...owner, killSignal: 'SIGQUIT', meter: familyProcessorMs } as const;
  for (const [place, port] of ports.entries()) {
    const name = `pg${place + 1}`;
    if (place === 0)
      run('initdb', '--no-sync', '--auth=trust', '--username=postgres', '--encoding=UTF8', '--locale=C', name);
    else run('pg_basebackup', ...primary, '--no-sync', '--write-recovery-conf', '--checkpoint=fast', '-D', name);
    servers.start(name, join(programs, 'postgres'), ['-D', name, '-p', port, ...settings], options);
    await eventually('PostgreSQL answers', () => spawnSync(join(programs, 'pg_isready'), primary).status === 0);
  }
  const standbys = () => Number(query("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"));
  await eventually('the standbys are in the quorum', () => standbys() === ports.length - 1);
  return query;
}
