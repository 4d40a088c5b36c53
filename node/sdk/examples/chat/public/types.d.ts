// The documents of Wiber's port for users, as far as this page uses them.

/** A stored record. Its sender chooses `data`, so it can be any JSON value. */
export interface Publication {
  offset: number;
  data: unknown;
  info?: { user: string };
  tags?: Record<string, string>;
}

/** A row of the list of conversations and rooms. */
export interface Row {
  channel: string;
  read: number;
  read_by_other: number | null;
  unread: number;
  participants?: number;
  blocked?: boolean;
  last?: { user: string | null; time: number; text: string } | null;
}

/** A publication's data in the channel `#<user>`. */
export interface News {
  type: "message" | "read" | "deleted" | "joined" | "left" | "blocked" | "unblocked";
  channel: string;
  conversation?: Row;
}

/** The arguments and the result of each call. */
export interface Calls {
  conversations: [{ limit: number; after?: unknown }, { conversations: Row[]; next_after: unknown }];
  history: [{ channel: string; limit: number; before?: number }, { publications: Publication[]; more: boolean }];
  send: [Send, unknown];
  read: [{ channel: string; offset: number; epoch?: string }, unknown];
  participants: [{ channel: string }, { participants: { user: string }[] }];
  leave: [{ channel: string }, unknown];
  block: [{ user: string }, unknown];
  unblock: [{ user: string }, unknown];
  delete: [{ channel: string; offset: number }, unknown];
}

export interface Send {
  channel: string;
  id: string;
  data: unknown;
  seen: number;
  epoch?: string;
  quiet?: boolean;
}

/** What the SDK rejects a call with. */
export interface Refusal {
  code: number;
  message: string;
  temporary?: boolean;
}
