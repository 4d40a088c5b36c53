// The page's connection to Wiber, and its requests to the backend.

import { connect } from "wiber/browser";

declare const APP_PORT: string;

/** The page's `?user=` stands in for a session cookie. */
export const me = new URLSearchParams(location.search).get("user") ?? "";

/** Returns `undefined` if nobody is signed in. */
async function post(route: string, body: object) {
  const response = await fetch(route + location.search, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });
  if (response.status === 401) return undefined;
  const hasReason = response.headers.get("content-type")?.includes("json");
  if (response.ok) return response.json();
  throw new Error(hasReason ? (await response.json()).error : `The server has failed (${response.status}).`);
}

// With HTTPS, a proxy serves both the page and the socket.
const gateway = location.protocol === "https:" ? `wss://${location.host}` : `ws://${location.hostname}:${APP_PORT}`;

export const chat = connect({
  url: `${gateway}/connection/websocket`,
  user: me || undefined,
  getToken: async () => (me ? (await post("token", {}))?.token : undefined),
});

export type GroupChange =
  | { action: "create"; title: string }
  | { action: "rename"; channel: string; title: string }
  | { action: "add" | "kick"; channel: string; user: string };

/** Returns the group's channel. */
export async function changeGroup(change: GroupChange): Promise<string> {
  const answer = await post("groups", change);
  if (!answer) throw new Error("Sign in first.");
  return answer.channel;
}
