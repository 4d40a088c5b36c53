/** What an application sees of the library. */

import type { Options } from "centrifuge";
import type { Problem } from "./errors.mjs";

/** The options of `connect`. Further ones go to `centrifuge`, such as `timeout`. */
export interface ConnectOptions extends Partial<Omit<Options, "getToken">> {
  /** The gateway's port for users, such as `wss://chat.example.com/connection/websocket`. */
  url: string;
  /** Asks your backend for the user's token. Return `null` if nobody is signed in. After an error or any other answer, it is called again. */
  getToken?: () => Promise<string | null | undefined> | string | null | undefined;
  /** Keeps unsent messages and changes. The default is `localStorage`, where that works. `null` keeps them only in memory. */
  storage?: MessageStorage | null;
  /** The user's name, so that a page that starts offline can save changes and sign out. The default is the name in the first token. */
  user?: string;
}

/** The part of `localStorage` that the library uses. */
export interface MessageStorage {
  readonly length: number;
  key(index: number): string | null;
  getItem(key: string): string | null;
  setItem(key: string, value: string): void;
  removeItem(key: string): void;
}

/** A value that changes. A snapshot and its parts stay the same objects while their content stays. */
export interface Store<Snapshot> {
  /** Calls `listener` after each change. Returns the function that stops that. */
  subscribe: (listener: () => void) => () => void;
  getSnapshot: () => Snapshot;
  /** Returns the snapshot before anything is loaded, for rendering on a server. */
  getServerSnapshot: () => Snapshot;
}

/**
 * One user's chat. Each change shows at once, and is saved until the cluster has it. Its promise rejects with a
 * `ChatError` if it is refused, but you need not wait for it, because the snapshots have the reason, too.
 */
export interface Chat {
  readonly connection: Store<ConnectionSnapshot>;
  readonly list: List;
  /** Opens a conversation or a room. Close it when you no longer show it. */
  open: (channel: string, options?: ThreadOptions) => Thread;
  /** Changes the user's own row, for all their devices. */
  set: (channel: string, settings: Settings) => Promise<void>;
  /** Takes the user out of a room. */
  leave: (channel: string) => Promise<void>;
  /** Stops `user` from writing to this user, except in rooms. */
  block: (user: string) => Promise<void>;
  unblock: (user: string) => Promise<void>;
  /** Returns the names of all whom the user blocks. */
  blocks: () => Promise<string[]>;
  /** Returns all participants of a room, sorted by name. */
  participants: (channel: string) => Promise<Participant[]>;
  /** Drops an unsent message or a pending change. One that was on its way may still arrive. */
  discard: (id: string) => void;
  /** Connects again after the state "disconnected", with a new token of the same user. */
  reconnect: () => void;
  /** Ends the connection and all threads. Unsent messages and pending changes stay in the storage. */
  close: () => void;
  /**
   * Ends the chat for good in all the user's tabs, empties its snapshots, and deletes what is unsent or pending. Throws if
   * the storage refuses that. Before the first token, it needs the option `user` to find what earlier tabs have saved.
   * Call `connect` for the next user.
   */
  signOut: () => void;
  /** @internal */
  prepare: (channel: string, options: ThreadOptions) => Thread & { start: () => void; actions: ThreadActions };
}

export interface ConnectionSnapshot {
  /** The library leaves "connecting" by itself, and "disconnected" only after `reconnect`. */
  state: "connecting" | "connected" | "disconnected";
  /** The user's name, from the first token until `signOut`. */
  user: string | undefined;
  /** The size of the largest message, in bytes. */
  maxBytes: number;
  /** Why the last attempt has failed, or why the connection has ended. */
  error: Problem | undefined;
}

export interface List extends Store<ListSnapshot> {
  /** Loads 1,000 further rows. */
  more: () => Promise<void>;
}

export interface ListSnapshot {
  /** In the cluster's order: first the row that last had a message, or that the user last joined. Hidden rows are left out. */
  rows: readonly Row[];
  /** The number for a badge: the unread messages outside muted rows, up to 1,000. */
  unread: number;
  loaded: boolean;
  /** Whether the user has further rows. */
  hasMore: boolean;
  /** The unsent messages of all chats. */
  unsent: readonly Unsent[];
  /** The other changes of all chats that the cluster lacks. */
  pending: readonly Pending[];
  /** Why the user's last change was taken back, or why the list cannot load. */
  error: Problem | undefined;
}

export interface Settings {
  /** A muted row keeps its `unread`, but does not add to the badge. */
  muted?: boolean;
  /** A hidden row leaves the list until its next message. */
  hidden?: boolean;
  /** Up to 256 bytes of JSON for your application, such as a pin. `null` removes them. */
  own?: unknown;
}

/** A conversation or a room, as the user sees it. */
export interface Row extends Settings {
  channel: string;
  /** The other person. `null` in a room. */
  with: string | null;
  /** The newest offset. */
  offset: number;
  /** The offset up to which the user has read. */
  read: number;
  /** The same for the other person. `null` in a room. */
  read_by_other: number | null;
  unread: number;
  /** The newest message. `text` is its beginning, and `data` is there if it has at most 1 KiB. */
  last: {
    offset: number;
    user: string | null;
    time: number;
    text: string | null;
    data?: unknown;
    edited?: number;
  } | null;
  room?: boolean;
  /** The number of a room's participants. */
  participants?: number;
  /** The user's rights in a room. */
  allow?: readonly ("sub" | "pub" | "hst" | "prs")[];
  /** What your backend has given the room, such as a title. */
  data?: unknown;
  /** Whether the user blocks the other person. */
  blocked?: boolean;
}

