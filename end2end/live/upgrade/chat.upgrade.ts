// Upgrades a released cluster while users chat: first the nodes, then the gateways, then the log format. From
// format 7 on, the cluster also goes back to the release before the switch. `./dev upgrade` runs this file.
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect } from '@playwright/test';
import { WebSocket } from 'ws';
import { BINARIES } from '../../fixtures/cluster.ts';
import { Balancer } from '../faults.ts';
import { eventually, type Gateway, PATIENCE_MS, type Rig, range, retried, test } from '../rig.ts';
import { User } from '../user.ts';
import { Archive } from './archive.ts';
import { Talkers } from './talkers.ts';

const { WIBER_RELEASED_NODE: nodeProgram, WIBER_RELEASED_GATEWAY: gatewayProgram } = process.env;
const releasedFormat = Number(process.env.WIBER_RELEASED_FORMAT);

test.skip(!nodeProgram || !gatewayProgram, 'it needs a release; run ./dev upgrade');
test.beforeEach(({ rig }) => rig.startWiber({ hasAppPort: true, nodeProgram, gatewayProgram }));

/** Kills a node, and starts it with `program`, by default today's. */
async function restartNode(rig: Rig, id: string, program = join(BINARIES, 'wiber-node')): Promise<void> {
  await rig.kill(id);
  rig.revive(id, program);
  await rig.leader();
}

/** Kills a gateway, and starts it with `program`, by default today's. */
async function restartGateway(rig: Rig, gateway: Gateway, program = join(BINARIES, 'wiber-gateway')): Promise<void> {
  await rig.kill(gateway.name);
  rig.revive(gateway.name, program);
  await rig.ready(gateway);
}

/** Returns the command's output. A refusal is an error that has `code` and `stderr`. */
async function switchFormat(rig: Rig): Promise<string> {
  return (await promisify(execFile)(join(BINARIES, 'wiber'), ['switch-format', '--config', rig.cluster.config])).stdout;
}

/** Returns the status with which the gateway answers the opening of a socket. */
function openingStatus({ appPort }: Gateway): Promise<number | undefined> {
  const socket = new WebSocket(`ws://127.0.0.1:${appPort}/connection/websocket`);
  return new Promise<number | undefined>((resolve) => {
    socket.on('open', () => resolve(101)).on('error', () => resolve(undefined));
    socket.on('unexpected-response', (_, answer) => resolve(answer.statusCode));
  }).finally(() => socket.terminate());
}

async function health({ appPort }: Gateway): Promise<string> {
  const answer = await fetch(`http://127.0.0.1:${appPort}/healthz`);
  return `${answer.status} ${await answer.text()}`;
}

/** Tries once to connect with a valid token. */
function admits(rig: Rig, { appPort }: Gateway, user: string): Promise<boolean> {
  const socket = new WebSocket(`ws://127.0.0.1:${appPort}/connection/websocket`);
  return new Promise<boolean>((resolve) => {
    socket.on('open', () => socket.send(JSON.stringify({ id: 1, connect: { token: rig.token(user) } })));
    socket.on('message', (reply) => resolve(reply.toString().includes('"connect":')));
    socket.on('close', () => resolve(false)).on('error', () => resolve(false));
  }).finally(() => socket.terminate());
}

