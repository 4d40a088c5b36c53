// The two panes. The page's address names the open chat.

import { useEffect, useSyncExternalStore } from "react";
import { useConnection, useList } from "wiber/react";
import { ChatList } from "./ChatList";
import { chat } from "./chat";
import { OpenChat } from "./OpenChat";

const STATES = { connecting: "Connecting…", connected: "", disconnected: "Disconnected. Reload the page to sign in." };

function onHashChange(listener: () => void) {
  addEventListener("hashchange", listener);
  return () => removeEventListener("hashchange", listener);
}

export function App() {
  const { state } = useConnection(chat);
  const { unread } = useList(chat);
  const channel = useSyncExternalStore(onHashChange, () => new URLSearchParams(location.hash.slice(1)).get("chat"));
  useEffect(() => {
    document.title = unread ? `(${unread}) Chat` : "Chat";
  }, [unread]);
  return (
    <>
      <p id="connection" role="status">
        {STATES[state]}
      </p>
      <main className={channel ? "in-thread" : ""}>
        <ChatList open={channel} />
        {channel ? (
          <OpenChat key={channel} channel={channel} unread={unread} />
        ) : (
          <p id="no-thread" className="hint">
            Choose a chat.
          </p>
        )}
      </main>
    </>
  );
}
