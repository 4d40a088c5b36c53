/**
 * Connects to the nodes of one cluster, and of no other, and retries a command until it gets a definite answer.
 *
 * A node of another cluster can take the address of a stopped node. But after a restore, the same addresses rightly
 * lead to a new cluster. So the client changes its cluster only if a majority of the addresses, or of the last
 * known members, leads to the new one.
 *
 * A frozen node may execute its copy of a command long after another node has executed the retry. So a connection
 * on which a change got no answer counts as *lost*. Before the next change, the client *revokes* it: the cluster
 * then refuses all commands from that connection.
 */

import type { Access } from "./access.js";
import { performance } from "./builtins.js";
import { refuseWhileCapturing } from "./capture.js";
import { type Answer, Connection, NodeFailed } from "./connection.js";
import { Declarations } from "./declarations.js";
import { codeOf, Denied, OutcomeUnknown, Refused, Unavailable } from "./errors.js";
import { log } from "./log.js";
import type { Commands } from "./message.js";
import { Latch } from "./time.js";

const REFRESH_MS = 5_000;
/** A worker ends after its login has been denied for this long. A shorter denial can be part of a password change. */
export const DENIED_MS = 30_000;
/**
 * A worker ends if, for this long, only a different cluster has answered. It waits so long because the nodes of a
 * restored cluster may still be starting.
 */
const STRANDED_MS = 300_000;
/** The interval at which a producer that sends jobs by `PUBLISH` checks that its queue still exists. */
const TRUST_MS = 100;
const READS = /^(READ|FIND|JOBS|LANES|QUEUES|DELAYED|SCHEDULES)\s/;
const MAX_REVOKED_NAMES = 1_000;

export type Request = [commands: Commands, count: number];

export const NO_OLDER_FORM = () => undefined;

export function needsUpgrade(what: string): Refused {
  return new Refused(`needs_upgrade: ${what} needs log format 5; upgrade all nodes, and run \`wiber switch-format\``);
}

/** Returns the addresses that a removed node names in its refusal. */
function referred(error: unknown): string[] {
  return /; last known members: ([^\s;]+)/.exec(String(error))?.[1]?.split(",") ?? [];
}

/** The failed attempts of one request. */
interface Attempts {
  beganMs: number;
  count: number;
  reasons?: Set<string>;
}

export interface Asking {
  /** The number of final lines. */
  count?: number;
  /**
   * Whether the commands change something. An attempt without an answer may then still take effect, unless a
   * refusal in `final` rules that out.
   */
  changes?: boolean;
  final?: string[];
  /** The declarations of the queues that the commands need. */
  needs?: (string | undefined)[];
  /** Whether the commands add jobs to the queues in `needs`. A deleted queue is then declared again. */
  stores?: boolean;
  /** The commands change nothing, although other commands with their verb do. */
  reads?: boolean;
  /** A node's failure with this text throws `Unavailable` at once. */
  failsAt?: string;
  /**
   * Returns the request for a cluster before log format 5. If there is no such form, the request fails on that
   * cluster.
   */
  older?: () => Request | undefined;
  /** The id of the only cluster that may get the commands. */
  cluster?: string;
  /** Once this latch is set, a failed attempt is not retried, and its `NodeFailed` is thrown. */
  until?: Latch;
}

export type Asker = Pick<Cluster, "ask" | "hasRecords">;

export class Cluster {
  id = "";
  /** The user and the given addresses. Clients that share them can send each other's jobs. */
  readonly identity: string;
  readonly subscriptions = new Set<{ close(): void }>();
  readonly declarations = new Declarations(this);
  /** The given addresses, and those of further members that have answered. `#next` is the one in use. */
  #addresses: string[];
  #next: string;
  /** The address that has failed last. Other nodes may still take it for the leader. */
  #avoided = "";
  #hasMajority = false;
  #members: string[] = [];
  /**
   * The start and the latest moment of the period in which only a different cluster has answered. Cleared when the
   * client's own cluster answers.
   */
  #strandedMs: [number, number] | undefined;
  readonly #connections = new Set<Connection>();
  #link: Connection | undefined;
  #opening: Promise<Connection> | undefined;
  #census: Promise<void> | undefined;
  readonly #access: Access;
  /**
   * The names of the connections on which a change got no answer. There are few, because they are revoked before
   * the next change.
   */
  readonly #lost = new Set<string>();

  constructor(
    private readonly given: string[],
    access: Access,
    private readonly timeoutMs: number,
  ) {
    this.#access = access;
    this.identity = [access.user, ...given.toSorted()].join(" ");
    this.#addresses = [...given];
    this.#next = given[Math.floor(Math.random() * given.length)] ?? "";
  }

