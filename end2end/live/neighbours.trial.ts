// One user of the app port must not slow the others. These trials compare times, so they need an idle machine.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from '@playwright/test';
import { eventually, range, type Rig, test } from './rig.ts';
import { percentile, report } from './usage.ts';
import { conversation, User } from './user.ts';

const PAIRS = 40;
const TURNS = 5;
const TURN_MS = 2_500;

/**
 * Connects the well-behaved users. The returned function lets them exchange messages for one round, and returns the
 * 99th percentile of the delivery latency.
 */
async function others(rig: Rig): Promise<() => Promise<number>> {
  const [{ appPort }] = rig.gateways;
  let [times, sent] = [[] as number[], 0];
  const pairs = await Promise.all(range(PAIRS).map(async (pair) => {
    const [writer, reader] = [new User(rig, `writer${pair}`, appPort), new User(rig, `reader${pair}`, appPort)];
    const channel = conversation(writer.name, reader.name);
    await reader.follow(channel, ({ data }) => times.push(performance.now() - data.at));
    return { writer, channel };
  }));
  return async () => {
    const [end, before] = [performance.now() + TURN_MS, sent];
    times = [];
    await Promise.all(pairs.map(async ({ writer, channel }) => {
      while (performance.now() < end) {
        await delay(Math.random() * 400);
        await writer.client.rpc('send', { channel, id: `${sent++}`, data: { at: performance.now() } });
      }
    }));
    await eventually('all messages arrive', () => times.length === sent - before);
    return percentile(times, 99);
  };
}

/**
 * Alternates between calm rounds and disturbed rounds, and compares their median latencies. `disturb` starts the
 * disturbance and returns a function that ends it.
 */
async function compare(rig: Rig, disturb: (turn: number) => Promise<() => unknown>): Promise<void> {
  const talk = await others(rig);
  const [calm, disturbed] = [[] as number[], [] as number[]];
  await talk();
  for (const turn of range(TURNS)) {
    calm.push(await talk());
    const end = await disturb(turn);
    disturbed.push(await talk());
    await end();
  }
  report('99th percentile of the others, undisturbed', percentile(calm, 50), 'ms');
  report('99th percentile of the others, disturbed', percentile(disturbed, 50), 'ms');
  expect(percentile(disturbed, 50)).toBeLessThan(2 * percentile(calm, 50));
}

test('a user who floods does not double the 99th percentile of the others', async ({ rig }) => {
  await rig.startWiber({ gateways: 1, hasAppPort: true });
  const url = `ws://127.0.0.1:${rig.gateways[0].appPort}/connection/websocket`;
  await compare(rig, async (turn) => {
    const name = `flooder${turn}`;
    rig.spawn(name, process.execPath, [join(import.meta.dirname, 'flooder.mjs'), url, rig.token(name), conversation(name, 'reader0')]);
    await eventually('the flooder meets its limit', () => readFileSync(rig.path(`${name}.log`), 'utf8').includes('refused with 111'));
    return () => rig.kill(name);
  });
});

test('a user who never reads does not double the 99th percentile of the others', async ({ rig }) => {
  await rig.startWiber({ hasAppPort: true });
  const topic = conversation('reader0', 'archive');
  for (const _ of range(20)) await rig.store(range(50).map(() => ({ topic, text: 'x'.repeat(20_000) })));
  await compare(rig, async () => {
    // Connect ten more devices as `reader0`, one of the measured readers. The devices share that reader's conversation.
    // Each device also requests the 20 MB archive.
    const devices = range(10).map(() => new User(rig, 'reader0', rig.gateways[0].appPort));
    for (const device of devices) {
      let isPaused = false;
      device.client.newSubscription(conversation('reader0', 'writer0')).subscribe();
      const archive = device.client.newSubscription(topic, { since: { offset: 0, epoch: '' } });
      archive.once('publication', () => {
        device.socket.pause();
        isPaused = true;
      });
      archive.subscribe();
      await eventually('the archive begins to arrive', () => isPaused);
    }
    return () => {
      for (const { client, socket } of devices) {
        client.disconnect();
        socket.terminate();
      }
    };
  });
});
