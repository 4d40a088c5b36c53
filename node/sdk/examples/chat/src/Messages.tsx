// The bubbles: stored messages, the assistant's growing answer, and what is not sent yet.

import { useState } from "react";
import { type Message, textOf, type Unsent } from "wiber/browser";
import type { OpenThread } from "wiber/react";
import { Actions, EMOJIS } from "./Actions";
import { me } from "./chat";
import { ASSISTANT } from "./names";
import { Time } from "./parts";

export function Messages({ thread }: { thread: OpenThread }) {
  const { messages, unsent, quiet, participants, row } = thread;
  const [chosenOffset, choose] = useState<number>();
  const chosen = messages.find((message) => message.offset === chosenOffset);
  const newest = messages.at(-1);
  const draft = quiet.findLast(({ user, offset }) => user === ASSISTANT && offset > (newest?.offset ?? 0));
  const readByOthers = Math.max(0, ...participants.filter(({ user }) => user !== me).map(({ read }) => read));
  const lastRead = messages.findLast(({ user, offset }) => user === me && offset <= readByOthers);

  return (
    <>
      <ol id="messages">
        {messages.map((message, at) => {
          const { offset, user, time, data, edited } = message;
          const beginsTurn = user !== messages[at - 1]?.user;
          return (
            <li key={offset} className={`${user === me ? "mine" : ""} ${beginsTurn ? "turn" : ""}`}>
              <div className="bubble">
                <strong className={beginsTurn && user !== me && row?.room ? "" : "unseen"}>
                  {user === me ? "You" : <bdi>{user}</bdi>}
                </strong>
                <p dir="auto">{textOf(data)}</p>
                <small>
                  {edited && "Edited · "}
                  <Time ms={time} />
                  {message === lastRead && " · Read"}
                </small>
              </div>
              <button className="more" type="button" aria-label="Actions" onClick={() => choose(offset)}>
                ⋯
              </button>
              <Reactions message={message} thread={thread} />
            </li>
          );
        })}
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

function Reactions({ message, thread }: { message: Message; thread: OpenThread }) {
  // Another program can react with any text.
  const reactions = message.reactions?.filter(({ key }) => EMOJIS.includes(key));
  return (
    <div className="reactions">
      {reactions?.map(({ key, count, mine }) => (
        <button key={key} type="button" aria-pressed={mine} onClick={() => thread.react(message.offset, key, !mine)}>
          {key} {count}
        </button>
      ))}
    </div>
  );
}

function UnsentBubble({ message: { id, data, waiting, error }, thread }: { message: Unsent; thread: OpenThread }) {
  return (
    <li className="mine">
      <div className="bubble">
        <p dir="auto">{textOf(data)}</p>
        {error ? (
          <small role="alert">
            {error.code === "uncertain" ? "Perhaps not sent" : "Not sent"}: {error.message}
          </small>
        ) : (
          <small>{waiting ? `Waiting: ${waiting.message}` : "Sending…"}</small>
        )}
      </div>
      {error && (
        <div className="choices">
          <button type="button" onClick={() => thread.retry(id)}>
            Send again
          </button>
          <button type="button" onClick={() => thread.discard(id)}>
            Discard
          </button>
        </div>
      )}
    </li>
  );
}
