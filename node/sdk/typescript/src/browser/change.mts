/** The changes that a user makes, and how they show before the cluster has them. Each has the same effect if applied twice. */

import type { Problem } from "./errors.mjs";
import { textOf } from "./json.mjs";
import { withEdit, withReaction } from "./timeline.mjs";
import type { Message, Pending, Row, Unsent } from "./types.mjs";
import type { Calls } from "./wire.mjs";

type Method = "send" | "edit" | "react" | "delete" | "report" | "read" | "set" | "leave" | "block" | "unblock";

export type Request = { [Name in Method]: { channel: string; method: Name; args: Calls[Name][0] } }[Method];

export type Change = Request & {
  id: string;
  time: number;
  /** How often any tab has begun to send it. */
  tries?: number;
  /** The tab that alone may send it for a while, and since when. */
  claim?: { tab: string; time: number };
  /** It was saved by 0.6.0, which did not note for which address. */
  isOld?: boolean;
  waiting?: Problem;
  unsaved?: Problem;
  error?: Problem;
  /** The cluster has confirmed it. It stays for a moment, until its record or its news has come, too. */
  isDone?: boolean;
  /** The offset of its record. */
  storedAt?: number;
};

export type Send = Change & { method: "send" };

function viewOf({ method, args, id, channel, time, waiting, unsaved, error }: Change): Unsent & Pending {
  const { seen: _seen, epoch: _epoch, ...given } = args as Record<string, unknown>;
  const view = { ...given, type: method === "send" ? undefined : method, id, channel, time, waiting, unsaved, error };
  return Object.fromEntries(Object.entries(view).filter(([, value]) => value !== undefined)) as never;
}

export const unsentOf = (changes: Change[]): Unsent[] => changes.filter(({ method }) => method === "send").map(viewOf);

export const pendingOf = (changes: Change[]): Pending[] =>
  changes.filter(({ method, isDone }) => method !== "send" && !isDone).map(viewOf);

export function changedMessages(messages: Message[], change: Change): Message[] {
  const replace = (offset: number, changed: (message: Message) => Message) =>
    messages.map((message) => (message.offset === offset ? changed(message) : message));
  switch (change.method) {
    case "delete":
      return messages.filter((message) => message.offset !== change.args.offset);
    case "edit":
      return replace(change.args.offset, (message) => withEdit(message, { data: change.args.data, time: change.time }));
    case "react":
      return replace(change.args.offset, (message) => withReaction(message, { ...change.args, isMine: true }));
    default:
      return messages;
  }
}

export function changedRow(row: Row | undefined, change: Change): Row | undefined {
  if (!row || change.error) return row;
  switch (change.method) {
    case "leave":
      return undefined;
    case "read": {
      const { offset } = change.args;
      const hasReadAll = offset >= (row.last?.offset ?? row.offset);
      return offset > row.read ? { ...row, read: offset, unread: hasReadAll ? 0 : row.unread } : row;
    }
    case "edit":
    case "delete": {
      if (row.last?.offset !== change.args.offset || (change.storedAt ?? Infinity) <= row.offset) return row;
      const { offset, user, time } = row.last;
      if (change.method === "delete") return { ...row, last: { offset, user, time, text: null } };
      const { data } = change.args;
      return { ...row, last: { offset, user, time, text: textOf(data), data, edited: change.time } };
    }
    case "set":
      return withSettings(row, change.args);
    case "block":
    case "unblock":
      return withSettings(row, { blocked: change.method === "block" });
    default:
      return row;
  }
}

/** A row has only the settings that are set. */
function withSettings(row: Row, settings: Partial<Row>): Row {
  const changed = { ...row, ...settings };
  for (const key of ["muted", "hidden", "blocked"] as const) if (!changed[key]) delete changed[key];
  if (changed.own === null) delete changed.own;
  return changed;
}
