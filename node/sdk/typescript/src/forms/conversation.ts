/**
 * The name of a conversation. This module must import nothing, and use only what React Native has.
 *
 * `browser/conversation.mts` is a link to this file. So it is also compiled to an ES module, which pages need.
 */

const MAX_NAME_BYTES = 244;
const MAX_TOPIC_BYTES = 249;

/**
 * Percent-encodes every byte of a string. The encoded strings sort in UTF-8 byte order. The original strings would
 * sort by UTF-16 code units, which can give a different order.
 */
const encoded = (text: string) =>
  Array.from(new TextEncoder().encode(text), (byte) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`).join("");

/** Bytes that are no UTF-8 become the replacement character. */
function decoded(text: string): string {
  return text.replace(/(%[0-9A-F]{2})+/gi, (run) => {
    try {
      return decodeURIComponent(run);
    } catch {
      return "\uFFFD";
    }
  });
}

const byteLength = (text: string) => new TextEncoder().encode(text).length;

/** Throws unless `name` can be the name of a person. */
export function checkPerson(name: string): void {
  if (typeof name !== "string") throw new TypeError(`a person's name is a string, not ${typeof name}`);
  if (!name || byteLength(name) > MAX_NAME_BYTES || /(?!\p{White_Space})[\p{Cc}\p{Cs}]/u.test(name))
    throw new RangeError("a person's name has 1 to 244 bytes and no control characters");
}

/** Returns the topic of two people's conversation, such as `dm:ada:bob`. The order of the two names does not matter. */
export function conversation(one: string, other: string): string {
  checkPerson(one);
  checkPerson(other);
  const names = encoded(one) < encoded(other) ? [one, other] : [other, one];
  const topic = ["dm", ...names.map((name) => name.replace(/[%:*>\p{White_Space}]/gu, encoded))].join(":");
  if (byteLength(topic) > MAX_TOPIC_BYTES)
    throw new RangeError("the two names have at most 245 bytes together; each escaped byte counts as three");
  return topic;
}

/** Returns the two people of a conversation, or `undefined` for any other topic. */
export function peopleOf(topic: string): [string, string] | undefined {
  const [, one, other] = /^dm:([^:]+):([^:]+)$/.exec(topic) ?? [];
  return one && other ? [decoded(one), decoded(other)] : undefined;
}

/** Returns the person with whom `me` shares a conversation, or `undefined` for any other topic. */
export function otherOf(topic: string, me: string): string | undefined {
  const [one, other] = peopleOf(topic) ?? [];
  if (one === me) return other;
  return other === me ? one : undefined;
}
