/** Gets one message stored exactly once, also if its chat was restored or emptied since the user wrote it. */

import type { Send } from "./change.mjs";
import { errorOf } from "./errors.mjs";
import type { Attempts, Socket } from "./socket.mjs";

const SEARCHED_MESSAGES = 300;

/** Returns the message's offset. `attempts.before` must count `tries`, and save the message. */
export async function deliver(socket: Socket, send: Send, attempts: Attempts): Promise<number | null> {
  const { channel, id, args } = send;
  for (let refusals = 1; ; refusals++) {
    try {
      return (await socket.call("send", args, attempts)).offset;
    } catch (refusal) {
      if (errorOf(refusal).code !== "uncertain" || refusals > 2) throw refusal;
      const page = await socket.call("messages", { channel, limit: SEARCHED_MESSAGES });
      const stored = page.messages.find((message) => message.id === id && message.user === socket.status.user);
      if (stored) return stored.offset;
      const [first] = page.messages;
      // The new position must not tell that the user has read more than they have.
      const { read } = first ? await socket.call("read", { channel, offset: 0 }) : { read: page.offset };
      if ((args.epoch ?? page.epoch) !== page.epoch || args.seen > page.offset) {
        // The cluster looks for an earlier copy in the restored history.
        args.seen = Math.min(args.seen, read);
      } else if (send.tries === refusals) {
        args.seen = Math.max(read, first && !page.more_before ? first.offset - 1 : 0);
      } else {
        // An earlier copy may have been stored, and then deleted on purpose. So the user decides.
        throw refusal;
      }
      args.epoch = page.epoch;
    }
  }
}
