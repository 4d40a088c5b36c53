// The server processes of one side, in a temporary folder. They also end when the benchmark fails or is interrupted.
import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { processorMs } from '../../live/usage.ts';

interface Options extends SpawnOptions {
  /** Returns the server's processor time so far, in milliseconds. */
  meter?: (pid: number) => number;
}

export class Servers {
  readonly folder: string;
  readonly #running: (Options & { name: string; child: ChildProcess })[] = [];

  constructor(parent: string) {
    this.folder = mkdtempSync(join(parent, 'wiber-chat-'));
    process.on('exit', this.#end);
  }

  start(name: string, program: string, args: (string | number)[], options: Options = {}): void {
    const path = join(this.folder, `${name}.log`);
    const log = openSync(path, 'a');
    const child = spawn(program, args.map(String), { cwd: this.folder, stdio: ['ignore', log, log], ...options });
    closeSync(log);
    child.on('exit', () => {
      if (!child.killed) throw new Error(`${name} has ended:\n${readFileSync(path, 'utf8').slice(-2_000)}`);
    });
    this.#running.push({ ...options, name, child });
  }

  /** Returns each server's processor time so far, with the kernel's. */
  processorMs(): Map<string, number> {
    return new Map(
      this.#running.map(({ name, child, meter }) => [name, meter?.(child.pid!) ?? processorMs([child.pid!])]),
    );
  }

  async stop(): Promise<void> {
    process.off('exit', this.#end);
    this.#end();
    await Promise.all(this.#running.map(({ child }) => once(child, 'exit')));
  }

  readonly #end = (): void => {
    for (const { child, killSignal } of this.#running.toReversed()) child.kill(killSignal ?? 'SIGKILL');
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 9 });
  };
}
