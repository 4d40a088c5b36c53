// `./dev bench live`: measures the cost of delivering to a WebSocket, and the cost of an idle socket.
// docs/reference/performance.md describes the method.
import { setTimeout as delay } from 'node:timers/promises';
import { expect } from '@playwright/test';
import { Audience, numberedMessage } from './audience.ts';
import { appPort, nats, records, socketIo } from './contenders.ts';
import { eventually, range, test } from './rig.ts';
import { maxOpenFiles, memoryKib, percentile, processorMs, processorPercent, report } from './usage.ts';

const CONTENDERS = [records, appPort, socketIo, nats];
const ROOM = 500;
const IDLE = 5_000;
const CROWD = 50_000;
/** The number of file descriptors to leave free for a gateway's requests and its own work. */
const SPARE_FILES = 1_500;

/**
 * Publishes `count` messages, numbered from `first`. Waits for all readers to receive each message before
 * publishing the next. Returns the delivery time of each message.
 */
async function oneAtATime(audience: Audience, readers: number, first: number, count: number): Promise<number[]> {
  const times = [];
  for (const number of range(count)) times.push(await audience.time('room', first + number, readers));
  return times;
}

for (const contender of CONTENDERS) {
  test(`room ${contender.name}`, async ({ rig }) => {
    const audience = new Audience(rig, await contender.start(rig, 1));
    await audience.add(range(ROOM).map(() => 'room'));
    const warmUp = await oneAtATime(audience, ROOM, 0, 100);
    const [before, readersBefore] = [processorMs(rig.pids()), processorMs([process.pid])];
    const times = await oneAtATime(audience, ROOM, warmUp.length, 400);
    const delivery_us = ((processorMs(rig.pids()) - before) * 1_000) / (times.length * ROOM);
    report(`${contender.name}: processor time for a delivery in a room of ${ROOM}`, delivery_us, 'µs');
    report(`${contender.name}: until all ${ROOM} have it`, percentile(times, 50), 'ms');
    report(`${contender.name}: until the first has it`, percentile(audience.firstTimes.slice(warmUp.length), 50), 'ms');
    report(`${contender.name}: processor time of the readers for a message`, (processorMs([process.pid]) - readersBefore) / times.length, 'ms');
  });
}

for (const contender of CONTENDERS) {
  test(`idle ${contender.name}`, async ({ rig }) => {
    const audience = new Audience(rig, await contender.start(rig, 1));
    await delay(1_000);
    const without = await processorPercent(rig.pids(), 5);
    const before = memoryKib(rig.pids());
    await audience.add(range(IDLE).map((reader) => `idle-${reader}`));
    await delay(3_000);
    const idle = await processorPercent(rig.pids(), contender.idleSeconds);
    report(`${contender.name}: memory for each of ${IDLE} idle sockets`, (memoryKib(rig.pids()) - before) / IDLE, 'KiB');
    report(`${contender.name}: processor with those sockets idle`, idle, '%');
    report(`${contender.name}: processor without sockets`, without, '%');
    await audience.add(['room']);
    const warmUp = await oneAtATime(audience, 1, 0, 500);
    const times = await oneAtATime(audience, 1, warmUp.length, 1_000);
    report(`${contender.name}: from a publish to one reader beside them`, percentile(times, 50), 'ms');
  });
}

for (const contender of [records, appPort]) {
  test(`crowd ${contender.name}`, async ({ rig }) => {
    const files = Math.floor(maxOpenFiles() * (contender === appPort ? 0.75 : 1));
    const count = Number(process.env.WIBER_CROWD ?? Math.min(CROWD, files - SPARE_FILES));
    const topics = range(count).map((reader) => `crowd-${reader}`);
    const audience = new Audience(rig, await contender.start(rig, 2));
    const storeForAll = (text: string) => rig.store(topics.map((topic) => ({ topic, text })));
    const allHave = (messages: number) => eventually(`all have ${messages} messages`, () => audience.deliveries === messages * count);
    const { term } = await rig.leader();
    await storeForAll('creates the topic');
    await audience.add(topics);
    await storeForAll(numberedMessage(0));
    await allHave(1);

    audience.reconnects = true;
    const killed = performance.now();
    await rig.kill(rig.gateways[0].name);
    rig.revive(rig.gateways[0].name);
    await storeForAll(numberedMessage(1));
    await allHave(2);
    const seconds = (performance.now() - killed) / 1_000;
    report(`${contender.name}: ${count} sockets are back and complete after a kill`, seconds, 's');

    await storeForAll(numberedMessage(2));
    await allHave(3);
    expect((await rig.leader()).term, 'no election').toBe(term);
    expect(seconds).toBeLessThan(30);
  });
}
