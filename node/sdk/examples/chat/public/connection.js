// The socket to Wiber, and calls that survive its failures.

/** @import { Calls, Refusal } from "./types.js" */
import { Centrifuge, UnauthorizedError } from "centrifuge";
import { fetchSession } from "./backend.js";

const session = await fetchSession();

/** The user's name. It is empty if nobody is signed in. */
export const me = session?.user ?? "";

// With HTTPS, a proxy serves both the page and the socket.
const gateway =
  location.protocol === "https:" ? `wss://${location.host}` : `ws://${location.hostname}:${session?.port}`;

export const client = new Centrifuge(`${gateway}/connection/websocket`, {
  token: session?.token,
  async getToken() {
    const next = await fetchSession();
    if (next?.user !== me) throw new UnauthorizedError("signed out");
    return next.token;
  },
});

/**
 * Repeats `work` until it succeeds or is refused for good.
 * @template Result
 * @param {() => Promise<Result>} work
 * @param {(refusal: Refusal) => void} onRetry
 */
export async function retried(work, onRetry = console.debug) {
  for (let pauseMs = 500; ; pauseMs = Math.min(2 * pauseMs, 5000)) {
    try {
      return await work();
    } catch (error) {
      const refusal = /** @type {Refusal} */ (error);
      // Codes below 100 are the SDK's own, such as a timeout.
      if (!(refusal.temporary || refusal.code < 100)) throw error;
      onRetry(refusal);
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
    }
  }
}

/**
 * Makes a call until Wiber answers it. Each of these calls is safe to repeat.
 * @template {keyof Calls} Method
 * @param {Method} method
 * @param {Calls[Method][0]} data
 * @param {(refusal: Refusal) => void} [onRetry]
 * @returns {Promise<Calls[Method][1]>}
 */
export const call = (method, data, onRetry) => retried(async () => (await client.rpc(method, data)).data, onRetry);

/** Handles a call's failure. A refused right is normal, because a user can be kicked or blocked at any time. */
export function report(/** @type {Refusal} */ refusal) {
  if (refusal.code === 103) console.debug(refusal);
  else console.error(refusal);
}
