// Asks the backend's two routes.

/**
 * Passes on the page's `?user=`, which stands in for a session cookie.
 * @param {string} route
 * @param {object} body
 */
const post = (route, body) =>
  fetch(route + location.search, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });

/** @param {Response} response */
async function answerOf(response) {
  if (response.ok) return response.json();
  const hasReason = response.headers.get("content-type")?.includes("json");
  throw new Error(hasReason ? (await response.json()).error : `The server has failed (${response.status}).`);
}

/**
 * Returns `undefined` if nobody is signed in.
 * @returns {Promise<{ user: string, token: string, port: number } | undefined>}
 */
export async function fetchSession() {
  const response = await post("token", {});
  return response.status === 401 ? undefined : answerOf(response);
}

/**
 * Returns the group's channel.
 * @param {{ action: "create", title: string } | { action: "add" | "kick", channel: string, user: string }} change
 * @returns {Promise<string>}
 */
export async function changeGroup(change) {
  return (await answerOf(await post("groups", change))).channel;
}
