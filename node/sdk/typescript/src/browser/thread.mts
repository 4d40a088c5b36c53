/** One open conversation or room: its snapshot, and what the user can do in it. */

import { changedMessages, pendingOf, type Request, unsentOf } from "./change.mjs";
import { Feed } from "./feed.mjs";
import type { Hub } from "./hub.mjs";
import { copyOf, newId } from "./json.mjs";
import type { Outbox } from "./outbox.mjs";
import { page } from "./page.mjs";
import { Pages } from "./pages.mjs";
import type { Rows } from "./rows.mjs";
import type { Socket } from "./socket.mjs";
import type { Chat, ThreadActions, ThreadOptions, ThreadSnapshot } from "./types.mjs";
import type { Position } from "./wire.mjs";

/** For each message, a node searches the sender's earlier ones after `seen`. This bounds that if nothing is marked as read. */
const MAX_SEARCHED_OFFSETS = 300;

const EMPTY_THREAD: ThreadSnapshot = {
  messages: [],
  unsent: [],
  pending: [],
  firstUnread: undefined,
  quiet: [],
  typing: [],
  present: [],
  participants: [],
  hasOlder: false,
  hasNewer: false,
  loading: undefined,
  loaded: false,
  row: undefined,
  denied: false,
  blocked: false,
  canSend: false,
  error: undefined,
};

/** The parts of a chat. */
export interface Parts {
  hub: Hub;
  socket: Socket;
  outbox: Outbox;
  rows: Rows;
  feeds: Map<string, Feed>;
  /** Connects, unless that has been done. */
  use: () => void;
}

interface Opened {
  feed: Feed;
  pages: Pages;
}

function snapshotOf({ socket, outbox, rows }: Parts, channel: string, { feed, pages }: Opened): ThreadSnapshot {
  const { timeline } = pages;
  const changes = outbox.changes.filter((change) => change.channel === channel);
  const ahead = changes.filter(({ storedAt }) => storedAt === undefined || (storedAt > timeline.end && !feed.denial));
  const stored = timeline.messages;
  const ownIds = new Set(stored.filter((message) => message.user === socket.status.user).map((message) => message.id));
  const unsent = unsentOf(ahead).filter(({ id, quiet, error }) => !ownIds.has(id) && (!quiet || error));
  const ofHistory = ahead.filter(
    ({ args, error }) => !error && ((args as Position).epoch ?? feed.epoch) === feed.epoch,
  );
  const row = rows.get(channel, changes);
  const block = changes.findLast(({ method, error }) => !error && (method === "block" || method === "unblock"));
  const denied = feed.denial !== undefined;
  const refusal = outbox.refusal?.channel === channel ? outbox.refusal.problem : undefined;
  return {
    messages: ofHistory.reduce(changedMessages, stored),
    unsent,
    pending: pendingOf(changes),
    firstUnread: pages.firstUnread,
    quiet: pages.quiet.messages,
    typing: feed.people.typing,
    present: feed.people.present,
    participants: denied ? [] : feed.people.participants(row),
    hasOlder: timeline.hasOlder,
    hasNewer: timeline.hasNewer,
    loading: pages.loading,
    loaded: pages.isLoaded || denied || pages.error !== undefined,
    row,
    denied,
    blocked: block ? block.method === "block" : row ? row.blocked === true : feed.isBlocked,
    canSend: socket.status.user !== undefined && !denied && row?.allow?.includes("pub") !== false,
    error: refusal ?? pages.error ?? (feed.denial?.code === "denied" ? undefined : feed.denial),
  };
}

