// Tests that rooms, blocks, deletions and the position of `--app-queue` last, and that deleted texts leave the disks.
import { execFile } from 'node:child_process';
import { readdirSync, readFileSync, rmSync } from 'node:fs';
import { join, relative } from 'node:path';
import { promisify } from 'node:util';
import { expect } from '@playwright/test';
import { status } from '../fixtures/admin.ts';
import { BINARIES } from '../fixtures/cluster.ts';
import { eventually, type Rig, range, test } from './rig.ts';
import { Backend } from './rooms/backend.ts';
import { Denied, type Publication, type Sent, Socket } from './rooms/socket.ts';
import { conversation } from './user.ts';

const [ROOM, EMPTIED, DIRECT] = ['room.kept', 'room.emptied', conversation('ada', 'bob')];
const PEOPLE = ['ada', 'bob', 'cy', 'eve', 'max'];
/** More than a segment of the log, which has 64 MiB. */
const FILLER = { count: 130, text: 'x'.repeat(512 << 10) };

async function wiber(rig: Rig, ...args: string[]): Promise<void> {
  await promisify(execFile)(join(BINARIES, 'wiber'), [...args, '--config', rig.cluster.config]);
}

/** Returns the files of the nodes and the gateways that contain `text`. */
function filesWith(rig: Rig, text: string): string[] {
  const contains = (path: string) => {
    try {
      return readFileSync(path).includes(text);
    } catch (error) {
      if (['EISDIR', 'ENOENT', 'ENXIO'].includes((error as NodeJS.ErrnoException).code ?? '')) return false;
      throw error;
    }
  };
  const { folder } = rig.cluster;
  const paths = readdirSync(folder, { recursive: true, encoding: 'utf8' }).map((name) => join(folder, name));
  return paths.filter(contains).map((path) => relative(folder, path));
}

class Story {
  /** The messages that users have sent and that were deleted afterwards. Each text is also the id. */
  readonly deleted: { user: string; call: { channel: string; data: string }; offset: number }[] = [];
  /** The erased messages that no notice names. */
  readonly erased: string[] = [];

  constructor(readonly backend: Backend) {}

  /** Connects with a wildcard token, and makes one call. */
  async call<T>(user: string, method: string, data: object): Promise<T | Denied> {
    const { rig } = this.backend;
    const socket = new Socket(rig, this.backend.token(user, true), rig.gateways[0].appPort);
    return socket.call<T>(method, data).finally(() => socket.client.disconnect());
  }

  async sendDoomed(user: string, channel: string, text: string): Promise<void> {
    const call = { channel, id: text, data: text, seen: await this.backend.newestOffset(channel) };
    const { offset } = (await this.call(user, 'send', call)) as Sent;
    this.deleted.push({ user, call, offset });
  }

  /** Ada and Bob talk. Cy joins late and may only read, Max is removed, and Eve is erased. Ada blocks Max. */
  async tell(): Promise<void> {
    const { chat, client, rig } = this.backend;
    for (const user of ['ada', 'bob', 'eve', 'max']) await chat.addParticipant(ROOM, user);
    await chat.addParticipant(EMPTIED, 'max');
    await chat.send(EMPTIED, 'max', 'alone');
    await chat.send(ROOM, 'max', 'hello');
    await chat.send(DIRECT, 'bob', 'hello');
    await this.sendDoomed('ada', ROOM, 'secret-old-in-room');
    await this.sendDoomed('ada', DIRECT, 'secret-old-in-conversation');
    const oldOfEve = await chat.send(ROOM, 'eve', 'secret-old-of-eve');
    this.erased.push(`${ROOM} ${oldOfEve.offset}`);
    for (const _ of range(FILLER.count)) await client.publish('filler', FILLER.text);
    await chat.addParticipant(ROOM, 'cy', { allow: ['sub', 'hst'] });
    await chat.send(ROOM, 'bob', 'welcome');
    await chat.send(ROOM, 'bob', 'a reaction', { quiet: true });
    await chat.send(ROOM, 'eve', 'secret-new-of-eve');
    await this.sendDoomed('bob', ROOM, 'secret-new-in-room');
    await this.sendDoomed('bob', DIRECT, 'secret-new-in-conversation');

    const [older, newer] = [filesWith(rig, 'secret-old'), filesWith(rig, 'secret-new')];
    expect(older.filter((file) => !newer.includes(file)).length, 'the sealed segments').toBeGreaterThanOrEqual(3);
    for (const { user, call, offset } of this.deleted) {
      expect(await this.call(user, 'delete', { channel: call.channel, offset })).toEqual({ changed: true });
    }
    expect(await chat.eraseUser('eve', { rooms: true })).toMatchObject({ rooms: 1, messages: 2 });
    for (const room of [ROOM, EMPTIED]) await chat.removeParticipant(room, 'max');
    await chat.block('ada', 'max');
    await wiber(rig, 'topics', 'delete', 'filler', '--yes');
  }

