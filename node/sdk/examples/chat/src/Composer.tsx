// The field for writing. Each chat keeps its draft.

import { type SyntheticEvent, useState } from "react";
import type { OpenThread } from "wiber/react";
import { chat } from "./chat";
import { submitOnEnter } from "./parts";
import { draftOf, keepDraft } from "./session";

const unsentCount = () => chat.list.getSnapshot().unsent.length;

export function Composer({ channel, thread, onSend }: { channel: string; thread: OpenThread; onSend: () => void }) {
  const [text, setText] = useState(() => draftOf(channel));

  function keep(draft: string) {
    keepDraft(channel, draft);
    setText(draft);
  }

  function send(event: SyntheticEvent) {
    event.preventDefault();
    if (!text.trim()) return;
    const earlier = unsentCount();
    thread.send(text.trim());
    // A full outbox takes no message, so the field keeps its text.
    if (unsentCount() !== earlier) keep("");
    onSend();
  }

  return (
    <form id="write" onSubmit={send}>
      <textarea
        aria-label="Message"
        placeholder="Message"
        dir="auto"
        rows={1}
        enterKeyHint="send"
        value={text}
        onKeyDown={submitOnEnter}
        onChange={(event) => {
          keep(event.target.value);
          thread.type();
        }}
      />
      <button className="primary" type="submit">
        Send
      </button>
    </form>
  );
}
