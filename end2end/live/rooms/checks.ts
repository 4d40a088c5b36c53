// What must hold whenever a crowd has come to rest.
import { expect } from '@playwright/test';
import { conversation } from '../user.ts';
import type { Stored } from './backend.ts';
import { type Crowd, type Member, ROOMS } from './crowd.ts';
import type { Device } from './device.ts';
import { floorOf } from './ledger.ts';
import { Denied, type Row } from './socket.ts';

/** The messages and notices of each channel, as the backend reads them. */
type Histories = Map<string, Stored[]>;

export async function checkAll(crowd: Crowd): Promise<void> {
  const histories: Histories = new Map();
  for (const channel of crowd.channels) histories.set(channel, await crowd.backend.history(channel));
  expect.soft(wronglyStored(crowd, histories), 'lost, doubled or forbidden messages').toEqual([]);
  await checkParticipants(crowd);
  await Promise.all(crowd.members.map((member) => checkDevices(crowd, member, histories)));
  const sightings = crowd.ledger.seats.flatMap((seat) => seat.forbiddenSightings());
  expect.soft(sightings, 'messages that reached somebody outside their time in a room').toEqual([]);
  await crowd.backend.expectOneJobEach(crowd.channels);
}

function wronglyStored({ messages, ledger, members }: Crowd, histories: Histories): string[] {
  const faults: string[] = [];
  for (const message of messages) {
    const { user, call, outcome, deletion } = message;
    const history = histories.get(call.channel)!;
    const copies = history.filter(({ data }) => data === call.data).map(({ offset }) => offset);
    const fail = (fault: string) => faults.push(`${fault}: ${JSON.stringify({ ...message, copies })}`);
    const offsets = new Set(copies);
    if (outcome instanceof Denied) {
      if (copies.length > (outcome.isCertain ? 0 : 1)) fail('stored in spite of its refusal');
    } else {
      const notices = history.filter(({ deletes }) => deletes === outcome!.offset).length;
      offsets.add(outcome!.offset);
      if (offsets.size > 1 || copies.length + notices !== 1) fail(`not stored once, with ${notices} notices`);
      if (deletion !== 'possible' && notices !== (deletion ? 1 : 0)) fail(`has ${notices} notices`);
    }
    const seat = ledger.seat(call.channel, user);
    const { blocks } = members.find(({ partner }) => partner === user)!;
    for (const offset of offsets) {
      if (seat && !seat.mayHaveSent(offset)) fail(`stored without the right of ${seat}`);
      if (!seat && blocks.some(({ from, to }) => offset > from && offset <= to)) fail('stored during a block');
    }
  }
  return faults;
}

async function checkParticipants({ backend, ledger }: Crowd): Promise<void> {
  for (const room of ROOMS) {
    const expected = ledger.seats.flatMap(({ room: of, user, current }) =>
      of === room && current
        ? [{ user, allow: current.allow, history: current.history, joinedAfter: current.joinedAfter }]
        : [],
    );
    expect((await backend.chat.participants(room)).items, room).toMatchObject(expected);
  }
}

/** Compares a fresh list with the histories, and then the person's old devices and a new one with both. */
async function checkDevices(crowd: Crowd, member: Member, histories: Histories): Promise<void> {
  const { name, partner, laptop, phone, blocks } = member;
  const { conversations, unread_total } = await laptop.list();
  const periodIn = (channel: string) => crowd.ledger.seat(channel, name)?.current;
  const may = (right: 'sub' | 'hst' | 'prs', channel: string) =>
    !ROOMS.includes(channel) || !!periodIn(channel)?.allow.includes(right);
  const visible = (channel: string) => {
    const period = periodIn(channel);
    return histories.get(channel)!.filter((one) => one.deletes === null && one.offset > (period ? floorOf(period) : 0));
  };

  const listable = member.channels.filter((channel) => may('sub', channel) && histories.get(channel)!.length > 0);
  expect(conversations.map(({ channel }) => channel).sort(), `the list of ${name}`).toEqual(listable.sort());
  for (const { channel, offset, read, unread, last, blocked } of conversations) {
    const loud = visible(channel).filter(({ quiet }) => !quiet);
    const marker = Math.max(read, periodIn(channel)?.joinedAfter ?? 0);
    expect.soft({ offset, unread, last: last?.text, blocked }, `the row of ${name} in ${channel}`).toEqual({
      offset: histories.get(channel)!.at(-1)!.offset,
      unread: loud.filter((one) => one.offset > marker && one.sender !== name).length,
      last: may('hst', channel) ? loud.at(-1)?.data : undefined,
      blocked: (channel === conversation(name, partner) && blocks.at(-1)?.to === Infinity) || undefined,
    });
  }
  const total = conversations.reduce((sum, { unread }) => sum + unread, 0);
  expect.soft(unread_total, `the total of ${name}`).toBe(Math.min(total, 1_000));

  // Two changes send no news. Only people with the right `prs` are told when others join or leave. A blocked person is
  // not told of the block, so their copy of the partner's marker changes only with the next message.
  const { blockChangedAt } = crowd.members.find((other) => other.name === partner)!;
  const withoutUntold = (row: Row) => ({
    ...row,
    ...(!may('prs', row.channel) && { participants: 0 }),
    ...(!ROOMS.includes(row.channel) && row.offset === blockChangedAt && { read_by_other: 0 }),
  });
  const byChannel = (rows: Iterable<Row>) =>
    Object.fromEntries([...rows].map((row) => [row.channel, withoutUntold(row)]));
  const readable = listable.filter((channel) => may('hst', channel));
  const expected = {
    rows: byChannel(conversations),
    messages: readable.map((channel) => visible(channel).map(({ offset, data }) => `${offset} ${data}`)),
  };
  const stateOf = ({ rows, threads }: Device) => ({
    rows: byChannel(rows.values()),
    messages: readable.map((channel) => threads.get(channel)!.messages()),
  });
  const fresh = crowd.newDevice(member);
  for (const [kind, device] of Object.entries({ laptop, phone, 'new device': fresh })) {
    await expect.poll(() => stateOf(device), `the ${kind} of ${name}, in ${readable}`).toEqual(expected);
  }
  fresh.client.disconnect();
}
