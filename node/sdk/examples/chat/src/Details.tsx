// The dialog with a chat's settings, and with a group's title and people.

import { otherOf } from "wiber/browser";
import type { OpenThread } from "wiber/react";
import { changeGroup, chat, me } from "./chat";
import { groupOf, titleOf } from "./names";
import { Dialog, Field, Unseen, useAction } from "./parts";

export function Details({ channel, thread, onClose }: { channel: string; thread: OpenThread; onClose: () => void }) {
  const { row, participants, blocked } = thread;
  const { title, owner } = groupOf(row);
  const other = otherOf(channel, me);
  const [error, run] = useAction();

  const add = (user: string, form: HTMLFormElement) =>
    run(async () => {
      await changeGroup({ action: "add", channel, user });
      form.reset();
    });

  const leave = () =>
    run(async () => {
      await chat.leave(channel);
      location.hash = "chats";
    });

  function toggleBlock(user: string) {
    if (blocked) chat.unblock(user);
    else chat.block(user);
    onClose();
  }

  return (
    <Dialog label="Details" error={error} onClose={onClose}>
      <h2 dir="auto">{titleOf(channel, row)}</h2>
      <ul id="people">
        {row?.room &&
          participants.map(({ user }) => (
            <li key={user}>
              <bdi>{user}</bdi>
              {user === owner && <small>Owner</small>}
              {user !== owner && owner === me && (
                <button
                  className="danger"
                  type="button"
                  onClick={() => run(() => changeGroup({ action: "kick", channel, user }))}
                >
                  Remove<Unseen> {user}</Unseen>
                </button>
              )}
            </li>
          ))}
      </ul>
      {owner === me && (
        <>
          <Field label="Add a person" button="Add" autoCapitalize="none" onSubmit={add} />
          <Field
            label="Title"
            button="Rename"
            maxLength={40}
            defaultValue={title}
            onSubmit={(next) => run(() => changeGroup({ action: "rename", channel, title: next }))}
          />
        </>
      )}
      {row && (
        <button type="button" onClick={() => run(() => chat.set(channel, { muted: !row.muted }))}>
          {row.muted ? "Unmute" : "Mute"}
        </button>
      )}
      {row?.room && owner !== me && (
        <button className="danger" type="button" onClick={leave}>
          Leave the group
        </button>
      )}
      {other !== undefined && other !== me && (
        <button className="danger" type="button" onClick={() => toggleBlock(other)}>
          {blocked ? "Unblock" : "Block"}
        </button>
      )}
    </Dialog>
  );
}
