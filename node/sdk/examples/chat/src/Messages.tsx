// The bubbles: stored messages, the assistant's growing answer, and what is not sent yet.

import { Fragment, memo, useState } from "react";
import { hasRead, type Message, textOf } from "wiber/browser";
import type { OpenThread } from "wiber/react";
import { Actions, EMOJIS } from "./Actions";
import { ASSISTANT } from "./names";
import { Time } from "./parts";
import { me } from "./session";
import { UnsentBubble } from "./Undelivered";

export function Messages({ thread, unreadFrom = Infinity }: { thread: OpenThread; unreadFrom?: number }) {
  const { messages, unsent, quiet, participants, row, hasOlder, hasNewer } = thread;
  const [chosenOffset, choose] = useState<number>();
  const chosen = messages.find((message) => message.offset === chosenOffset);
  const newest = hasNewer ? undefined : messages.at(-1);
  const draft = newest && quiet.findLast(({ user, offset }) => user === ASSISTANT && offset > newest.offset);
  const lineAt = messages.findIndex(({ offset }) => offset >= unreadFrom);
  const firstUnread = lineAt > 0 || !hasOlder ? messages[lineAt]?.offset : undefined;
  const others = participants.filter(({ user }) => user !== me);
  const lastRead = messages.findLast(({ user, offset }) => user === me && others.some((each) => hasRead(each, offset)));

  return (
    <>
      <ol id="messages">
        {messages.map((message, at) => (
          <Fragment key={message.offset}>
            {message.offset === firstUnread && <li id="unread">New messages</li>}
            <Bubble
              message={message}
              beginsTurn={message.user !== messages[at - 1]?.user || message.offset === firstUnread}
              isInRoom={row?.room === true}
              isRead={message === lastRead}
              choose={choose}
              react={thread.react}
            />
          </Fragment>
        ))}
        {draft && (
          <li className="turn">
            <div className="bubble">
              <p dir="auto">{textOf(draft.data)}</p>
              <small>Writing…</small>
            </div>
          </li>
        )}
      </ol>
      <ol id="unsent">
        {unsent.map((message) => (
          <UnsentBubble key={message.id} message={message} thread={thread} />
        ))}
      </ol>
      <p className="unseen" role="status">
        {newest && newest.user !== me && `${newest.user ?? "Somebody"}: ${textOf(newest.data)}`}
      </p>
      {chosen && <Actions message={chosen} thread={thread} onClose={() => choose(undefined)} />}
    </>
  );
}

interface BubbleProps {
  message: Message;
  beginsTurn: boolean;
  isInRoom: boolean;
  isRead: boolean;
  choose: (offset: number) => void;
  react: OpenThread["react"];
}

/** Its buttons are no stops of the Tab key. The arrow keys reach "Actions", whose dialog has the reactions, too. */
const Bubble = memo(({ message, beginsTurn, isInRoom, isRead, choose, react }: BubbleProps) => {
  const { offset, user, time, data, edited } = message;
  // Another program can react with any text.
  const reactions = message.reactions?.filter(({ key }) => EMOJIS.includes(key));
  return (
    <li data-offset={offset} className={`${user === me ? "mine" : ""} ${beginsTurn ? "turn" : ""}`}>
      <div className="bubble">
        <strong className={beginsTurn && user !== me && isInRoom ? "" : "unseen"}>
          {user === me ? "You" : <bdi>{user}</bdi>}
        </strong>
        <p dir="auto">{textOf(data)}</p>
        <small>
          {edited && "Edited · "}
          <Time ms={time} />
          {isRead && " · Read"}
        </small>
      </div>
      <button className="more" type="button" aria-label="Actions" tabIndex={-1} onClick={() => choose(offset)}>
        ⋯
      </button>
      <div className="reactions">
        {reactions?.map(({ key, count, mine }) => (
          <button key={key} type="button" aria-pressed={mine} tabIndex={-1} onClick={() => react(offset, key, !mine)}>
            {key} {count}
          </button>
        ))}
      </div>
    </li>
  );
});
