// The page's connection to Wiber, and its requests to the backend.

import { connect } from "wiber/browser";
import { endSession, me } from "./session";

declare const APP_PORT: string;

const RETRY_MS = 1000;
/** What a proxy answers while it cannot reach the backend. */
const UNREACHABLE = [429, 502, 503, 504];

function post(route: string, body: object, signal?: AbortSignal) {
  // `?user=` stands in for a session cookie.
  return fetch(`${route}?${new URLSearchParams({ user: me })}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
    signal,
  });
}

async function getToken() {
  if (!me) return null;
  const response = await post("token", {});
  if (response.status === 401) return null;
  if (!response.ok) throw new Error(`the backend has answered ${response.status}`);
  return (await response.json()).token;
}

// With HTTPS, a proxy serves both the page and the socket.
const gateway = location.protocol === "https:" ? `wss://${location.host}` : `ws://${location.hostname}:${APP_PORT}`;

export const chat = connect({ url: `${gateway}/connection/websocket`, user: me || undefined, getToken });

// The chat loses its user when they sign out, in this tab or in another.
chat.connection.subscribe(() => {
  if (me && !chat.connection.getSnapshot().user) endSession();
});

export type GroupChange =
  | { action: "create"; id: string; title: string }
  | { action: "rename"; channel: string; title: string }
  | { action: "add" | "kick"; channel: string; user: string }
  | { action: "delete"; channel: string };

/** Returns the group's channel. Tries again until the backend answers, or `signal` aborts. */
export async function changeGroup(change: GroupChange, signal: AbortSignal): Promise<string> {
  for (;;) {
    const response = await post("groups", change, signal).catch(console.debug);
    signal.throwIfAborted();
    if (response?.ok) return (await response.json()).channel;
    if (response?.headers.get("content-type")?.includes("json")) throw new Error((await response.json()).error);
    if (response && !UNREACHABLE.includes(response.status)) throw new Error("The server has failed. Please try again.");
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
