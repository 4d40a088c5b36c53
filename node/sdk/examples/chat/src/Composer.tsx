// The field for writing. Each chat keeps its draft.

import { type SyntheticEvent, useEffect, useState } from "react";
import type { OpenThread } from "wiber/react";
import { chat } from "./chat";
import { submitOnEnter } from "./parts";
import { isBlank } from "./sentences";
import { draftOf, keepDraft, onDraft } from "./session";

const newestUnsent = () => chat.list.getSnapshot().unsent.at(-1)?.id;

export function Composer({ channel, thread, onSend }: { channel: string; thread: OpenThread; onSend: () => void }) {
  const [text, setText] = useState(() => draftOf(channel));
  useEffect(() => onDraft(channel, setText), [channel]);

  function keep(draft: string) {
    keepDraft(channel, draft);
    setText(draft);
  }

  function send(event: SyntheticEvent) {
    event.preventDefault();
    if (isBlank(text)) return;
    const earlier = newestUnsent();
    thread.send(text.trim());
    // A full outbox takes no message, so the field keeps its text.
    if (newestUnsent() !== earlier) keep("");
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
