// The names of channels. The backend imports this file, too.

/** The user who answers by itself. */
export const ASSISTANT = "assistant";

const bytes = (/** @type {string} */ text) => [...new TextEncoder().encode(text)];
const encoded = (/** @type {string} */ text) =>
  bytes(text)
    .map((byte) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`)
    .join("");

/** Unlike `decodeURIComponent`, this function never throws. */
const decoded = (/** @type {string} */ text) =>
  text.replace(/(%[0-9A-F]{2})+/g, (run) =>
    new TextDecoder().decode(Uint8Array.from(run.split("%").slice(1), (hex) => Number.parseInt(hex, 16))),
  );

/**
 * Returns the channel of two people. With a bundler, import this function from `wiber/conversation` instead.
 * @param {string} one
 * @param {string} other
 */
export function conversation(one, other) {
  const sorted = encoded(one) < encoded(other) ? [one, other] : [other, one];
  return ["dm", ...sorted.map((name) => name.replace(/[%:*>\p{White_Space}]/gu, encoded))].join(":");
}

/** Returns the two people of a conversation, or nobody for a room. */
export const pairOf = (/** @type {string} */ channel) =>
  /^dm:([^:]+):([^:]+)$/.exec(channel)?.slice(1).map(decoded) ?? [];

/**
 * Returns the channel of a group. The name holds the owner and the title, because this example has no database.
 * @param {{ id: string, owner: string, title: string }} group
 */
export const groupChannel = ({ id, owner, title }) =>
  ["group", ...[id, owner, title].map((part) => part.replace(/[%:.*>\p{White_Space}\p{Cc}]/gu, encoded))].join(":");

/** Returns the parts of a group's channel, or `undefined` for any other channel. */
export function groupOf(/** @type {string} */ channel) {
  const [, id = "", owner = "", title = ""] = channel.split(":").map(decoded);
  const group = { id, owner, title };
  return title && groupChannel(group) === channel ? group : undefined;
}

/**
 * Returns the other person of a conversation, or `undefined` for a room.
 * @param {string} channel
 * @param {string} me
 */
export function otherOf(channel, me) {
  const [first, second] = pairOf(channel);
  return first === me ? second : first;
}

/**
 * @param {string} channel
 * @param {string} me
 */
export const titleOf = (channel, me) => otherOf(channel, me) ?? groupOf(channel)?.title ?? channel;

/** Returns the part of the page's address that opens a channel. */
export const hashOf = (/** @type {string} */ channel) => `#${new URLSearchParams({ chat: channel })}`;
