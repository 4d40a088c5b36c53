// Records who was in which room and when, and what reached each person. Afterwards, finds what was not permitted.
//
// Time is a room's offset. The answer to a joining has its exact offset. Each other change lies between the room's
// newest offsets before and after the call, and the news of the change narrow that to the exact offset.
import type { Grant, Right } from './backend.ts';

/** The time from one change of a participant to the next. */
export interface Period extends Grant {
  joinedAfter: number;
  /** The period began at or after this offset. */
  from: number;
  /** The period ended between these two offsets. */
  end?: { earliest: number; latest: number };
}

interface Sighting {
  way: string;
  right: Right;
  offset: number;
  /** The periods that can have permitted it. */
  periods: Period[];
}

/** One person's past in one room. */
export class Seat {
  readonly periods: Period[] = [];
  readonly sightings: Sighting[] = [];
  /** The offsets in the news of this person's changes. */
  readonly reportedChanges = new Set<number>();

  constructor(
    readonly room: string,
    readonly user: string,
  ) {}

  get current(): Period | undefined {
    return this.periods.findLast(({ end }) => !end);
  }

  /** Returns a function that records the messages which a request gets. Periods that have ended by now permit none. */
  watch(way: string, right: Right): (offset: number) => void {
    const ended = this.periods.filter(({ end }) => end).length;
    return (offset) => this.sightings.push({ way, right, offset, periods: this.periods.slice(ended) });
  }

  /** Records a pushed message, which may have been on its way since any earlier period. */
  pushed(way: string, right: Right, offset: number): void {
    this.sightings.push({ way, right, offset, periods: [...this.periods] });
  }

  forbiddenSightings(): string[] {
    const permits = (period: Period, { right, offset }: Sighting) =>
      period.allow.includes(right) && offset > floorOf(period) && offset <= this.#lastOffset(period);
    return this.sightings
      .filter((sighting) => !sighting.periods.some((period) => permits(period, sighting)))
      .map(({ way, offset }) => `got ${offset} by ${way}: ${this}`);
  }

  mayHaveSent(offset: number): boolean {
    return this.periods.some(
      (one) => one.allow.includes('pub') && offset > one.from && offset <= this.#lastOffset(one),
    );
  }

  toString(): string {
    return `${this.user} in ${this.room}, ${JSON.stringify(this.periods)}, changes at ${[...this.reportedChanges]}`;
  }

  #lastOffset({ end }: Period): number {
    return end ? Math.min(end.latest, ...[...this.reportedChanges].filter((at) => at >= end.earliest)) : Infinity;
  }
}

/** Returns the offset up to which a room's messages are hidden. */
export function floorOf({ history, joinedAfter }: Period): number {
  return history === 'all' ? 0 : joinedAfter;
}

export class Ledger {
  readonly seats: Seat[];

  constructor(rooms: string[], users: string[]) {
    this.seats = rooms.flatMap((room) => users.map((user) => new Seat(room, user)));
  }

  /** Returns `undefined` for a conversation. */
  seat(channel: string, user: string | null | undefined): Seat | undefined {
    return this.seats.find((seat) => seat.room === channel && seat.user === user);
  }
}
