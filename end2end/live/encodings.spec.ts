// The unchanged `centrifuge` package in its two encodings, with one user on each gateway.
import { expect } from '@playwright/test';
import { Centrifuge } from 'centrifuge/build/protobuf';
import { WebSocket } from 'ws';
import { eventually, PATIENCE_MS, test } from './rig.ts';
import { conversation, User } from './user.ts';

test('a user with Protobuf talks to a user with JSON', async ({ rig }) => {
  await rig.startWiber({ hasAppPort: true });
  const [first, second] = rig.gateways;
  const channel = conversation('ada', 'bob');
  const ada = new User(rig, 'ada', first.appPort);
  const options = { token: rig.token('bob'), websocket: WebSocket, timeout: PATIENCE_MS };
  const bob = new Centrifuge(`ws://127.0.0.1:${second.appPort}/connection/websocket`, options);
  rig.defer(() => bob.disconnect());

  const adas: unknown[] = [];
  const bobs: string[] = [];
  const joined = new Set<string>();
  const subscription = bob.newSubscription(channel, { joinLeave: true }).on('join', ({ info }) => joined.add(info.user));
  subscription.on('publication', ({ data, info, tags }) => bobs.push(`${info?.user} ${tags?.id} ${Buffer.from(data)}`)).subscribe();
  bob.connect();
  await subscription.ready(PATIENCE_MS);
  await ada.follow(channel, ({ data }) => adas.push(data));
  await eventually('bob sees ada join', () => joined.has('ada'));
  expect(Object.values((await subscription.presence()).clients).map(({ user }) => user)).toContain('ada');

  await bob.rpc('send', Buffer.from(`{"channel":"${channel}","id":"b","data":[\n1]}`));
  await eventually('bob has his message', () => bobs.length === 1);
  bob.disconnect();
  await ada.call('send', { channel, id: 'a', data: 'hé' });
  bob.connect();
  await eventually('both have both', () => adas.length === 2 && bobs.length === 2);
  expect([adas, bobs]).toEqual([[[1], 'hé'], ['bob b [\n1]', 'ada a hé']]);
  expect((await subscription.history({ limit: -1 })).publications.map(({ offset }) => Number(offset))).toEqual([1, 2]);
  await expect(bob.history('dm:ada:eve')).rejects.toMatchObject({ code: 103 });
});
