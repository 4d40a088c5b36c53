/** Joins the parts of one user's chat. */

import type { Request } from "./change.mjs";
import { conversation } from "./conversation.mjs";
import { optional, problemOf, SIGNED_OUT } from "./errors.mjs";
import type { Feed } from "./feed.mjs";
import { Hub } from "./hub.mjs";
import { copyOf } from "./json.mjs";
import { Outbox } from "./outbox.mjs";
import { page } from "./page.mjs";
import { participantOf } from "./people.mjs";
import { EMPTY_LIST, Rows } from "./rows.mjs";
import { defaultStorage, Saved } from "./saved.mjs";
import { CONNECTING, Socket } from "./socket.mjs";
import { channelOf } from "./tabs.mjs";
import { type Parts, prepareThread } from "./thread.mjs";
import type { Chat, ConnectionSnapshot, ConnectOptions } from "./types.mjs";
import type { News } from "./wire.mjs";

const PAGE_NAMES = 1_000;
const NOBODY: ConnectionSnapshot = { ...CONNECTING, state: "disconnected", error: problemOf(SIGNED_OUT) };

function followNews({ socket, rows, feeds }: Parts, user: string): void {
  const catchUp = () => {
    for (const feed of feeds.values()) feed.catchUp();
  };
  socket.news = socket.client
    .newSubscription(`#${user}`, { maxResubscribeDelay: 5_000 })
    .on("subscribed", () => {
      void rows.load();
      catchUp();
    })
    .on("unsubscribed", ({ code, reason }) => {
      rows.fail({ code, message: reason });
      catchUp();
    })
    .on("publication", ({ data: news }: { data: News }) => {
      rows.hear(news);
      feeds.get(news.channel)?.hear(news);
    });
  socket.news.subscribe();
}

async function allPages<Item>(load: (after?: string) => Promise<[Item[], string | null]>): Promise<Item[]> {
  const all: Item[] = [];
  let after: string | undefined;
  do {
    const [items, next] = await load(after);
    all.push(...items);
    after = next ?? undefined;
  } while (after);
  return all;
}

/**
 * Connects one user, and keeps them connected. On a server without the option `websocket`, it does so only when the chat
 * is first used, so that rendering a page opens no socket.
 */
export function connect({ storage, user, ...options }: ConnectOptions): Chat {
  const hub = new Hub();
  const socket = new Socket(hub, options);
  const outbox = new Outbox(hub, socket);
  const feeds = new Map<string, Feed>();
  const rows = new Rows(hub, socket, outbox, feeds);
  const onStorage = (event: object) => outbox.storageChanged((event as { key: string | null }).key);

  let hasStarted = false;
  const use = () => {
    if (hasStarted || hub.isClosed) return;
    hasStarted = true;
    socket.client.connect();
    page.addEventListener?.("storage", onStorage);
    tabs = channelOf(chosenStorage, options.url);
    // A tab without a user must not give what was written in it to the next one.
    if (tabs) tabs.onmessage = ({ data }) => (owner === undefined || owner === data) && signOutThisTab();
    if (user !== undefined) socket.setUser(user);
  };
  const parts: Parts = { hub, socket, outbox, rows, feeds, use };
  const chosenStorage = storage === undefined ? defaultStorage() : storage;
  const savedOf = (name: string) => chosenStorage && new Saved(chosenStorage, options.url, name);
  let owner = user;
  /** Whether `signOut` has come before the user's name. */
  let owesSignOut = false;
  let tabs: ReturnType<typeof channelOf>;

  const close = () => {
    hub.close();
    socket.close();
    outbox.close();
    tabs?.close();
    for (const feed of feeds.values()) for (const follower of feed.followers) follower.endWaits();
    page.removeEventListener?.("storage", onStorage);
  };
  const signOutThisTab = () => {
    hub.isSignedOut = true;
    outbox.signOut();
    close();
    hub.changed();
  };
  const signOutDevice = () => {
    const others = channelOf(chosenStorage, options.url);
    others?.postMessage(owner);
    others?.close();
    if (owner !== undefined) savedOf(owner)?.clear();
  };

  socket.onUser = (name) => {
    owner ??= name;
    if (owesSignOut) signOutDevice();
    owesSignOut = false;
    if (hub.isClosed) return;
    const saved = savedOf(name);
    if (saved) outbox.attach(saved);
    followNews(parts, name);
  };
  socket.onNobody = () => outbox.dropAll(SIGNED_OUT);

  const add = (request: Request) => {
    use();
    return outbox.add(request);
  };
  const block = (method: "block" | "unblock") => (other: string) => {
    const me = socket.status.user;
    return add({ channel: me ? conversation(me, other) : "", method, args: { user: other } });
  };
  if (page.window || options.websocket) use();
  return {
    connection: hub.store(CONNECTING, () => ({ ...socket.status }), use, NOBODY),
    list: { ...hub.store(EMPTY_LIST, () => rows.snapshot(), use), more: () => optional(rows.more()) },
    prepare: (channel, threadOptions) => prepareThread(parts, channel, threadOptions),
    open(channel, threadOptions = {}) {
      const { start, actions: _, ...thread } = prepareThread(parts, channel, threadOptions);
      start();
      return thread;
    },
    set: (channel, settings) => add({ channel, method: "set", args: { ...copyOf(settings), channel } }),
    leave: (channel) => add({ channel, method: "leave", args: { channel } }),
    block: block("block"),
    unblock: block("unblock"),
    blocks: () =>
      allPages(async (after) => {
        use();
        const { blocks, next_after } = await socket.call("blocks", { limit: PAGE_NAMES, after });
        return [blocks, next_after];
      }),
    participants: (channel) =>
      allPages(async (after) => {
        use();
        const { participants, next_after } = await socket.call("participants", { channel, limit: PAGE_NAMES, after });
        return [participants.map(participantOf), next_after];
      }),
    discard: (id) => outbox.discard(id),
    reconnect: () => socket.reconnect(),
    close,
    signOut() {
      signOutThisTab();
      owesSignOut = owner === undefined;
      signOutDevice();
    },
  };
}
