/** The values that `Chat` returns, and how they look in the line protocol. */

import { type DataFields, dataOf, senderAndData } from "./chat-data.js";
import type { StoredRecord } from "./message.js";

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

/** The data of the jobs of `--app-events`, by their names. `offset` is always that of the message. */
export interface ChatEvents {
  message: MessageJob;
  /** `record` is the offset of the edit itself. */
  edited: MessageJob & { record: number };
  /** `record` is the offset of the reaction itself. */
  reacted: MessageJob & { record: number };
  deleted: Omit<MessageJob, "user">;
  /** All messages below the offset `before` are gone. */
  emptied: { channel: string; before: number };
}

/** The data of a job of the gateway's `--app-reports`. The job's name is "report", and `user` has sent the message. */
export interface ReportJob extends MessageJob {
  reporter: string;
  reason: string;
  /** Oldest first. `time` is in Unix milliseconds. A version that is `cut` has only its beginning, as a text. */
  versions: { time: number; data: unknown; encoding?: "base64"; cut?: true }[];
  versions_missing?: true;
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
  /** Only in the record of an edit or a reaction. Its `data` is the new data, or `{ key, on }`. */
  event?: "edited" | "reacted";
  /** The offset of the message that `event` changes. */
  target?: number;
}

/** A message as people see it. Nothing checks that `data` is a `Data`. */
export interface ShownMessage<Data = unknown> {
  offset: number;
  /** The id that the sender has given. */
  id: string;
  user: string | null;
  time: Date;
  /** The newest version: a text, a JSON value, or bytes. */
  data: Data;
  /** The time of the newest edit. */
  edited: Date | null;
  /** Sorted by their keys. */
  reactions: Reaction[];
}

/** The reactions to a message with one key. */
export interface Reaction {
  key: string;
  count: number;
  /** Whether the `user` for whom the page was read has reacted so. */
  mine: boolean;
}

/** The answer to `Chat.messages`. */
export interface MessagePage<Data = unknown> {
  /** Oldest first. */
  messages: ShownMessage<Data>[];
  moreBefore: boolean;
  moreAfter: boolean;
  /** Tells this history from others of the same name. Pass it back with each of its offsets. */
  epoch: string;
  /** The page shows the effects of all records up to this offset. */
  offset: number;
}

/** The answer to `Chat.edit` and `Chat.react`. */
export interface Amended {
  /** The offset of the change's own record. `null` if a reaction has changed nothing. */
  offset: number | null;
  /** Whether an earlier call has stored the change with this id. */
  duplicate: boolean;
}

/** The beginning of the newest message that is not quiet. */
export interface LastMessage {
  offset: number;
  sender: string | null;
  /** At most 200 characters and an ellipsis. `null` if the message is not UTF-8. */
  text: string | null;
  time: Date;
  /** The whole message, if it has at most 1 KiB as JSON. It is not enumerable. */
  readonly data?: unknown;
  /** The time of the newest edit, which `text` and `data` follow. It is not enumerable. */
  readonly edited?: Date | null;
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
  /** A room's data, such as its title. This key and the next three are there only if they are set. */
  data?: unknown;
  /** Whether the person has muted the row. */
  muted?: boolean;
  /** Whether the person has hidden the row since its last message. */
  hidden?: boolean;
  /** What the application keeps for this person and row. */
  own?: unknown;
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

/** The answer to `Chat.importChats`. */
export interface Imported {
  /** The number of conversations and rooms in the lines. */
  chats: number;
  /** The number of messages in the lines. */
  messages: number;
  /** The cluster had passed the offsets of this many of them. */
  skipped: number;
  /** These chats existed already, and stay as they are. */
  kept: string[];
  /** Only a dry run has any. The first line has the number 1. */
  mistakes: { line: number; cause: string }[];
}

/** @internal */
export type ParticipantFields = Omit<Participant, "joinedAfter"> & { joined_after: number };

/** @internal */
export function participantOf({ user, allow, history, joined_after, read }: ParticipantFields): Participant {
  return { user, allow, history, joinedAfter: joined_after, read };
}

/** @internal */
export const LABELS = ["data", "muted", "hidden", "own"] as const;

/** @internal */
export interface ConversationFields extends Pick<Conversation, (typeof LABELS)[number]> {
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
  last?: LastMessageFields;
}

/** @internal */
export type LastMessageFields = Pick<LastMessage, "offset" | "sender" | "text"> &
  DataFields & { at_ms: number; edited?: number };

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
    last: last ? lastMessageOf(last) : null,
    ...Object.fromEntries(LABELS.filter((name) => name in row).map((name) => [name, row[name]])),
  };
}

/** @internal */
export function messageOf(record: StoredRecord): ChatMessage {
  const { topic, offset, id, headers, time } = record;
  const [sender, data] = senderAndData(record);
  // An ordinary stored message can have this header, too. Only a notice also has such an id.
  const deletes = (/^deleted:[0-9a-f]{32}$/.test(id) && Number(headers["wiber-deleted"])) || null;
  const message = { topic, offset, id, sender, data, quiet: "wiber-quiet" in headers, deletes, time };
  const event = (["edited", "reacted"] as const).find((name) => id.startsWith(`${name}:`));
  const target = Number(headers[`wiber-${event}`]);
  return event && target ? { ...message, event, target } : message;
}

/** @internal */
export interface MessagePageFields {
  messages: (DataFields &
    Pick<ShownMessage, "offset" | "id" | "user"> & { time: number; edited?: number; reactions?: Reaction[] })[];
  more_before: boolean;
  more_after: boolean;
  epoch: string;
  offset: number;
}

/** @internal */
export function messagePageOf(page: MessagePageFields): MessagePage {
  const messages = page.messages.map((message) => ({
    offset: message.offset,
    id: message.id,
    user: message.user,
    time: new Date(message.time),
    data: dataOf(message),
    edited: dateOf(message.edited),
    reactions: message.reactions ?? [],
  }));
  return { messages, moreBefore: page.more_before, moreAfter: page.more_after, epoch: page.epoch, offset: page.offset };
}

function dateOf(ms: number | undefined): Date | null {
  return ms === undefined ? null : new Date(ms);
}

function lastMessageOf(last: LastMessageFields): LastMessage {
  const plain = { offset: last.offset, sender: last.sender, text: last.text, time: new Date(last.at_ms) };
  // They are not enumerable, because programs compare and store the whole object.
  return Object.defineProperties(plain, { data: { value: dataOf(last) }, edited: { value: dateOf(last.edited) } });
}
