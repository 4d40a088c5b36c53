/**
 * The order of the list's rows. No I/O.
 *
 * The cluster sorts them by positions in its log, which rows do not tell. So a loaded list gives the order, and news raise
 * a row to the top. Only the news of one batch can come in another order than the log has.
 */

/** The news of one batch arrive within this time. */
const TOGETHER_MS = 200;

export class Order {
  /** Counts the raises, and the requests for the cluster's order. */
  clock = 0;
  /** The row with the highest rank comes first. */
  readonly #ranks = new Map<string, number>();
  #last = { channel: "", time: 0 };
  /** When any row but the last one has moved. */
  #otherTime = 0;

  rankOf(channel: string): number {
    return this.#ranks.get(channel) ?? -1;
  }

  /** Puts a row at the top. */
  raise(channel: string): void {
    this.#ranks.set(channel, ++this.clock);
  }

  /** Notes that the cluster has moved a row. Returns whether it has just moved another, so that their order is in doubt. */
  noteMove(channel: string): boolean {
    const time = Date.now();
    if (channel !== this.#last.channel) this.#otherTime = this.#last.time;
    this.#last = { channel, time };
    return Math.abs(time - this.#otherTime) < TOGETHER_MS;
  }

  /** Takes the first rows of the cluster's list, which were asked for at `askedAt`. Later raises prevail. */
  adopt(channels: Iterable<string>, askedAt: number): void {
    // The new ranks lie between `askedAt` and the first later raise.
    let place = 1;
    for (const channel of channels) {
      if (this.rankOf(channel) < askedAt + 1) this.#ranks.set(channel, askedAt + 1 / ++place);
    }
  }

  keepOnly(rows: ReadonlyMap<string, unknown>): void {
    for (const channel of this.#ranks.keys()) if (!rows.has(channel)) this.#ranks.delete(channel);
  }
}