/** Returns a thread that does nothing before `start`, as React needs it. It can start again after `close`. */
export function prepareThread(parts: Parts, channel: string, options: ThreadOptions): ReturnType<Chat["prepare"]> {
  if (typeof channel !== "string") throw new TypeError("a channel is a string, such as conversation(me, other)");
  const { hub, socket, outbox, rows, feeds } = parts;
  let opened: Opened | undefined;
  /** What `markRead` has got while the page was hidden. It holds only for the same history. */
  let deferred: { offset: number; epoch: string | undefined } | undefined;
  const markDeferred = () => {
    if (deferred && deferred.epoch === opened?.feed.epoch) actions.markRead(deferred.offset);
  };

  const start = () => {
    if (opened || hub.isClosed) return;
    parts.use();
    const feed = feeds.get(channel) ?? new Feed(parts, channel);
    const pages = new Pages({ ...parts, feed }, channel, options);
    feeds.set(channel, feed);
    feed.followers.add(pages);
    opened = { feed, pages };
    pages.refresh();
    rows.need(channel);
    page.document?.addEventListener("visibilitychange", markDeferred);
    hub.changed();
  };

  const close = () => {
    if (!opened) return;
    const { feed, pages } = opened;
    opened = undefined;
    page.document?.removeEventListener("visibilitychange", markDeferred);
    pages.clear();
    feed.followers.delete(pages);
    if (feed.followers.size === 0) {
      feed.close();
      feeds.delete(channel);
    }
    hub.changed();
  };

  const add = (request: Omit<Request, "channel">) => {
    parts.use();
    return outbox.add({ channel, ...request } as Request);
  };
  const target = (offset: number) => ({ channel, offset, epoch: opened?.feed.epoch });
  const amendment = (offset: number) => ({ ...target(offset), id: newId(), seen: opened?.pages.timeline.end ?? 0 });

  /** A message moves the user's marker to `seen`, so that must not be more than they have read. */
  const readPosition = (): Position => {
    const { feed, pages } = opened ?? {};
    const own = pages?.timeline.messages.findLast((message) => message.user === socket.status.user);
    const floor = Math.max((feed?.start ?? 1) - 1, (own?.offset ?? 0) - MAX_SEARCHED_OFFSETS);
    return { seen: Math.max(floor, pages?.marked ?? 0, rows.get(channel)?.read ?? 0), epoch: feed?.epoch };
  };

  const actions: ThreadActions = {
    send(data, { quiet } = {}) {
      const args = { channel, id: newId(), data: copyOf(data), ...readPosition(), ...(quiet && { quiet: true }) };
      const awaitsUnread = options.around === "unread" && !opened?.pages.isLoaded;
      if (!quiet && !awaitsUnread) void opened?.pages.jumpTo();
      return add({ method: "send", args });
    },
    retry: (id) => outbox.retry(id, readPosition()),
    discard: (id) => outbox.discard(id),
    edit: (offset, data) => add({ method: "edit", args: { ...amendment(offset), data: copyOf(data) } }),
    react: (offset, key, on = true) => add({ method: "react", args: { ...amendment(offset), key, on } }),
    remove: (offset) => add({ method: "delete", args: target(offset) }),
    report: (offset, reason) => add({ method: "report", args: { ...target(offset), reason } }),
    markRead(given) {
      if (!opened) return;
      const { feed, pages } = opened;
      const newest = pages.timeline.messages.at(-1)?.offset ?? 0;
      const offset = Number.isInteger(given) ? (given as number) : newest;
      deferred = page.document?.hidden ? { offset, epoch: feed.epoch } : undefined;
      pages.noteReader(offset >= newest ? "at the end" : "further up");
      if (deferred || offset <= Math.max(pages.marked, rows.get(channel)?.read ?? 0)) return;
      pages.marked = Math.min(offset, pages.timeline.end);
      void add({ method: "read", args: target(pages.isLoaded ? pages.marked : offset) });
    },
    type: () => opened?.feed.people.type(),
    older: () => opened?.pages.extend("older") ?? Promise.resolve(),
    newer: () => opened?.pages.extend("newer") ?? Promise.resolve(),
    jumpTo: (offset) => opened?.pages.jumpTo(offset) ?? Promise.resolve(),
    newest: () => opened?.pages.jumpTo() ?? Promise.resolve(),
  };
  const store = hub.store(
    EMPTY_THREAD,
    () =>
      opened ? snapshotOf(parts, channel, opened) : { ...EMPTY_THREAD, canSend: socket.status.user !== undefined },
    () => undefined,
  );
  return { channel, ...store, ...actions, actions, start, close };
}