  /** Whether the cluster was before log format 5 when it was last asked. */
  get isOlder(): boolean {
    return this.#link?.hasRecords === false;
  }

  /** Whether, for a long time, only a different cluster has answered, and the client may not switch to it. */
  get isStranded(): boolean {
    return this.#strandedMs !== undefined && this.#strandedMs[1] - this.#strandedMs[0] >= STRANDED_MS;
  }

  /**
   * Returns a view whose requests give up when `until` is set, so that they do not keep a stopped worker's process
   * alive.
   */
  until(until: Latch | undefined): Asker {
    return {
      ask: (commands, asking) => this.ask(commands, { ...asking, until }),
      hasRecords: (asksAgain) => this.hasRecords(asksAgain, until),
    };
  }

  /**
   * Returns whether the cluster keeps the details of each job. Unless `asksAgain` is set, `false` may come from a
   * cache and be some seconds old.
   */
  async hasRecords(asksAgain = false, until?: Latch): Promise<boolean> {
    if (this.#link && !this.#link.isRetired && (this.#link.hasRecords || !asksAgain)) return this.#link.hasRecords;
    try {
      return Boolean(await this.ask("FORMAT\n", { reads: true, older: NO_OLDER_FORM, until }));
    } catch (error) {
      if (codeOf(error) !== "needs_upgrade") throw error;
      return false;
    }
  }

  /**
   * Sends commands that are safe to repeat. If `commands` is a function, it is called with the id of the cluster
   * that gets them.
   */
  async ask(commands: Commands | ((cluster: string) => string), asking: Asking = {}): Promise<Answer> {
    refuseWhileCapturing();
    const attempts = { beganMs: performance.now(), count: 0 };
    const isRead = () => asking.reads || (typeof commands === "string" && READS.test(commands));
    let isOpen = false;
    let mayDeclareAgain = asking.stores;
    try {
      for (;;) {
        let link: Connection | undefined;
        let isSent = false;
        try {
          const ready = this.#linkFor(asking);
          link = ready instanceof Connection ? ready : await ready;
          if (asking.cluster && asking.cluster !== link.cluster)
            throw new Unavailable("the cluster was replaced during this request");
          const older = link.hasRecords ? undefined : asking.older?.();
          if (!link.hasRecords && asking.older && !older) {
            await link.askFormat();
            if (!link.hasRecords) throw needsUpgrade("this call, or one of its options,");
          }
          if (this.#lost.size > 0 && !isRead()) await this.revokeLost(link);
          isSent = true;
          if (older) return await link.ask(...older);
          return await link.ask(typeof commands === "function" ? commands(link.cluster) : commands, asking.count);
        } catch (error) {
          if (mayDeclareAgain && codeOf(error) === "no_group") {
            mayDeclareAgain = false;
            for (const needed of new Set(asking.needs)) if (needed) this.declarations.forgetQueue(needed);
            continue;
          }
          if (link && error instanceof NodeFailed) {
            isOpen ||= isSent && Boolean(asking.changes) && error.mayBeDone;
            if (isSent && !isRead()) this.noteFailure(link, error);
            this.avoid(link.address);
            link.isRetired = true;
            if (asking.failsAt && error.message.includes(asking.failsAt)) throw new Unavailable(error.message);
          }
          await this.#pause(attempts, error, asking.until);
        }
      }
    } catch (error) {
      if (!((isOpen && !asking.final?.includes(codeOf(error))) || codeOf(error) === "id_expired")) throw error;
      throw new OutcomeUnknown(`the request may or may not have taken effect: ${(error as Error).message}`);
    }
  }

  /** Declares the queues that a request needs, and returns the shared connection. Usually both are ready. */
  #linkFor({ needs = [], stores, until }: Asking): Connection | Promise<Connection> {
    const trustMs = stores && this.isOlder ? TRUST_MS : undefined;
    const pending = needs.map((needed) => needed && this.declarations.ensure(needed, trustMs, until));
    if (this.#link && !this.#link.isRetired && !pending.some(Boolean)) return this.#link;
    const prepare = async () => {
      await Promise.all(new Set<unknown>(pending)).catch((error) => {
        throw error instanceof OutcomeUnknown ? new Unavailable(`cannot declare the queue: ${error.message}`) : error;
      });
      const link = await this.#sharedLink();
      if (needs.every((needed) => !needed || this.declarations.has(needed))) return link;
      throw new NodeFailed("the cluster was replaced, or the queue was deleted");
    };
    return prepare();
  }

  /** Marks the connection for revocation if the change that has failed on it may still take effect. */
  noteFailure(connection: Connection, error: unknown): void {
    if (error instanceof NodeFailed && error.mayBeDone && connection.name) this.#lost.add(connection.name);
  }

  /**
   * Makes the cluster refuse all further commands from the lost connections. If this fails, the caller must not
   * send its change. A cluster before log format 5 revokes nothing.
   */
  async revokeLost(via: Connection): Promise<void> {
    const revoke = async () => {
      const names = [...this.#lost].slice(0, MAX_REVOKED_NAMES);
      try {
        await via.askIfKnown(`REVOKE ${names.join(" ")}\n`);
      } catch (error) {
        // Throw a new failure that does not say "may be done". Only the `REVOKE` was sent, so the caller's own change
        // cannot take effect.
        throw error instanceof NodeFailed ? new NodeFailed(error.message) : error;
      } finally {
        via.revoking = undefined;
      }
      for (const name of names) this.#lost.delete(name);
    };
    while (this.#lost.size > 0) {
      via.revoking ??= revoke();
      await via.revoking;
    }
  }

  /** Repeats `attempt` until the timeout. */
  async retry<T>(attempt: () => Promise<T>, until?: Latch): Promise<T> {
    for (const attempts = { beganMs: performance.now(), count: 0 }; ; ) {
      try {
        return await attempt();
      } catch (error) {
        await this.#pause(attempts, error, until);
      }
    }
  }

  /** Throws unless another attempt may follow. After each round of the nodes, pauses a little longer. */
  async #pause(attempts: Attempts, error: unknown, until = new Latch()): Promise<void> {
    if (!(error instanceof NodeFailed) || until.isSet) throw error;
    attempts.reasons = (attempts.reasons ?? new Set<string>()).add(error.message);
    if (performance.now() - attempts.beganMs > this.timeoutMs) {
      const hint = this.id ? "" : ". Start a cluster with `wiber up`, or set WIBER_ADDR";
      throw new Unavailable(`no node could serve the request: ${[...attempts.reasons].join("; ")}${hint}`);
    }
    const rounds = ++attempts.count / this.#addresses.length;
    if (Number.isInteger(rounds)) await until.wait(Math.min(500, 10 * 2 ** rounds) * (0.5 + Math.random() / 2));
    if (until.isSet) throw error;
  }

  /** Makes one attempt to open a connection that is not shared. */
  async open(asksFormat = false): Promise<Connection> {
    if (!this.id) await this.#countVotes();
    return this.#openAt(this.#next, asksFormat, this.given.length > 1);
  }

  /**
   * Connects to `address`. With `prefersLeader`, moves on to the leader if its address is among the given ones,
   * because a follower serves jobs a third slower.
   */
  async #openAt(address: string, asksFormat: boolean, prefersLeader: boolean): Promise<Connection> {
    let leader: string | null | undefined;
    let connection: Connection | undefined;
    try {
      connection = await this.#access.open(address);
      if (connection.cluster !== this.id) await this.#countVotes();
      if (connection.cluster !== this.id) {
        this.#strandedMs = [this.#strandedMs?.[0] ?? performance.now(), performance.now()];
        throw new NodeFailed(`${address}: it is in the cluster ${connection.cluster}, not in ${this.id}`);
      }
      [this.#members, this.#strandedMs] = [connection.members, undefined];
      await connection.takeName();
      if (asksFormat) await connection.askFormat();
      if (prefersLeader) leader = (await connection.askIfKnown("LEADER\n"))?.document();
    } catch (error) {
      connection?.close();
      await this.#learn(referred(error));
      this.avoid(address);
      // Ask all nodes. If none of them accepts this client, this call throws `Denied`.
      if (error instanceof Refused) await this.#countVotes();
      throw new NodeFailed((error as Error).message);
    }
    if (leader && leader !== this.#avoided && this.given.includes(leader)) {
      connection.close();
      this.#next = leader;
      return this.#openAt(leader, asksFormat, false).catch((error) => {
        log.info(`cannot reach the leader, so ${address} serves: ${error}`);
        this.#next = address;
        return this.#openAt(address, asksFormat, false);
      });
    }
    // Learn the members here, because a client that only subscribes has no shared connection that would track them.
    if (!asksFormat) void this.#learn(connection.members);
    this.#connections.add(connection);
    connection.closed.listen(() => this.#connections.delete(connection));
    return connection;
  }

  /**
   * Like `open`, and also learns the other members, which a client that only waits for results needs for a
   * failover.
   */
  async openForWaits(): Promise<Connection> {
    await this.#sharedLink();
    return this.open();
  }

  avoid(address: string): void {
    this.#avoided = address;
    if (address === this.#next)
      this.#next = this.#addresses[this.#addresses.indexOf(address) + 1] ?? this.#addresses[0] ?? "";
  }

  close(reason?: string): void {
    for (const connection of this.#connections) connection.close(reason);
  }

  async #sharedLink(): Promise<Connection> {
    if (this.#link && !this.#link.isRetired) return this.#link;
    const opening = async () => {
      try {
        this.#link = await this.open(true);
        void this.#followMembers(this.#link);
        return this.#link;
      } finally {
        this.#opening = undefined;
      }
    };
    this.#opening ??= opening();
    return this.#opening;
  }

  /** Learns the other members, so that one given address is enough for a failover. */
  async #followMembers(link: Connection): Promise<void> {
    try {
      while (!link.isRetired) {
        this.#addresses = this.#addresses.filter((known) => [...this.given, ...link.members].includes(known));
        this.#members = link.members;
        await this.#learn(link.members);
        await link.closed.wait(REFRESH_MS, false);
        await link.askMembers();
        if (!link.hasRecords)
          await link.askFormat().catch((error) => log.info(`cannot ask for the log format: ${error}`));
        if (!this.#hasMajority) await this.#countVotes();
      }
    } catch (error) {
      link.close((error as Error).message);
      await this.#learn(referred(error));
    }
  }

  /** Adds those of `addresses` that lead to this cluster. */
  async #learn(addresses: string[]): Promise<void> {
    const learn = async (address: string) => {
      const vote = await this.#vote(address);
      if (vote instanceof Connection && vote.cluster === this.id)
        this.#addresses = [...new Set([...this.#addresses, address])];
    };
    await Promise.all(addresses.filter((address) => !this.#addresses.includes(address)).map(learn));
  }

  async #vote(address: string): Promise<Connection | Error> {
    const vote = await this.#access.open(address).catch((error: Error) => error);
    if (vote instanceof Connection) vote.close();
    return vote;
  }

  #countVotes(): Promise<void> {
    this.#census ??= this.#chooseCluster().finally(() => {
      this.#census = undefined;
    });
    return this.#census;
  }

