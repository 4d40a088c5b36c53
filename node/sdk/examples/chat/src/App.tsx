// The two panes. The page's address names the open chat.

import { useEffect, useSyncExternalStore } from "react";
import { useConnection, useList } from "wiber/react";
import { ChatList } from "./ChatList";
import { chat } from "./chat";
import { Login } from "./Login";
import { OpenChat } from "./OpenChat";

function onHashChange(listener: () => void) {
  addEventListener("hashchange", listener);
  return () => removeEventListener("hashchange", listener);
}

export function App() {
  const { user } = useConnection(chat);
  const { unread } = useList(chat);
  const channel = useSyncExternalStore(onHashChange, () => new URLSearchParams(location.hash.slice(1)).get("chat"));
  useEffect(() => {
    document.title = unread ? `(${unread}) Chat` : "Chat";
  }, [unread]);
  if (!user) return <Login />;
  return (
    <>
      <p id="connection" role="status">
        <Connection />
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

/** Says why the user's messages and changes do not leave. */
function Connection() {
  const { state } = useConnection(chat);
  const { unsent, pending } = useList(chat);
  const open = [...unsent, ...pending.filter(({ type }) => type !== "read")].filter(({ error }) => !error);
  if (state === "disconnected") return "Disconnected. Reload the page, or sign in again.";
  if (state === "connected" && !open.some(({ waiting }) => waiting)) return null;
  return (
    <>
      {state === "connecting" ? "Connecting…" : "The server is busy."}
      {open.length > 0 && ` ${open.length === 1 ? "1 change is" : `${open.length} changes are`} waiting.`}
      {open.some(({ unsaved }) => unsaved) && " Keep this tab open, because the browser cannot save everything."}
    </>
  );
}
