/** The connection of one user, and calls that survive its failures. */

import { Centrifuge, type Subscription, UnauthorizedError } from "centrifuge";
import { ChatError, errorOf, type Problem, problemOf } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import { byteLength, textOf } from "./json.mjs";
import type { ConnectionSnapshot, ConnectOptions } from "./types.mjs";
import type { Calls } from "./wire.mjs";

/** The SDK drops a later answer, and starts over if that of a subscription is late. Its default is too short for a slow link. */
const TIMEOUT_MS = 30_000;
const MAX_PAUSE_MS = 5_000;
/** The gateway closes a socket whose command has more than twice a message's size, plus this. */
const COMMAND_EXTRA_BYTES = 256 << 10;

export const CONNECTING: ConnectionSnapshot = {
  state: "connecting",
  user: undefined,
  maxBytes: 64 << 10,
  error: undefined,
};

export interface Attempts {
  /** Runs just before each attempt. It can return milliseconds to wait instead, or throw to end the call. */
  before?: () => number | undefined;
  /** Runs after each attempt that is to be repeated. It may change the arguments. */
  failed?: (problem: Problem) => void;
}

/** The gateway checks the signature. Here, the claims only tell whose token it is. */
function claimsOf(token: string): { sub: string; calls?: unknown } {
  try {
    const binary = atob((token.split(".")[1] ?? "").replace(/-/g, "+").replace(/_/g, "/"));
    // React Native has no `TextDecoder`.
    const escaped = binary.replace(/[%\x80-\xff]/g, (byte) => `%${byte.charCodeAt(0).toString(16)}`);
    const claims = JSON.parse(decodeURIComponent(escaped));
    if (typeof claims.sub !== "string") throw new TypeError("`sub` is no string");
    return claims;
  } catch (cause) {
    throw new Error("getToken has returned no token with a user's name", { cause });
  }
}

export class Socket {
  readonly client: Centrifuge;
  status = CONNECTING;
  /** Runs when the user's name is first known, also after the chat's end. */
  onUser: (user: string) => void = () => undefined;
  /** Runs if the backend says that nobody is signed in, before any name is known. */
  onNobody: () => void = () => undefined;
  /** The subscription to the user's news. */
  news: Subscription | undefined;
  #calls: unknown;
  #knowsLimits = false;
  readonly #waiting = new Set<() => void>();
  readonly #hub: Hub;