  async #chooseCluster(): Promise<void> {
    const [voters, votes, errors] = [this.#addresses, [] as Connection[], [] as Error[]];
    const winner = await new Promise<Connection | undefined>((decide) => {
      const count = async (address: string) => {
        const vote = await this.#vote(address);
        if (!(vote instanceof Connection)) return errors.push(vote);
        votes.push(vote);
        if (2 * votes.filter((other) => other.cluster === vote.cluster).length > voters.length) decide(vote);
      };
      void Promise.all(voters.map(count)).then(() => decide(undefined));
    });
    this.#hasMajority ||= winner !== undefined;
    const [first] = votes;
    if (winner) return this.#changeTo(winner);
    if (!first)
      throw (
        errors.find((error) => error instanceof Denied) ??
        new NodeFailed(
          errors
            .map((error) => error.message)
            .sort()
            .join("; "),
        )
      );
    const isUnanimous = votes.every((vote) => vote.cluster === first.cluster);
    if (this.id) {
      // Also switch if a majority of the last known members leads to one new cluster. The vote above counts all
      // addresses, including those of former members, which never answer and could prevent the switch to a restored
      // cluster.
      const moved = votes.filter((vote) => this.#members.includes(vote.address));
      if (isUnanimous && 2 * moved.length > this.#members.length) this.#changeTo(first);
      return;
    }
    if (!isUnanimous) {
      throw new NodeFailed("the addresses lead to two clusters, and neither has a majority; correct them");
    }
    const own = first.members.filter((member) => voters.includes(member));
    const covered = new Set([...own, ...votes.map((vote) => vote.address)]);
    if (own.length > 0 && own.length < first.members.length && 2 * covered.size < voters.length) {
      throw new NodeFailed(`${first.address} seems to be in another cluster, whose members are ${first.members}`);
    }
    this.#changeTo(first);
  }

  #changeTo(voter: Connection): void {
    if (this.id === voter.cluster) return;
    if (this.id) {
      log.warn(`the cluster ${this.id} was replaced by ${voter.cluster}, which may lack earlier messages`);
      this.declarations.clear();
      this.close("the cluster was replaced");
    }
    [this.id, this.#next] = [voter.cluster, voter.address];
  }
}
