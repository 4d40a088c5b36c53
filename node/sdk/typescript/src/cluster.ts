/**
 * Reaches the nodes of one cluster, and of no other, and repeats a command until a node has decided it.
 *
 * A node of another cluster can take the address of a stopped one. After a restore, the same addresses rightly lead to a
 * new cluster. So the addresses vote, and only a majority makes the client change its cluster.
 *
 * A frozen node may carry out its copy of a command long after another node has. So a connection on which a change got
 * no answer is lost, and the next change first makes the cluster refuse everything from there.
 */

import { type Access, type Answer, Connection, NodeFailed } from "./connection.js";
import { codeOf, Denied, OutcomeUnknown, Refused, Unavailable } from "./errors.js";
import { log } from "./log.js";
import { sleep } from "./time.js";

const REFRESH_MS = 5_000;
const READS = /^(READ|FIND|JOBS|LANES|QUEUES) /;
const MAX_REVOKED_NAMES = 1_000;

export interface Asking {
  /** The number of final lines. */
  count?: number;
  /** An attempt without an answer may still take effect. Only the refusals in `final` rule that out. */
  changes?: boolean;
  final?: string[];
  /** The declarations of the queues that the commands need. */
  needs?: (string | undefined)[];
  /** No other cluster gets the commands. */
  cluster?: string;
}

export class Cluster {
  id = "";
  readonly subscriptions = new Set<{ close(): void }>();
  /** The given addresses, and those of further members that have answered. `#next` is the one in use. */
  #addresses: string[];
  #next: string;
  #hasMajority = false;
  readonly #connections = new Set<Connection>();
  #link: Connection | undefined;
  #opening: Promise<Connection> | undefined;
  #census: Promise<void> | undefined;
  readonly #declared = new Map<string, Promise<void>>();
  /** It has the password, which `inspect` and `JSON.stringify` would show in any other kind of field. */
  readonly #access: Access;
  /** The names of the lost connections. No change is sent before they are revoked, so there are few. */
  readonly #lost = new Set<string>();

  constructor(
    private readonly given: string[],
    access: Access,
    private readonly timeoutMs: number,
  ) {
    this.#access = access;
    this.#addresses = [...given];
    this.#next = given[Math.floor(Math.random() * given.length)] ?? "";
  }

