// The field for writing. Each chat keeps its draft while the page is open.

import { type SyntheticEvent, useState } from "react";
import type { OpenThread } from "wiber/react";

const drafts = new Map<string, string>();

export function Composer({ channel, thread }: { channel: string; thread: OpenThread }) {
  const [text, setText] = useState(drafts.get(channel) ?? "");

  function keep(draft: string) {
    drafts.set(channel, draft);
    setText(draft);
  }

  function send(event: SyntheticEvent) {
    event.preventDefault();
    thread.send(text);
    keep("");
  }

  return (
    <form id="write" onSubmit={send}>
      <input
        aria-label="Message"
        placeholder="Message"
        dir="auto"
        autoComplete="off"
        enterKeyHint="send"
        required
        value={text}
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
