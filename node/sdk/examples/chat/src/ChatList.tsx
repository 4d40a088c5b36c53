// The list of chats, and the dialog that starts one.

import { type CSSProperties, useEffect, useRef, useState } from "react";
import { conversation, type Row } from "wiber/browser";
import { useList } from "wiber/react";
import { changeGroup, chat, me } from "./chat";
import { hashOf, titleOf } from "./names";
import { Badge, Dialog, Field, Time, useAction } from "./parts";

export function ChatList({ open }: { open: string | null }) {
  const { rows, unsent, unread, loaded, hasMore } = useList(chat);
  const [isStarting, setStarting] = useState(false);
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => {
    if (!open) heading.current?.focus();
  }, [open]);

  const byChannel = new Map(rows.map((row) => [row.channel, row]));
  const waiting = new Set(unsent.map((message) => message.channel));
  // A conversation gets its row only with its first stored message.
  const channels = [...waiting].filter((channel) => !byChannel.has(channel)).concat([...byChannel.keys()]);
  return (
    <section id="chats" aria-label="Chats">
      <header>
        <div className="titles">
          <h1 ref={heading} tabIndex={-1}>
            Chats <Badge unread={unread} />
          </h1>
          <p>
            Signed in as <bdi>{me}</bdi>
          </p>
        </div>
        <button className="primary" type="button" onClick={() => setStarting(true)}>
          New chat
        </button>
      </header>
      <ul id="list">
        {channels.map((channel) => (
          <li key={channel}>
            <a href={hashOf(channel)} aria-current={channel === open ? "page" : undefined}>
              <Summary channel={channel} row={byChannel.get(channel)} isUnsent={waiting.has(channel)} />
            </a>
          </li>
        ))}
      </ul>
      {hasMore && (
        <button type="button" onClick={chat.list.more}>
          More chats
        </button>
      )}
      {loaded && channels.length === 0 && (
        <p id="no-chats" className="hint">
          No chats yet. Write to somebody, or to “assistant”.
        </p>
      )}
      {isStarting && <NewChat onClose={() => setStarting(false)} />}
    </section>
  );
}

function Summary({ channel, row, isUnsent }: { channel: string; row: Row | undefined; isUnsent: boolean }) {
  const title = titleOf(channel, row);
  const hue = [...title].reduce((hash, letter) => (hash * 31 + letter.charCodeAt(0)) % 360, 0);
  return (
    <>
      <span className="avatar" aria-hidden="true" style={{ "--hue": hue } as CSSProperties}>
        {[...title][0]}
      </span>
      <strong>
        <bdi>{title}</bdi>
      </strong>
      <span className="preview">{isUnsent ? "Not sent yet" : <Preview row={row} />}</span>
      {row?.last && <Time ms={row.last.time} />}
      {row?.muted ? (
        <small className="muted">Muted{row.unread > 0 && ` · ${row.unread}`}</small>
      ) : (
        <Badge unread={row?.unread ?? 0} />
      )}
    </>
  );
}

function Preview({ row }: { row: Row | undefined }) {
  if (row?.blocked) return "Blocked";
  if (!row?.last) return "No messages";
  const { user, text } = row.last;
  const sender = user === me ? "You" : row.room && user && <bdi>{user}</bdi>;
  return (
    <>
      {sender}
      {sender && ": "}
      <bdi>{text}</bdi>
    </>
  );
}

function NewChat({ onClose }: { onClose: () => void }) {
  const [error, run] = useAction();
  const open = (find: () => string | Promise<string>) =>
    run(async () => {
      location.hash = hashOf(await find());
      onClose();
    });
  return (
    <Dialog label="New chat" error={error} onClose={onClose}>
      <h2>New chat</h2>
      {/* A conversation needs no backend: its first message creates it. */}
      <Field
        label="Write to"
        button="Open"
        maxLength={30}
        autoCapitalize="none"
        onSubmit={(other) => open(() => conversation(me, other))}
      />
      <Field
        label="Or name a new group"
        button="Create"
        maxLength={40}
        onSubmit={(title) => open(() => changeGroup({ action: "create", title }))}
      />
    </Dialog>
  );
}