  async state(): Promise<object> {
    const { chat } = this.backend;
    return {
      rooms: await chat.rooms(),
      participants: await chat.participants(ROOM),
      lists: await Promise.all(PEOPLE.map((user) => chat.conversations(user))),
      histories: await Promise.all([ROOM, EMPTIED, DIRECT].map((channel) => this.backend.history(channel))),
    };
  }

  /** Checks on the users' port that all refusals hold, and that no repeat brings a deleted message back. */
  async expectRulesHold(): Promise<void> {
    const message = { id: 'refused', data: 'refused' };
    for (const [user, method, data] of [
      ['max', 'history', { channel: ROOM }],
      ['max', 'history', { channel: EMPTIED }],
      ['max', 'send', { channel: ROOM, ...message }],
      ['max', 'send', { channel: conversation('ada', 'max'), ...message }],
      ['eve', 'history', { channel: ROOM }],
      ['cy', 'send', { channel: ROOM, ...message }],
    ] as const) {
      expect(await this.call(user, method, data), `${method} of ${user} in ${data.channel}`).toBeInstanceOf(Denied);
    }
    const page = (await this.call('cy', 'history', { channel: ROOM })) as { publications: Publication[] };
    expect(page.publications[0]?.data).toBe('welcome');
    expect(JSON.stringify(page)).not.toContain('secret');
    for (const { user, call, offset } of this.deleted) {
      expect(await this.call(user, 'send', call), `a repeat of ${call.data}`).toEqual({ offset, duplicate: true });
    }
  }

  /** Runs `event` while no gateway runs, and while messages wait for their jobs. Nothing may change. */
  async survives(name: string, event: () => Promise<void>): Promise<void> {
    const { chat, rig } = this.backend;
    await test.step(name, async () => {
      for (const gateway of rig.gateways) await rig.kill(gateway.name);
      for (const channel of [ROOM, DIRECT]) await chat.send(channel, 'bob', `before ${name}`);
      const before = await this.state();
      await event();
      for (const gateway of rig.gateways) rig.revive(gateway.name);
      await this.backend.servesUsers();
      await this.expectRulesHold();
      expect(await this.state()).toEqual(before);
      expect(JSON.stringify(before)).not.toContain('secret');
      await this.backend.expectOneJobEach([ROOM, EMPTIED, DIRECT], this.erased);
    });
  }
}

test('rooms, blocks and deletions survive restarts, cleaning, a rebuilt node and a restore', async ({ rig }) => {
  const { cluster } = rig;
  const story = new Story(await Backend.start(rig));
  const restartAll = async (meanwhile?: () => Promise<void>) => {
    for (const id of cluster.ids) await rig.kill(id);
    await meanwhile?.();
    for (const id of cluster.ids) rig.revive(id);
    await rig.leader();
  };
  const clean = async () => {
    await wiber(rig, 'clean');
    expect(filesWith(rig, 'secret-')).toEqual([]);
    expect(filesWith(rig, 'welcome').length).toBeGreaterThanOrEqual(3);
  };
  await story.tell();
  await story.expectRulesHold();

  await story.survives('a restart of all nodes', restartAll);
  await story.survives('cleaning', clean);
  await story.survives('a restart after cleaning', restartAll);

  await story.survives('a rebuilt node that leads', async () => {
    await rig.kill('n3');
    rmSync(join(cluster.dataRoot, 'n3'), { recursive: true });
    rig.revive('n3');
    await wiber(rig, 'status', '--wait');
    await eventually('n3 votes', async () => (await status(cluster.port('n3')))?.role !== 'learner');
    for (let { id } = await rig.leader(); id !== 'n3'; { id } = await rig.leader()) {
      await rig.kill(id);
      rig.revive(id);
    }
  });

  await story.survives('a restore into a new cluster', async () => {
    await wiber(rig, 'backup', rig.path('backup.wiber'));
    await restartAll(async () => {
      rmSync(cluster.dataRoot, { recursive: true });
      await wiber(rig, 'restore', rig.path('backup.wiber'), '--data-root', cluster.dataRoot);
    });
  });
  expect(filesWith(rig, 'secret-'), 'after repeats of the deleted messages').toEqual([]);
});
