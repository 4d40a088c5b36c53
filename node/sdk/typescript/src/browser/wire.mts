/** The documents of the port for users (`docs/reference/app-port.md`). */

import type { Message, Participant, Row, Settings } from "./types.mjs";

export interface Publication {
  /** Typing has none. */
  offset?: number;
  data: unknown;
  info?: { user: string };
  tags?: Record<string, string>;
}

export interface Page {
  messages: Message[];
  more_before: boolean;
  more_after: boolean;
  epoch: string;
  /** The page shows the effects of all records up to this one. */
  offset: number;
}

export interface News {
  type: "message" | "read" | "deleted" | "changed" | "joined" | "left" | "blocked" | "unblocked";
  channel: string;
  offset: number;
  user?: string | null;
  quiet?: boolean;
  /** The chat has lost records, such as by expiry. */
  shrunk?: boolean;
  conversation?: Row;
}

/** Lets the cluster recognise a repeat however late it comes. */
export interface Position {
  seen: number;
  epoch?: string | undefined;
}

export type Window = { before?: number; after?: number; around?: number };
type Target = { channel: string; offset: number; epoch?: string | undefined };
type Stored = { offset: number | null };
type Paged = { next_after: string | null };
type Paging = { limit: number; after?: string | undefined };

/** The arguments and the result of each call. */
export interface Calls {
  send: [{ channel: string; id: string; data: unknown; quiet?: boolean } & Position, Stored];
  edit: [Target & Position & { id: string; data: unknown }, Stored];
  react: [Target & Position & { id: string; key: string; on: boolean }, Stored];
  delete: [Target, object];
  report: [Target & { reason: string }, object];
  read: [Target, { read: number }];
  set: [{ channel: string } & Settings, object];
  leave: [{ channel: string }, object];
  block: [{ user: string }, object];
  unblock: [{ user: string }, object];
  blocks: [Paging, Paged & { blocks: string[] }];
  conversations: [Paging, Paged & { conversations: Row[]; unread_total: number }];
  conversation: [{ channel: string }, { conversation: Row | null }];
  participants: [Paging & { channel: string }, Paged & { participants: Required<Participant>[] }];
  messages: [{ channel: string; limit: number } & Window, Page];
  history: [{ channel: string; limit: number; before: number }, { publications: Publication[]; offset: number }];
}
