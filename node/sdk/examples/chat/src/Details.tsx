// The dialog with a chat's settings, and with a group's title and people.

import { useState } from "react";
import { otherOf } from "wiber/browser";
import type { OpenThread } from "wiber/react";
import { changeGroup, chat, type GroupChange } from "./chat";
import { Confirm, Dialog, Field, type Question, useAction } from "./dialogs";
import { groupOf, titleOf } from "./names";
import { Unseen } from "./parts";
import { WAITING } from "./sentences";
import { me } from "./session";

export function Details({ channel, thread, onClose }: { channel: string; thread: OpenThread; onClose: () => void }) {
  const { row, participants, blocked } = thread;
  const { title, owner } = groupOf(row);
  const other = otherOf(channel, me);
  const [progress, run] = useAction();
  const [question, ask] = useState<Question>();

  const change = (asked: GroupChange, then?: () => void) =>
    run(async (signal) => {
      await changeGroup(asked, signal);
      then?.();
    });

  const add = (user: string, form: HTMLFormElement) =>
    change({ action: "add", channel, user }, () => form.text.value.trim() === user && form.reset());

  const kick = (user: string) =>
    ask({
      question: `Remove ${user} from the group?`,
      button: "Yes, remove",
      onYes: () => change({ action: "kick", channel, user }),
    });

  const deleteGroup = () =>
    ask({
      question: "Delete this group with all its messages, for everybody?",
      button: "Yes, delete",
      onYes: () => change({ action: "delete", channel }, showList),
    });

  const leave = () =>
    ask({
      question: "Leave this group? Only its owner can add you again.",
      button: "Yes, leave",
      onYes() {
        chat.leave(channel);
        showList();
      },
    });

  function toggleBlock(user: string) {
    if (blocked) chat.unblock(user);
    else chat.block(user);
    onClose();
  }

  return (
    <>
      <Dialog label="Details" progress={progress} onClose={onClose}>
        <h2 dir="auto">{titleOf(channel, row)}</h2>
        {row?.room && participants.length === 0 && <p className="hint">{WAITING}</p>}
        <ul id="people">
          {row?.room &&
            participants.map(({ user }) => (
              <li key={user}>
                <bdi>{user}</bdi>
                {user === owner && <small>Owner</small>}
                {user !== owner && owner === me && (
                  <button className="danger" type="button" onClick={() => kick(user)}>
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
              onSubmit={(next) => change({ action: "rename", channel, title: next })}
            />
          </>
        )}
        {row && (
          <button type="button" onClick={() => chat.set(channel, { muted: !row.muted })}>
            {row.muted ? "Unmute" : "Mute"}
          </button>
        )}
        {owner === me && (
          <button className="danger" type="button" onClick={deleteGroup}>
            Delete the group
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
      {question && <Confirm {...question} onClose={() => ask(undefined)} />}
    </>
  );
}

function showList() {
  location.hash = "chats";
}
