/**
 * Connects to the nodes of one cluster, and retries each command until it gets a definite answer.
 *
 * The client must not drift to another cluster by accident, such as when a foreign node reuses the address of a
 * stopped node. After a restore, however, the same addresses correctly lead to a new cluster. So the client
 * switches only if the new cluster answers at a majority of the addresses, or of the last known members.
 *
 * A frozen node can execute a command long after another node has executed the retry. So if a command that changes
 * state gets no answer, its connection counts as *lost*. Before sending the next change, the client *revokes* the
 * lost connection: the cluster then refuses all commands from that connection.
 */

import { performance } from "../forms/builtins.js";
import { codeOf, Denied, OutcomeUnknown, Refused, Unavailable } from "../forms/errors.js";
import { log } from "../forms/log.js";
import type { Commands } from "../forms/message.js";
import { Latch } from "../forms/time.js";
import type { Access } from "./access.js";
import type { Asker, AskOptions } from "./asker.js";
import { refuseWhileCapturing } from "./capture.js";
import { type Answer, Connection, NodeFailed } from "./connection.js";
import { Declarations } from "./declarations.js";

const REFRESH_MS = 5_000;
/** A worker ends after its login has been denied for this long. A shorter denial can be part of a password change. */
export const DENIED_MS = 30_000;
/**
 * A worker ends if only nodes of a different cluster have answered for this long. The limit is generous because the
 * nodes of a restored cluster can take time to start.
 */
const STRANDED_MS = 300_000;
const READS = /^(READ|FIND|JOBS|LANES|QUEUES|DELAYED|SCHEDULES)\s/;
const MAX_REVOKED_NAMES = 1_000;

/**
 * Returns the member addresses listed in `error`. A node that was removed from the cluster lists them when it
 * refuses a client.
 */
function membersInRefusal(error: unknown): string[] {
  return /; last known members: ([^\s;]+)/.exec(String(error))?.[1]?.split(",") ?? [];
}

/** The failed attempts of one request. */
interface Attempts {
  beganMs: number;
  count: number;
  reasons?: Set<string>;
}

export class Cluster implements Asker {
  id = "";
  /**
   * Identifies the user and the cluster: the user name and the configured addresses. A job's step can enqueue jobs
   * through another client only if both clients have the same identity.
   */
  readonly identity: string;
  readonly subscriptions = new Set<{ close(): void }>();
  readonly declarations = new Declarations(this);
  /**
   * The configured addresses, plus the addresses of other members that have answered. `#next` is the address in
   * use.
   */
  #addresses: string[];
  #next: string;
  /** The address of the node that failed most recently. Other nodes can still report that node as the leader. */
  #avoided = "";
  #hasMajority = false;
  #members: string[] = [];
  /**
   * The first and the last time that a node of the wrong cluster answered. Cleared as soon as the client's own
   * cluster answers.
   */
  #strandedMs: [number, number] | undefined;
  readonly #connections = new Set<Connection>();
  #link: Connection | undefined;
  #opening: Promise<Connection> | undefined;
  #clusterChoice: Promise<void> | undefined;
  readonly #access: Access;
  /**
   * The names of the lost connections: each has sent a change that got no answer. The set stays small, because
   * these connections are revoked before the next change.
   */
  readonly #connectionsToRevoke = new Set<string>();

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

  /**
   * Whether the client is stuck between two clusters. Its own has been silent for at least `STRANDED_MS`.
   * Another one answers, but at too few addresses for the client to switch.
   */
  get isStranded(): boolean {
    return this.#strandedMs !== undefined && this.#strandedMs[1] - this.#strandedMs[0] >= STRANDED_MS;
  }

  /**
   * Returns a wrapper that sends requests to this cluster, but stops retrying them once `until` is set. Otherwise
   * retries would keep the process alive after its worker has stopped.
   */
  until(until: Latch | undefined): Asker {
    return { ask: (commands, asking) => this.ask(commands, { ...asking, until }) };
  }

