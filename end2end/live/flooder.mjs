// A user who sends on several sockets as fast as the app port answers, and connects again when it is thrown out. It is a process of
// its own, so that it does not delay the clients that measure. It prints the code of the first refusal.
import { setPriority } from 'node:os';
import { Centrifuge } from 'centrifuge';
import { WebSocket } from 'ws';

const [url = '', token, channel] = process.argv.slice(2);
let [sent, isRefused] = [0, false];

/** @param {Centrifuge} client */
async function flood(client) {
  for (;;) {
    if (client.state === 'disconnected') client.connect();
    await client.rpc('send', { channel, id: `${sent++}`, data: { fill: 'x'.repeat(1_000) } }).catch(({ code }) => {
      if (!isRefused) console.log(`refused with ${code}`);
      isRefused = true;
    });
  }
}

// A real flooder has a processor of its own.
setPriority(19);
for (let socket = 0; socket < 10; socket++) {
  const client = new Centrifuge(url, { token, websocket: WebSocket });
  for (let call = 0; call < 100; call++) void flood(client);
}
