// A user's conversations in which nobody writes or reads any more. In a lively conversation, the next read would hide
// the loss of a marker.
import assert from 'node:assert/strict';
import { call, type Rig, range, retried } from '../rig.ts';
import { conversation, type User } from '../user.ts';
import type { Page } from './talkers.ts';

const MESSAGES = 3;

export class Archive {
  readonly #expected: Page['conversations'] = [];

  constructor(
    readonly rig: Rig,
    readonly user: User,
  ) {}

  /** Adds conversations, and moves both people's markers. */
  async add(count: number): Promise<void> {
    const { rig, user } = this;
    const others = range(count).map((number) => `friend${this.#expected.length + number}`);
    await rig.store(
      others.flatMap((other) =>
        range(MESSAGES).map(() => ({ topic: conversation(user.name, other), text: `${other}: hi` })),
      ),
    );
    await Promise.all(
      others.map(async (other, number) => {
        const mark = (person: string, partner: string, offset: number) =>
          retried(() =>
            call(
              rig.gateways[number % 2]!.port,
              '/api/conversations/read',
              JSON.stringify({ person, with: partner, offset }),
            ),
          );
        const [read, read_by_other] = [1 + (number % MESSAGES), 1 + (number % 2)];
        await mark(user.name, other, read);
        await mark(other, user.name, read_by_other);
        const channel = conversation(user.name, other);
        this.#expected.push({ channel, offset: MESSAGES, read, read_by_other, unread: MESSAGES - read });
      }),
    );
  }

  async verify(): Promise<void> {
    const listed: Page['conversations'] = [];
    let after: string | undefined;
    do {
      const page = await this.user.call<Page>('conversations', { limit: 200, after });
      listed.push(...page.conversations);
      after = page.next_after ?? undefined;
    } while (after);
    assert.equal(listed.length, this.#expected.length, 'the list has a wrong number of conversations');
    for (const expected of this.#expected) {
      const row = listed.find(({ channel }) => channel === expected.channel);
      assert.deepEqual(row, { ...row, ...expected });
    }
  }
}