  constructor(hub: Hub, { url, getToken, token, ...options }: Omit<ConnectOptions, "storage" | "user">) {
    if (!getToken && !token) throw new TypeError("connect needs getToken, which asks your backend for a token");
    this.#hub = hub;
    const timeout = options.timeout ?? TIMEOUT_MS;
    let given = token;
    const nextToken = async () => {
      const next = given || (getToken ? await this.#within(timeout, getToken()) : null);
      given = undefined;
      return this.#accept(next);
    };
    this.client = new Centrifuge(url, { maxReconnectDelay: MAX_PAUSE_MS, ...options, timeout, getToken: nextToken })
      .on("connecting", () => this.#update({ state: "connecting" }))
      .on("error", ({ error }) => {
        if (this.status.state === "connecting") this.#update({ error: problemOf({ ...error, code: 0 }) });
      })
      .on("connected", ({ data }) => {
        this.#knowsLimits = true;
        this.#update({ state: "connected", error: undefined, maxBytes: data?.limits?.size ?? CONNECTING.maxBytes });
      })
      .on("disconnected", ({ reason }) => {
        if (this.status.state !== "disconnected") this.#end({ code: "signed_out", message: reason });
      });
  }

  #within<Result>(timeoutMs: number, answer: Result | Promise<Result>): Promise<Result> {
    return new Promise((resolve, reject) => {
      const cancel = this.#hub.after(timeoutMs, () => reject(new Error("getToken does not answer")));
      Promise.resolve(answer).then(resolve, reject).finally(cancel);
    });
  }

  /** Refuses another user's token, which comes if somebody else has signed in with another tab. */
  #accept(answer: string | null | undefined): string {
    if (answer && typeof answer !== "string") throw new TypeError("getToken must return the token itself, as a string");
    const token = answer?.trim() ?? "";
    const claims = answer === null ? undefined : claimsOf(token);
    if (!claims || claims.sub !== (this.status.user ?? claims.sub)) {
      const message = claims ? "another user has signed in" : "nobody is signed in";
      if (!this.#hub.isClosed) this.#end({ code: "signed_out", message });
      if (this.status.user === undefined) this.onNobody();
      throw new UnauthorizedError(message);
    }
    this.#calls = claims.calls;
    this.setUser(claims.sub);
    return token;
  }

  setUser(user: string): void {
    if (this.status.user !== undefined) return;
    this.#update({ user });
    this.onUser(user);
  }

  /** Open chats load again when the news begin, so an earlier load would be in vain. */
  get awaitsNews(): boolean {
    return this.news?.state === "subscribing";
  }

  mayCall(method: keyof Calls): boolean {
    return Array.isArray(this.#calls) && this.#calls.includes(method);
  }

  #update(change: Partial<ConnectionSnapshot>): void {
    if (this.status.error?.code === "closed") return;
    this.status = { ...this.status, ...change };
    this.#hub.changed();
    for (const wake of this.#waiting) wake();
  }

  #end(error: Problem): void {
    this.#update({ state: "disconnected", error });
    this.client.disconnect();
  }

  reconnect(): void {
    if (this.#hub.isClosed || this.status.state !== "disconnected") return;
    this.client.setToken("");
    this.client.connect();
  }

  close(): void {
    this.#update({ state: "disconnected", error: { code: "closed", message: "the chat is closed" } });
    // A call that the SDK has yet to send would otherwise keep its timer, and with that a program in Node.
    setTimeout(() => this.client.disconnect());
  }

  /** Waits until the status changes, or for `ms`. */
  #pause(ms?: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = () => {
        this.#waiting.delete(wake);
        cancel?.();
        resolve();
      };
      const cancel = ms === undefined ? undefined : this.#hub.after(ms, wake);
      this.#waiting.add(wake);
    });
  }

  /** Returns why the gateway would refuse a call for its size, if it has told its limits. */
  sizeError(args: object): ChatError | undefined {
    const { maxBytes } = this.status;
    const isLarge =
      ("data" in args && byteLength(textOf(args.data)) > maxBytes) ||
      byteLength(JSON.stringify(args)) > 2 * maxBytes + COMMAND_EXTRA_BYTES;
    return this.#knowsLimits && isLarge ? new ChatError("limit", `a message has at most ${maxBytes} bytes`) : undefined;
  }

  /** Repeats `work` until it succeeds or is refused for good. */
  async retried<Result>(work: () => Promise<Result>, attempts: Attempts = {}): Promise<Result> {
    for (let pauseMs = 250; ;) {
      while (this.status.state !== "connected") {
        if (this.#hub.isClosed) throw new ChatError("closed", "the chat is closed");
        await this.#pause();
      }
      try {
        const waitMs = attempts.before?.();
        if (!waitMs) return await work();
        await this.#pause(waitMs);
      } catch (cause) {
        const error = errorOf(cause);
        if (error.code !== "busy" && error.code !== "offline") throw error;
        attempts.failed?.(problemOf(error));
        if (this.status.state === "connected") await this.#pause(pauseMs * (0.5 + Math.random()));
        pauseMs = Math.min(2 * pauseMs, MAX_PAUSE_MS);
      }
    }
  }

  /** Each call is safe to repeat. */
  call<Method extends keyof Calls>(
    method: Method,
    args: Calls[Method][0],
    attempts?: Attempts,
  ): Promise<Calls[Method][1]> {
    return this.retried(async () => {
      const error = this.sizeError(args);
      if (error) throw error;
      return (await this.client.rpc(method, args)).data;
    }, attempts);
  }
}