test('users keep every message and read marker through an upgrade', async ({ rig }) => {
  const { port } = await new Balancer().listen(rig);
  const talkers = new Talkers(rig, port, 6);
  const archive = new Archive(rig, new User(rig, 'ada', port));
  const stage = (title: string, change: () => Promise<unknown>) =>
    test.step(title, async () => {
      await change();
      await archive.verify();
      await Promise.all([talkers.progress(), archive.add(12)]);
    });
  const upgrade = async () => {
    for (const id of rig.cluster.ids) await stage(`upgrade ${id}`, () => restartNode(rig, id));
    for (const gateway of rig.gateways) await stage(`upgrade ${gateway.name}`, () => restartGateway(rig, gateway));
  };
  const goBack = async () => {
    for (const gateway of rig.gateways) {
      await stage(`downgrade ${gateway.name}`, () => restartGateway(rig, gateway, gatewayProgram));
    }
    for (const id of rig.cluster.ids) await stage(`downgrade ${id}`, () => restartNode(rig, id, nodeProgram));
  };

  for (const _ of range(12)) await archive.add(50);
  if (releasedFormat >= 7) {
    await talkers.addRoom('lounge');
    talkers.useSeen();
  }
  await stage('chat on the release', () => talkers.start());
  await upgrade();
  if (releasedFormat >= 7) {
    await goBack();
    await upgrade();
  }
  // The nodes refuse the switch for some seconds after a released gateway has stopped.
  await stage('switch the format', async () => {
    const output = await retried(() => switchFormat(rig));
    console.log(`    ${output}`);
    // The release may have the newest format. In either case, the upgrade alone must not have changed the format.
    expect(output).toMatch(new RegExp(`(switched from|has) log format ${releasedFormat} (to|already)`));
  });
  talkers.useSeen();
  for (const id of rig.cluster.ids) await stage(`restart ${id}`, () => restartNode(rig, id));
  await talkers.stopAndVerify();
  await archive.verify();
});

test.describe('from format 6', () => {
  test.skip(releasedFormat !== 6, 'the release has another format');

  test('a new gateway serves users once one node is upgraded', async ({ rig }) => {
    const [gateway] = rig.gateways;
    await restartGateway(rig, gateway);
    await expect.poll(() => health(gateway)).toMatch(/^503 .*upgrade/is);
    await expect.poll(() => openingStatus(gateway)).toBe(503);

    // Upgrade a follower, so that the new node must work through a released leader.
    const leader = await rig.leader();
    await restartNode(rig, rig.cluster.ids.find((id) => id !== leader.id)!);
    await expect.poll(() => health(gateway), { timeout: PATIENCE_MS }).toMatch(/^200 /);
    const talkers = new Talkers(rig, gateway.appPort, 3);
    await talkers.start();
    await talkers.progress();
    await talkers.stopAndVerify();
  });
});

test.describe('from format 6 or 7', () => {
  test.skip(![6, 7].includes(releasedFormat), 'the release has another format');

  test('a released gateway delays the switch while it serves users, and admits nobody afterwards', async ({ rig }) => {
    const [released, upgraded] = rig.gateways;
    for (const id of rig.cluster.ids) await restartNode(rig, id);
    await restartGateway(rig, upgraded);
    await eventually('the released gateway admits users', () => admits(rig, released, 'bob'));
    const ada = new User(rig, 'ada', released.appPort);
    // At first, the leader may refuse for another reason: it does not know the versions of all members yet.
    let sent = 0;
    await eventually('the refusal of the switch names the gateway', async () => {
      await ada.call('send', { channel: 'dm:ada:bob', id: `m-${sent++}`, data: 'hello' });
      return switchFormat(rig).then(
        (output) => Promise.reject(new Error(`the switch was not refused: ${output}`)),
        ({ code, stderr }: { code: number; stderr: string }) => code === 1 && stderr.includes('gateway'),
      );
    });

    // A frozen gateway misses the switch.
    ada.client.disconnect();
    const [pid] = rig.pids([released.name]);
    process.kill(pid!, 'SIGSTOP');
    expect(await retried(() => switchFormat(rig))).toContain(`switched from log format ${releasedFormat}`);
    process.kill(pid!, 'SIGCONT');
    await expect.poll(() => health(released)).toMatch(/^503 /);
    for (const user of ['ada', 'max']) expect(await admits(rig, released, user), `${user} is admitted`).toBe(false);
    await eventually('the upgraded gateway admits users', () => admits(rig, upgraded, 'ada'));
  });
});
