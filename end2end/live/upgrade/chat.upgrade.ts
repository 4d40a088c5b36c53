// Upgrades a released cluster while users chat: first the nodes, then the gateways, then the log format. The cluster
// also goes back to the release before the switch. `./dev upgrade` runs this file.
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect } from '@playwright/test';
import { BINARIES } from '../../fixtures/cluster.ts';
import { Balancer } from '../faults.ts';
import { type Gateway, type Rig, range, retried, test } from '../rig.ts';
import { User } from '../user.ts';
import { Archive } from './archive.ts';
import { Talkers } from './talkers.ts';

const { WIBER_RELEASED_NODE: nodeProgram, WIBER_RELEASED_GATEWAY: gatewayProgram } = process.env;
const releasedFormat = 8;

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
  await talkers.addRoom('lounge');
  talkers.useSeen();
  await stage('chat on the release', () => talkers.start());
  await upgrade();
  await goBack();
  await upgrade();
  await stage('switch the format', async () => {
    const output = await retried(() => switchFormat(rig));
    console.log(`    ${output}`);
    // The release may have the newest format. In either case, the upgrade alone must not have changed the format.
    expect(output).toMatch(new RegExp(`(switched from|has) log format ${releasedFormat} (to|already)`));
  });
  for (const id of rig.cluster.ids) await stage(`restart ${id}`, () => restartNode(rig, id));
  await talkers.stopAndVerify();
  await archive.verify();
});
