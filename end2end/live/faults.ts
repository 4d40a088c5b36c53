// Injects faults into a running cluster. Between two faults, the test's load must make progress.
import { once } from 'node:events';
import net from 'node:net';
import { pipeline } from 'node:stream';
import { call, eventually, range, retried, type Rig } from './rig.ts';

/** One element for each repetition of a test's faults. WIBER_ROUNDS sets the number of repetitions. */
export const ROUNDS = range(Number(process.env.WIBER_ROUNDS ?? 1));

export class Faults {
  /**
   * `count` returns the number of stored messages. Each fault lasts until `step` more messages are stored. The
   * pause after a fault lasts for another `step` messages.
   */
  constructor(readonly rig: Rig, readonly count: () => number, readonly step: number) {}

  async progress(): Promise<void> {
    const goal = this.count() + this.step;
    await eventually(`${goal} messages are stored`, () => this.count() >= goal);
  }

  async killNode(id: string): Promise<void> {
    await this.#kill(id, () => this.rig.leader());
  }

  async killEachGateway(): Promise<void> {
    for (const gateway of this.rig.gateways) await this.#kill(gateway.name, () => this.rig.ready(gateway));
  }

  /** Cuts the leader off from the other nodes. The gateways still reach it. */
  async isolateLeader(): Promise<void> {
    const { id } = await this.rig.leader();
    const post = (path: string, body: string) => retried(() => call(this.rig.gateways[0].port, path, body));
    for (const other of this.rig.cluster.ids.filter((other) => other !== id)) {
      for (const [node, to] of [[id, other], [other, id]]) await post('/api/faults', JSON.stringify({ kind: 'cut', node, to, amount: 1 }));
    }
    await this.progress();
    await post('/api/faults/heal', '');
    await this.rig.leader();
    await this.progress();
  }

  async #kill(name: string, isBack: () => Promise<unknown>): Promise<void> {
    await this.rig.kill(name);
    await this.progress();
    this.rig.revive(name);
    await isBack();
    await this.progress();
  }
}

/** A plain load balancer in front of the app ports. */
export class Balancer {
  port = 0;
  readonly #links = new Set<net.Socket>();

  async listen(rig: Rig): Promise<this> {
    const server = net.createServer({ noDelay: true }, (user) => {
      const { appPort } = rig.gateways[Math.random() < 0.5 ? 0 : 1];
      this.#links.add(user);
      pipeline(user, net.connect({ port: appPort, host: '127.0.0.1', noDelay: true }), user, () => this.#links.delete(user));
    });
    rig.defer(() => server.close());
    await once(server.listen(0, '127.0.0.1'), 'listening');
    this.port = (server.address() as net.AddressInfo).port;
    return this;
  }

  /** Cuts a random share of the users' connections, and drops the data in flight. */
  cut(share: number): void {
    for (const link of this.#links) if (Math.random() < share) link.destroy();
  }
}
