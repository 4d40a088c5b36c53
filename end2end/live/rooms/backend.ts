// An application's backend, which uses the TypeScript library. The library is imported from its sources, so that these
// tests need no build of it.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { expect } from '@playwright/test';
import type * as Library from '../../../node/sdk/typescript/src/index.ts';
import { BINARIES } from '../../fixtures/cluster.ts';
import type { Rig } from '../rig.ts';

const wiber: typeof Library = createRequire(import.meta.url)('../../../node/sdk/typescript/src/index.ts');
wiber.setLogger({ info() {}, warn() {}, error: console.error });

export type Right = Library.Right;
export type Stored = Library.ChatMessage;
export type Grant = Required<Library.ParticipantOptions>;

export const RIGHTS: Right[] = ['sub', 'pub', 'hst', 'prs'];
export const QUEUE = 'chat';
const CALLS: Library.UserCall[] = ['participants', 'leave', 'block', 'unblock', 'delete'];

export class Backend {
  readonly client: Library.Client;
  readonly chat: Library.Chat;

  constructor(readonly rig: Rig) {
    const addresses = rig.cluster.ports.nodes.map((port) => `127.0.0.1:${port}`);
    this.client = new wiber.Client({ addresses, timeoutMs: 60_000 });
    this.chat = new wiber.Chat({ client: this.client });
    rig.defer(() => this.client.close());
  }

  /** Starts three nodes, and two gateways with the users' port and `--app-queue`. */
  static async start(rig: Rig): Promise<Backend> {
    await rig.startWiber({ gateways: 0, hasFaults: true });
    for (const { name, port, appPort } of rig.gateways) {
      rig.spawn(name, join(BINARIES, 'wiber-gateway'), [
        ...['--config', rig.cluster.config, '--bind', '127.0.0.1', '--port', `${port}`, '--data-root', rig.path(name)],
        ...['--app-port', `${appPort}`, '--app-secret-file', rig.path('app.secret'), '--app-queue', QUEUE],
      ]);
    }
    const backend = new Backend(rig);
    await backend.servesUsers();
    return backend;
  }

  async servesUsers(): Promise<void> {
    for (const { name, appPort } of this.rig.gateways) await this.rig.ready({ name, port: appPort }, '/healthz');
  }

  /** Signs a token with all calls. A wildcard token also grants all rights in `room.*`, which rooms must ignore. */
  token(user: string, hasWildcard = false): string {
    const caps = hasWildcard ? [{ channels: ['room.*'], match: 'wildcard', allow: RIGHTS }] : [];
    return wiber.userToken(user, readFileSync(this.rig.path('app.secret')), { calls: CALLS, claims: { caps } });
  }

  async newestOffset(channel: string): Promise<number> {
    return (await this.chat.history(channel, { limit: 1 }))[0]?.offset ?? 0;
  }

  /** Returns all messages and notices of a channel, oldest first. */
  async history(channel: string): Promise<Stored[]> {
    const all: Stored[] = [];
    for (;;) {
      const page = await this.chat.history(channel, { before: all[0]?.offset, limit: 500 });
      if (page.length === 0) return all;
      all.unshift(...page);
    }
  }

  /**
   * Waits until each message has exactly one job. A deleted message may have none, and a notice must have none.
   * The notice of an erasure names only its newest message, so `erased` has the others, as `channel offset`.
   */
  async expectOneJobEach(channels: string[], erased: string[] = []): Promise<void> {
    const [expected, deleted] = [[] as string[], new Set(erased)];
    for (const channel of channels) {
      for (const { offset, sender, quiet, deletes } of await this.history(channel)) {
        if (deletes === null) expected.push(`${channel} ${offset} ${sender} ${quiet}`);
        else deleted.add(`${channel} ${deletes}`);
      }
    }
    await expect(async () => {
      const excused = new Set(deleted);
      const jobs = (await this.#jobs())
        .filter(({ data }) => !excused.delete(`${data.channel} ${data.offset}`))
        .map(({ data, headers }) => `${data.channel} ${data.offset} ${data.user} ${'wiber-quiet' in headers}`);
      expect(jobs.sort(), 'the jobs').toEqual(expected.sort());
    }).toPass({ timeout: 30_000 });
  }

  async #jobs(): Promise<Library.StoredRecord<Library.MessageJob>[]> {
    const all: Library.StoredRecord<Library.MessageJob>[] = [];
    for (;;) {
      const start = (all.at(-1)?.offset ?? 0) + 1;
      const page = await this.client.read<Library.MessageJob>(QUEUE, { start, limit: 500 });
      if (page.length === 0) return all;
      all.push(...page);
    }
  }
}