  /** Sends commands that are safe to repeat. */
  async ask(commands: string | Buffer, { count, changes, final, needs, cluster }: Asking = {}): Promise<Answer> {
    const declarations = [...new Set(needs)].filter((declaration) => declaration !== undefined);
    const isRead = typeof commands === "string" && READS.test(commands);
    let isOpen = false;
    const attempt = async () => {
      for (const declaration of declarations) {
        await this.declare(declaration).catch((error) => {
          throw error instanceof OutcomeUnknown ? new Unavailable(`cannot declare the queue: ${error.message}`) : error;
        });
      }
      const link = await this.#sharedLink();
      if (cluster && cluster !== link.cluster) throw new Unavailable("the cluster was replaced during this request");
      if (declarations.some((declaration) => !this.#declared.has(declaration)))
        throw new NodeFailed("the cluster was replaced");
      try {
        if (this.#lost.size > 0 && !isRead) await this.revokeLost(link);
        return await link.ask(commands, count);
      } catch (error) {
        if (error instanceof NodeFailed) {
          isOpen ||= Boolean(changes) && error.mayBeDone;
          if (!isRead) this.noteFailure(link, error);
          this.avoid(link.address);
          link.isRetired = true;
        }
        throw error;
      }
    };
    return this.retry(attempt).catch((error) => {
      if (!((isOpen && !final?.includes(codeOf(error))) || codeOf(error) === "id_expired")) throw error;
      throw new OutcomeUnknown(`the request may or may not have taken effect: ${error.message}`);
    });
  }

  /** Notes the connection as lost if the change that has failed on it may still take effect. */
  noteFailure(connection: Connection, error: unknown): void {
    if (error instanceof NodeFailed && error.mayBeDone && connection.name) this.#lost.add(connection.name);
  }

  /** After a failure, no change may be sent. A cluster before log format 5 revokes nothing. */
  async revokeLost(via: Connection): Promise<void> {
    const revoke = async () => {
      const names = [...this.#lost].slice(0, MAX_REVOKED_NAMES);
      try {
        await via.askIfKnown(`REVOKE ${names.join(" ")}\n`);
      } catch (error) {
        // The change itself is not sent yet.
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

  /** Repeats `attempt` until the timeout. After each round of the nodes, pauses a little longer. */
  async retry<T>(attempt: () => Promise<T>): Promise<T> {
    const [until, reasons] = [performance.now() + this.timeoutMs, new Set<string>()];
    for (let count = 1; ; count++) {
      try {
        return await attempt();
      } catch (error) {
        if (!(error instanceof NodeFailed)) throw error;
        reasons.add(error.message);
      }
      if (performance.now() > until) {
        const hint = this.id ? "" : ". Start a cluster with `wiber up`, or set WIBER_ADDR";
        throw new Unavailable(`no node could serve the request: ${[...reasons].join("; ")}${hint}`);
      }
      const rounds = count / this.#addresses.length;
      if (Number.isInteger(rounds)) await sleep(Math.min(500, 10 * 2 ** rounds) * (0.5 + Math.random() / 2));
    }
  }

  /** Declares a queue once in each cluster. Otherwise its first job would create a topic that keeps done jobs. */
  declare(declaration: string): Promise<void> {
    const send = async () => {
      try {
        const { notice } = (await this.ask(declaration, { changes: true })).document<{ notice?: string }>();
        if (notice) log.warn(notice);
      } catch (error) {
        this.forget(declaration);
        throw error;
      }
    };
    const declared = this.#declared.get(declaration) ?? send();
    this.#declared.set(declaration, declared);
    return declared;
  }

  forget(declaration: string): void {
    this.#declared.delete(declaration);
  }

  /** Makes one attempt to open a connection of its own. */
  async open(): Promise<Connection> {
    if (!this.id) await this.#countVotes();
    const address = this.#next;
    let connection: Connection | undefined;
    try {
      connection = await Connection.open(address, this.#access);
      if (connection.cluster !== this.id) await this.#countVotes();
      if (connection.cluster !== this.id)
        throw new NodeFailed(`${address}: it is in the cluster ${connection.cluster}, not in ${this.id}`);
      await connection.takeName();
    } catch (error) {
      connection?.close();
      this.avoid(address);
      // This throws `Denied` if no node accepts this client.
      if (error instanceof Refused) await this.#countVotes();
      throw new NodeFailed((error as Error).message);
    }
    this.#connections.add(connection);
    connection.closed.listen(() => this.#connections.delete(connection));
    return connection;
  }

  avoid(address: string): void {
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
        this.#link = await this.open();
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
        for (const address of link.members.filter((member) => !this.#addresses.includes(member))) {
          const vote = await this.#vote(address);
          if (vote instanceof Connection && vote.cluster === this.id)
            this.#addresses = [...new Set([...this.#addresses, address])];
        }
        await link.closed.wait(REFRESH_MS, false);
        await link.askMembers();
        if (!this.#hasMajority) await this.#countVotes();
      }
    } catch (error) {
      link.close((error as Error).message);
    }
  }

  async #vote(address: string): Promise<Connection | Error> {
    const vote = await Connection.open(address, this.#access).catch((error: Error) => error);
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
        if (vote instanceof Error) return errors.push(vote);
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
    if (this.id) return;
    if (votes.some((vote) => vote.cluster !== first.cluster)) {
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
      this.#declared.clear();
      this.close("the cluster was replaced");
    }
    [this.id, this.#next] = [voter.cluster, voter.address];
  }
}
