/** The values that `Chat` returns, and how they look in the line protocol. */

import { type StoredRecord, typeOf } from "./message.js";

/** What a participant may do: subscribe, publish, read the history, and see who is there. */
export type Right = "sub" | "pub" | "hst" | "prs";

/** One page of a list. */
export interface Page<Item> {
  items: Item[];
  /** Pass it as `after` to get the next page. `null` on the last page. */
  nextAfter: string | null;
}

/** The answer to `Chat.send`. */
export interface Sent {
  id: string;
  offset: number;
  /** Whether an earlier call has stored the message with this id. */
  duplicate: boolean;
}

/** The data of a job of the gateway's `--app-queue`. The job's name is "message". */
export interface MessageJob {
  /** The topic of the conversation or room. */
  channel: string;
  offset: number;
  /** The sender, if the message names one. */
  user: string | null;
}

/** A message of a conversation or a room, or the notice of a deletion. Nothing checks that `data` is a `Data`. */
export interface ChatMessage<Data = unknown> {
  topic: string;
  offset: number;
  /** The users' port stores an id with a prefix for its user. */
  id: string;
  sender: string | null;
  /** A text without its sender, a JSON value, or bytes. */
  data: Data;
  quiet: boolean;
  /** In the notice of a deletion, the offset of the deleted message. */
  deletes: number | null;
  time: Date;
}

/** The beginning of the newest message that is not quiet. */
export interface LastMessage {
  offset: number;
  sender: string | null;
  /** At most 200 characters and an ellipsis. `null` if the message is not UTF-8. */
  text: string | null;
  time: Date;
}

/** A conversation or a room, as one person sees it. */
export interface Conversation {
  topic: string;
  isRoom: boolean;
  /** The other person. `null` in a room. */
  other: string | null;
  /** The number of a room's participants. `null` in a conversation. */
  participants: number | null;
  /** The person's rights in a room. `null` in a conversation. */
  allow: Right[] | null;
  /** Whether the person blocks the other. */
  blocked: boolean;
  /** The topic's newest offset. */
  highWatermark: number;
  /** The offset up to which the person has read, or 0. */
  read: number;
  /** The same for the other person. `null` in a room. */
  readByOther: number | null;
  unread: number;
  last: LastMessage | null;
}

/** A person in a room. */
export interface Participant {
  user: string;
  allow: Right[];
  history: "all" | "since_joining";
  /** The room's newest offset when the person joined. */
  joinedAfter: number;
  /** The offset up to which the person has read. */
  read: number;
}

/** A row of `Chat.rooms`. */
export interface Room {
  topic: string;
  participants: number;
  /** The topic's newest offset. */
  highWatermark: number;
}

/** The numbers of deleted conversations, left rooms, dropped blocks, and deleted messages in rooms. */
export interface Erased {
  conversations: number;
  rooms: number;
  blocks: number;
  messages: number;
}

/** @internal */
export type ParticipantFields = Omit<Participant, "joinedAfter"> & { joined_after: number };

/** @internal */
export function participantOf({ user, allow, history, joined_after, read }: ParticipantFields): Participant {
  return { user, allow, history, joinedAfter: joined_after, read };
}

/** @internal */
export interface ConversationFields {
  topic: string;
  with: string;
  room?: boolean;
  participants?: number;
  allow?: Right[];
  blocked?: boolean;
  high_watermark: number;
  read: number;
  read_by_other: number;
  unread: number;
  last?: Omit<LastMessage, "time"> & { at_ms: number };
}

/** @internal */
export function conversationOf({ room = false, last, ...row }: ConversationFields): Conversation {
  return {
    topic: row.topic,
    isRoom: room,
    other: room ? null : row.with,
    participants: room ? (row.participants ?? 0) : null,
    allow: row.allow ?? null,
    blocked: row.blocked ?? false,
    highWatermark: row.high_watermark,
    read: row.read,
    readByOther: room ? null : row.read_by_other,
    unread: row.unread,
    last: last ? { offset: last.offset, sender: last.sender, text: last.text, time: new Date(last.at_ms) } : null,
  };
}

/** @internal */
export function messageOf(record: StoredRecord): ChatMessage {
  const { topic, offset, id, headers, time } = record;
  const [sender, data] = senderAndData(record);
  // Before 0.5.0, any message could have this header. Only a notice also has such an id.
  const deletes = (/^deleted:[0-9a-f]{32}$/.test(id) && Number(headers["wiber-deleted"])) || null;
  return { topic, offset, id, sender, data, quiet: "wiber-quiet" in headers, deletes, time };
}

/** Decodes a message as the users' port does. A person's record has no content type, so its content decides. */
function senderAndData(record: StoredRecord): [string | null, unknown] {
  const sender = record.headers.sender ?? null;
  if (!Buffer.from(record.text).equals(record.body)) return [sender, record.body];
  const isPlain = /^text\/plain/i.test(typeOf(record.headers) ?? "");
  if (isPlain && !/^\s*[[{]/.test(record.text)) return splitSender(record, sender);
  try {
    return [sender, JSON.parse(record.text)];
  } catch {
    return splitSender(record, sender);
  }
}

/** Removes the prefix `<sender>: `. Without the header, it counts only if it names one of the two people. */
function splitSender({ topic, text }: StoredRecord, sender: string | null): [string | null, string] {
  const people = topic.startsWith("dm:") ? topic.split(":").slice(1) : [];
  const names = sender === null ? [...people, ...people.map(percentDecoded)] : [sender];
  const found = names.find((name) => name && text.startsWith(`${name}: `));
  return found ? [found, text.slice(`${found}: `.length)] : [sender, text];
}

/** Unlike `decodeURIComponent`, accepts a name such as `100%`, which another program can put into a topic. */
function percentDecoded(name: string): string {
  return name.replace(/(%[\da-f]{2})+/gi, (bytes) => Buffer.from(bytes.replaceAll("%", ""), "hex").toString());
}
