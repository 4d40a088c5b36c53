// The dialog of one message: react, edit, delete or report.

import { useState } from "react";
import { type Message, textOf } from "wiber/browser";
import type { OpenThread } from "wiber/react";
import { Dialog, Field, useAction } from "./dialogs";
import { me } from "./session";

export const EMOJIS = ["❤️", "👍", "😂", "😮", "😢"];

export function Actions({ message, thread, onClose }: { message: Message; thread: OpenThread; onClose: () => void }) {
  const { offset, user, data, reactions } = message;
  const [progress, run] = useAction();
  const [isReported, setReported] = useState(false);

  /** The change shows at once. If it is refused, the thread takes it back and has the reason. */
  function change(make: () => void) {
    make();
    onClose();
  }

  const report = (reason: string) =>
    run(async () => {
      await thread.report(offset, reason);
      setReported(true);
    });

  return (
    <Dialog label="Actions" progress={progress} isSaved onClose={onClose}>
      <blockquote id="quote" dir="auto">
        {textOf(data)}
      </blockquote>
      <div id="emojis">
        {EMOJIS.map((emoji) => {
          const isOn = reactions?.some(({ key, mine }) => key === emoji && mine) ?? false;
          return (
            <button
              key={emoji}
              type="button"
              aria-pressed={isOn}
              onClick={() => change(() => thread.react(offset, emoji, !isOn))}
            >
              {emoji}
            </button>
          );
        })}
      </div>
      {user === me && (
        <>
          <Field
            label="Edit"
            button="Save"
            hasLines
            defaultValue={textOf(data)}
            onSubmit={(text) => change(() => text !== data && thread.edit(offset, text))}
          />
          <button className="danger" type="button" onClick={() => change(() => thread.remove(offset))}>
            Delete for everybody
          </button>
        </>
      )}
      {user !== me && !isReported && (
        <Field label="What is wrong with it?" button="Report" maxLength={250} onSubmit={report} />
      )}
      <p role="status">{isReported && "Thank you. A moderator will look at it."}</p>
    </Dialog>
  );
}