  /**
   * Sends commands and retries them after a node failure, so they must be safe to repeat. If `commands` is a
   * function, it is called with the id of the receiving cluster.
   */
  async ask(commands: Commands | ((cluster: string) => string), asking: AskOptions = {}): Promise<Answer> {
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
          if (this.#connectionsToRevoke.size > 0 && !isRead()) await this.revokeLost(link);
          isSent = true;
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

  /**
   * Declares the queues that a request needs, and returns the shared connection. Returns it without a promise in
   * the usual case: the queues are already declared and the connection is open.
   */
  #linkFor({ needs = [], until }: AskOptions): Connection | Promise<Connection> {
    const pending = needs.map((needed) => needed && this.declarations.ensure(needed, until));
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

  /**
   * Remembers `connection` if `error` shows that a failed command on it could still take effect. Before the client
   * sends its next change, it tells the cluster to refuse all commands from that connection.
   */
  noteFailure(connection: Connection, error: unknown): void {
    if (error instanceof NodeFailed && error.mayBeDone) this.#connectionsToRevoke.add(connection.name);
  }

  /**
   * Makes the cluster refuse all further commands from the connections on which a change got no answer. If this
   * fails, the caller must not send its next change.
   */
  async revokeLost(via: Connection): Promise<void> {
    const revoke = async () => {
      const names = [...this.#connectionsToRevoke].slice(0, MAX_REVOKED_NAMES);
      try {
        await via.ask(`REVOKE ${names.join(" ")}\n`);
      } catch (error) {
        // Drop the error's `mayBeDone` flag. Only `REVOKE` has been sent so far, so the caller's own change cannot have
        // taken effect.
        throw error instanceof NodeFailed ? new NodeFailed(error.message) : error;
      } finally {
        via.revoking = undefined;
      }
      for (const name of names) this.#connectionsToRevoke.delete(name);
    };
    while (this.#connectionsToRevoke.size > 0) {
      via.revoking ??= revoke();
      await via.revoking;
    }
  }

  /** Repeats `attempt` until the timeout. */
  async retry<T>(attempt: () => Promise<T>, until?: Latch): Promise<T> {
    for (const attempts = { beganMs: performance.now(), count: 0 }; ;) {
      try {
        return await attempt();
      } catch (error) {
        await this.#pause(attempts, error, until);
      }
    }
  }

  /**
   * Throws if the request must not be retried. Otherwise pauses before the next attempt. The pause grows after each
   * full round through the nodes.
   */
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

  /** Makes one attempt to open a connection. */
  async open(isShared = false): Promise<Connection> {
    if (!this.id) await this.#identifyCluster();
    return this.#openAt(this.#next, isShared, this.given.length > 1);
  }

  /**
   * Connects to `address`. With `prefersLeader`, then switches to the leader, because a follower serves jobs a
   * third slower. It switches only if the leader's address is among the configured ones.
   */
  async #openAt(address: string, isShared: boolean, prefersLeader: boolean): Promise<Connection> {
    let leader: string | null | undefined;
    let connection: Connection | undefined;
    try {
      connection = await this.#access.open(address);
      if (connection.cluster !== this.id) await this.#identifyCluster();
      if (connection.cluster !== this.id) {
        this.#strandedMs = [this.#strandedMs?.[0] ?? performance.now(), performance.now()];
        throw new NodeFailed(`${address}: it is in the cluster ${connection.cluster}, not in ${this.id}`);
      }
      [this.#members, this.#strandedMs] = [connection.members, undefined];
      await connection.checkFormat();
      await connection.takeName();
      if (prefersLeader) leader = (await connection.ask("LEADER\n")).document();
    } catch (error) {
      connection?.close();
      await this.#addMemberAddresses(membersInRefusal(error));
      this.avoid(address);
      // This node refused the client, so ask all nodes. `#identifyCluster` throws `Denied` if none of them accepts the
      // client.
      if (error instanceof Refused) await this.#identifyCluster();
      throw new NodeFailed((error as Error).message);
    }
    if (leader && leader !== this.#avoided && this.given.includes(leader)) {
      connection.close();
      this.#next = leader;
      return this.#openAt(leader, isShared, false).catch((error) => {
        log.info(`cannot reach the leader, so ${address} serves: ${error}`);
        this.#next = address;
        return this.#openAt(address, isShared, false);
      });
    }
    // Learn the members here, because a client that only subscribes has no shared connection that would track them.
    if (!isShared) void this.#addMemberAddresses(connection.members);
    this.#connections.add(connection);
    connection.closed.listen(() => this.#connections.delete(connection));
    return connection;
  }

  /**
   * Like `open`, but also discovers the other members. A client that only waits for results would otherwise not
   * know where to fail over.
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
        await this.#addMemberAddresses(link.members);
        await link.closed.wait(REFRESH_MS, false);
        await link.askMembers();
        if (!this.#hasMajority) await this.#identifyCluster();
      }
    } catch (error) {
      link.close((error as Error).message);
      await this.#addMemberAddresses(membersInRefusal(error));
    }
  }

  /** Adds each of `addresses` to the known addresses if its node belongs to this cluster. */
  async #addMemberAddresses(addresses: string[]): Promise<void> {
    const learn = async (address: string) => {
      const vote = await this.#probeNode(address);
      if (vote instanceof Connection && vote.cluster === this.id)
        this.#addresses = [...new Set([...this.#addresses, address])];
    };
    await Promise.all(addresses.filter((address) => !this.#addresses.includes(address)).map(learn));
  }

  async #probeNode(address: string): Promise<Connection | Error> {
    const vote = await this.#access.open(address).catch((error: Error) => error);
    if (vote instanceof Connection) vote.close();
    return vote;
  }

  #identifyCluster(): Promise<void> {
    this.#clusterChoice ??= this.#chooseCluster().finally(() => {
      this.#clusterChoice = undefined;
    });
    return this.#clusterChoice;
  }

  async #chooseCluster(): Promise<void> {
    const [voters, votes, errors] = [this.#addresses, [] as Connection[], [] as Error[]];
    const winner = await new Promise<Connection | undefined>((decide) => {
      const count = async (address: string) => {
        const vote = await this.#probeNode(address);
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
      // Also switch if a majority of the last known members now belongs to one new cluster. The vote above counts all
      // known addresses, including former members that never answer. Those could block the switch to a restored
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
