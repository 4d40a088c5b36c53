// Tests rooms, blocks, deleted messages and the job for each message during faults.
import { expect } from '@playwright/test';
import { Balancer, Faults, ROUNDS } from './faults.ts';
import { eventually, test } from './rig.ts';
import { Backend } from './rooms/backend.ts';
import { checkAll } from './rooms/checks.ts';
import { Crowd, ROOMS } from './rooms/crowd.ts';

test('nobody gets or stores a message outside their time in a room, through kills and cut links', async ({ rig }) => {
  const backend = await Backend.start(rig);
  const balancer = await new Balancer().listen(rig);
  const crowd = new Crowd(backend, balancer.port);
  const outsider = crowd.members[0]!.laptop;
  await eventually('a wildcard token grants the topics before they are rooms', () =>
    ROOMS.every((room) => outsider.threads.get(room)!.subscription.state === 'subscribed'),
  );
  await crowd.foundRooms();

  let cutAt = 0;
  const stored = () => {
    // Cut connections by the number of messages, so that a slow machine has the time to reconnect.
    if (crowd.counts.stored >= cutAt + 20) {
      balancer.cut(0.05);
      cutAt = crowd.counts.stored;
    }
    return crowd.counts.stored;
  };
  const faults = new Faults(rig, stored, 80);
  const phases = [
    // Without cuts, the laptops list only once, and keep their rows from news alone.
    () => new Faults(rig, () => crowd.counts.stored, 150).progress(),
    async () => faults.killNode((await rig.leader()).id),
    () => faults.killEachGateway(),
    () => faults.isolateLeader(),
  ];
  for (const phase of ROUNDS.flatMap(() => phases)) {
    await crowd.actDuring(phase);
    await checkAll(crowd);
  }

  const recoveries = crowd.members.reduce((sum, { phone }) => sum + phone.recoveries, 0);
  const counts: Record<string, number> = { ...crowd.counts, recoveries };
  for (const { way } of crowd.ledger.seats.flatMap(({ sightings }) => sightings)) counts[way] = (counts[way] ?? 0) + 1;
  console.log(`    ${JSON.stringify(counts)}`);
  expect(Object.values(counts), 'each kind of event has happened').not.toContain(0);
});
