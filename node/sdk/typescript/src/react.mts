/** React's hooks for `wiber/browser`. On a server, they show a chat that is still connecting. */

import { useEffect, useMemo, useSyncExternalStore } from "react";
import type {
  Chat,
  ConnectionSnapshot,
  ListSnapshot,
  Store,
  ThreadActions,
  ThreadOptions,
  ThreadSnapshot,
} from "./browser/types.mjs";

/** What `useThread` returns. */
export type OpenThread = ThreadSnapshot & ThreadActions;

function useStore<Snapshot>(store: Store<Snapshot>): Snapshot {
  return useSyncExternalStore(store.subscribe, store.getSnapshot, store.getServerSnapshot);
}

/** Returns the state of the connection, and the user's name. */
export function useConnection(chat: Chat): ConnectionSnapshot {
  return useStore(chat.connection);
}

/** Returns the user's conversations and rooms, and the number for a badge. */
export function useList(chat: Chat): ListSnapshot {
  return useStore(chat.list);
}

/** Keeps a conversation or a room open while the component shows it. The functions change only with the arguments. */
export function useThread(chat: Chat, channel: string, options: ThreadOptions = {}): OpenThread {
  const { around, quiet } = options;
  const thread = useMemo(() => chat.prepare(channel, { around, quiet }), [chat, channel, around, quiet]);
  useEffect(() => {
    thread.start();
    return thread.close;
  }, [thread]);
  const snapshot = useStore(thread);
  return useMemo(() => ({ ...snapshot, ...thread.actions }), [snapshot, thread]);
}
