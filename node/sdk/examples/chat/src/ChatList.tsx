// The list of chats, the dialog that starts one, and signing out.

import { type CSSProperties, useEffect, useRef, useState } from "react";
import { conversation, type Row } from "wiber/browser";
import { useList } from "wiber/react";
import { changeGroup, chat } from "./chat";
import { Confirm, Dialog, Field, useAction } from "./dialogs";
import { hashOf, titleOf } from "./names";
import { Badge, moveFocus, Time, Unseen } from "./parts";
import { WAITING } from "./sentences";
import { me } from "./session";

export function ChatList({ open }: { open: string | null }) {
  const { rows, unsent, pending, unread, loaded, hasMore } = useList(chat);
  const [isStarting, setStarting] = useState(false);
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => {
    if (!open) heading.current?.focus();
  }, [open]);

  const byChannel = new Map(rows.map((row) => [row.channel, row]));
  const notes = new Map<string, string>();
  for (const { channel, error } of pending) if (error) notes.set(channel, "A change has failed");
  for (const { channel, error } of unsent) notes.set(channel, error ? "Not sent" : "Not sent yet");
  // A conversation gets its row only with its first stored message.
  const channels = [...notes.keys()].filter((channel) => !byChannel.has(channel)).concat([...byChannel.keys()]);
  // The list is one stop of the Tab key, and the arrow keys move within it.
  const stop = open && channels.includes(open) ? open : channels[0];
  return (
    <section id="chats" aria-label="Chats">
      <header>
        <div className="titles">
          <h1 ref={heading} tabIndex={-1}>
            Chats <Badge unread={unread} />
          </h1>
          <p>
            <Unseen>Signed in as </Unseen>
            <bdi>{me}</bdi>
          </p>
        </div>
        <SignOut />
        <button className="primary" type="button" onClick={() => setStarting(true)}>
          New chat
        </button>
      </header>
      <ul id="list" onKeyDown={(event) => moveFocus(event, "a")}>
        {channels.map((channel) => (
          <li key={channel}>
            <a
              href={hashOf(channel)}
              aria-current={channel === open ? "page" : undefined}
              tabIndex={channel === stop ? 0 : -1}
            >
              <Summary channel={channel} row={byChannel.get(channel)} note={notes.get(channel)} />
            </a>
          </li>
        ))}
      </ul>
      {hasMore && (
        <button type="button" onClick={chat.list.more}>
          More chats
        </button>
      )}
      {!loaded && <p className="hint">{WAITING}</p>}
      {loaded && channels.length === 0 && (
        <p id="no-chats" className="hint">
          No chats yet. Write to somebody, or to “assistant”.
        </p>
      )}
      {isStarting && <NewChat onClose={() => setStarting(false)} />}
    </section>
  );
}

function SignOut() {
  const { unsent, pending } = useList(chat);
  const [isAsking, setAsking] = useState(false);
  const wouldLose = unsent.length > 0 || pending.some(({ type, error }) => type !== "read" && !error);
  return (
    <>
      <button className="plain" type="button" onClick={() => (wouldLose ? setAsking(true) : chat.signOut())}>
        Sign out
      </button>
      {isAsking && (
        <Confirm
          question="Some of your messages or changes are not sent yet. Signing out deletes them."
          button="Sign out anyway"
          onYes={chat.signOut}
          onClose={() => setAsking(false)}
        />
      )}
    </>
  );
}

function Summary({ channel, row, note }: { channel: string; row: Row | undefined; note: string | undefined }) {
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
      <span className="preview">{note ?? <Preview row={row} />}</span>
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
  const [progress, run] = useAction();
  const [id] = useState(() => `${Math.random()}`);
  const submitted = useRef(0);
  function open(find: (signal: AbortSignal) => string | Promise<string>) {
    const turn = ++submitted.current;
    run(async (signal) => {
      const channel = await find(signal);
      // The user has corrected the name while the request was waiting.
      if (turn !== submitted.current) return;
      location.hash = hashOf(channel);
      onClose();
    });
  }
  return (
    <Dialog label="New chat" progress={progress} onClose={onClose}>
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
        onSubmit={(title) => open((signal) => changeGroup({ action: "create", id, title }, signal))}
      />
    </Dialog>
  );
}
