// A test user who connects to the app port through the unmodified `centrifuge` client package.
import { Centrifuge, type PublicationContext, type Subscription } from 'centrifuge';
import { WebSocket } from 'ws';
import { PATIENCE_MS, retried, type Rig } from './rig.ts';

export function conversation(one: string, other: string): string {
  return `dm:${[one, other].sort().join(':')}`;
}

export class User {
  readonly client: Centrifuge;
  /** The current socket. Pause it to simulate a user who has stopped reading. */
  socket!: WebSocket;
  /**
   * The channel of every push that arrived on the raw socket. The SDK cannot report these, because it hides pushes
   * for channels that it has not subscribed to.
   */
  readonly pushed = new Set<string>();

  constructor(rig: Rig, readonly name: string, port: number, calls?: string[]) {
    const watch = (socket: WebSocket) => {
      this.socket = socket;
      socket.on('message', (data) => {
        for (const line of data.toString().trim().split('\n')) {
          const { push } = JSON.parse(line) as { push?: { channel?: string } };
          if (push?.channel) this.pushed.add(push.channel);
        }
      });
    };
    class Watched extends WebSocket {
      constructor(url: string) {
        super(url);
        watch(this);
      }
    }
    const options = { token: rig.token(name, [], calls), websocket: Watched, minReconnectDelay: 100, maxReconnectDelay: 1_000 };
    this.client = new Centrifuge(`ws://127.0.0.1:${port}/connection/websocket`, options);
    this.client.connect();
    rig.defer(() => this.client.disconnect());
  }

  /** Subscribes. The test fails if a later recovery does not succeed, or the server ends the subscription. */
  async follow(channel: string, take: (publication: PublicationContext) => void): Promise<Subscription> {
    const subscription = this.client.newSubscription(channel, { maxResubscribeDelay: 1_000 }).on('publication', take);
    // Fail through an unhandled rejection, because the SDK catches exceptions that its listeners throw.
    const fail = (reason: string) => void Promise.reject(new Error(`${this.name} in ${channel}: ${reason}`));
    subscription.on('subscribed', ({ wasRecovering, recovered }) => wasRecovering && !recovered && fail('not recovered'));
    subscription.on('unsubscribed', ({ reason }) => fail(reason));
    subscription.subscribe();
    await subscription.ready(PATIENCE_MS);
    return subscription;
  }

  /** Repeats a call until it is answered. */
  async call<T>(method: string, data: object): Promise<T> {
    return (await retried(() => this.client.rpc(method, data))).data;
  }
}