export interface Message {
  /** Names the message within its chat. */
  offset: number;
  id: string;
  /** `null` for a message that your backend has published without a sender. */
  user: string | null;
  /** Unix milliseconds. */
  time: number;
  /** What was sent, or its newest edit. Another user can send any JSON value. */
  data: unknown;
  /** Set if `data` stands for bytes. */
  encoding?: "base64";
  /** The time of the newest edit. */
  edited?: number;
  /** Sorted by their keys. */
  reactions?: readonly Reaction[];
}

export interface Reaction {
  key: string;
  count: number;
  /** Whether the user has reacted so. */
  mine: boolean;
}

/** A message or another change that the cluster has not confirmed. */
export interface Undelivered {
  /** A message keeps this id when it is stored. */
  id: string;
  channel: string;
  time: number;
  /** Why it waits, although the device is online. The library tries again by itself. */
  waiting?: Problem;
  /** Why it is only in memory, so that it would be lost with the tab. */
  unsaved?: Problem;
  /** Why it was refused. It stays until `discard`, and a message also until `retry`. */
  error?: Problem;
}

/** A message of the user that is not stored yet. */
export interface Unsent extends Undelivered {
  data: unknown;
  /** Set for a quiet message. A thread lists one only if it was refused. */
  quiet?: boolean;
}

/** Any other change, with its arguments. The snapshots show it as done unless it has an `error`. */
export type Pending = Undelivered &
  (
    | { type: "edit"; offset: number; data: unknown }
    | { type: "react"; offset: number; key: string; on: boolean }
    | { type: "delete" | "read"; offset: number }
    | { type: "report"; offset: number; reason: string }
    | ({ type: "set" } & Settings)
    | { type: "leave" }
    | { type: "block" | "unblock"; user: string }
  );

export interface Participant {
  user: string;
  /** The offset up to which they have read, or 0. */
  read: number;
  /** The room's newest offset when they joined, unless that is 0. They have not read the messages up to it. */
  joined_after?: number;
}

export interface ThreadOptions {
  /** Opens at the message with this offset, or at the first unread one. The default is the newest messages. */
  around?: number | "unread" | undefined;
  /** Also loads your application's quiet messages. */
  quiet?: boolean | undefined;
}

export type Loading = "page" | "older" | "newer";

export interface ThreadSnapshot {
  /** Oldest first: at most 1,000 consecutive messages, or about 8 MB. */
  messages: readonly Message[];
  unsent: readonly Unsent[];
  /** The user's other changes in this chat that the cluster lacks. */
  pending: readonly Pending[];
  /** With `around: "unread"`, the offset of the first message that was unread when the thread opened. */
  firstUnread: number | undefined;
  /** With the option `quiet`, the quiet messages among the newest 50 offsets. */
  quiet: readonly Message[];
  /** The other users who are typing. */
  typing: readonly string[];
  /** The other users who have this chat open. */
  present: readonly string[];
  /** The two people of a conversation, or those of a room of up to 100. */
  participants: readonly Participant[];
  hasOlder: boolean;
  /** While this is true, new messages are not added. */
  hasNewer: boolean;
  /** Which messages are being loaded. "page" stands for the first ones, and for those of a jump. */
  loading: Loading | undefined;
  loaded: boolean;
  /** The chat's row, also a hidden one. A conversation has none before its first message. */
  row: Row | undefined;
  /** Whether the user has no access, as after a kick. The thread returns by itself when they are added again. */
  denied: boolean;
  /** Whether the user blocks the other person. */
  blocked: boolean;
  /** False if the user is not known yet, has no access, or is read-only. */
  canSend: boolean;
  /** Why the user's last change was taken back, or why the messages cannot load. */
  error: Problem | undefined;
}

export interface ThreadActions {
  /** Sends a text or a JSON value. A `quiet` message is never unread, and is not among `messages`. */
  send: (data: unknown, options?: { quiet?: boolean }) => Promise<void>;
  /** Sends a refused message again. */
  retry: (id: string) => Promise<void>;
  /** Drops an unsent message or a pending change. One that was on its way may still arrive. */
  discard: (id: string) => void;
  edit: (offset: number, data: unknown) => Promise<void>;
  /** Adds the user's reaction, or takes it back if `on` is false. */
  react: (offset: number, key: string, on?: boolean) => Promise<void>;
  /** Deletes the user's own message for everybody. */
  remove: (offset: number) => Promise<void>;
  report: (offset: number, reason: string) => Promise<void>;
  /** Tells that the user has read up to `offset`, by default all of `messages`. A hidden page waits until it is visible. */
  markRead: (offset?: number) => void;
  /** Tells the others that the user is typing. Call it for each key. */
  type: () => void;
  /** Loads 50 older messages, if there are any. Calls that come meanwhile share that load. */
  older: () => Promise<void>;
  /** The same for newer messages. */
  newer: () => Promise<void>;
  /** Makes `messages` have the message with this offset, such as a quoted one. */
  jumpTo: (offset: number) => Promise<void>;
  /** Jumps to the newest messages. Sending does that, too. */
  newest: () => Promise<void>;
}

/** An open conversation or room. Its changes behave like those of `Chat`. */
export interface Thread extends Store<ThreadSnapshot>, ThreadActions {
  readonly channel: string;
  /** Stops following the chat. Unsent messages and changes still leave. */
  close: () => void;
}
