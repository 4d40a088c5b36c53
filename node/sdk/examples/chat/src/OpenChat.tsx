// The open chat: its header, its messages and the field for writing.

import { useEffect, useRef, useState } from "react";
import { otherOf } from "wiber/browser";
import { type OpenThread, useConnection, useThread } from "wiber/react";
import { Composer } from "./Composer";
import { chat } from "./chat";
import { Details } from "./Details";
import { ASSISTANT, titleOf } from "./names";
import { Badge, Unseen } from "./parts";
import { Scroller } from "./Scroller";
import { WAITING } from "./sentences";
import { me } from "./session";
import { Refusals } from "./Undelivered";

const BATCH_MS = 20;

export function OpenChat({ channel, unread }: { channel: string; unread: number }) {
  const thread = useThread(chat, channel, { around: "unread", quiet: otherOf(channel, me) === ASSISTANT });
  const batched = useBatched(thread);
  const { state } = useConnection(chat);
  const [stoppedAt, setStoppedAt] = useState<number>();
  const scroller = useRef<Scroller>(null);
  const [showsDetails, setShowsDetails] = useState(false);
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => heading.current?.focus(), []);

  return (
    <section id="thread" aria-labelledby="title">
      <header>
        <a id="back" href="#chats">
          <Unseen>All chats</Unseen>
          <Badge unread={unread} />
        </a>
        <div className="titles">
          <h1 id="title" ref={heading} dir="auto" tabIndex={-1}>
            {titleOf(channel, thread.row)}
          </h1>
          <p id="subtitle">
            <Subtitle thread={thread} />
          </p>
        </div>
        {!thread.denied && (
          <button type="button" onClick={() => setShowsDetails(true)}>
            Details
          </button>
        )}
      </header>
      <Scroller
        ref={scroller}
        thread={batched}
        loadingText={state === "connected" ? "Loading…" : WAITING}
        unreadFrom={stoppedAt ?? batched.firstUnread}
        onUnread={setStoppedAt}
      />
      <Refusals thread={thread} />
      <p id="closed" className="hint" role="status">
        {obstacleOf(thread)}
      </p>
      {!obstacleOf(thread) && (
        <Composer channel={channel} thread={thread} onSend={() => scroller.current?.showNewest()} />
      )}
      {showsDetails && <Details channel={channel} thread={thread} onClose={() => setShowsDetails(false)} />}
    </section>
  );
}

/** Follows `value` a moment later. Laying out the messages for each event of a busy chat would take longer than it has. */
function useBatched<Value>(value: Value) {
  const [batched, setBatched] = useState(value);
  const next = useRef<{ value: Value }>(undefined);
  useEffect(() => {
    if (!next.current) {
      setTimeout(() => {
        setBatched(next.current?.value as Value);
        next.current = undefined;
      }, BATCH_MS);
    }
    next.current = { value };
  }, [value]);
  return batched;
}

function obstacleOf({ denied, blocked, canSend }: OpenThread) {
  if (denied) return "You are not in this chat.";
  if (blocked) return "You have blocked this person.";
  return canSend ? "" : "You can only read this chat.";
}

function Subtitle({ thread: { typing, row, present } }: { thread: OpenThread }) {
  if (typing.length > 0) {
    return (
      <>
        <bdi>{typing[0]}</bdi> is typing…
      </>
    );
  }
  if (row?.participants) return row.participants === 1 ? "Only you" : `${row.participants} people`;
  return present.length > 0 && "Here now";
}
