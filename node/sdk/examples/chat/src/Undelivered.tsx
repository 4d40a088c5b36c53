// What the cluster lacks: unsent messages, and refused changes. The user can mend a refused text.

import { useState } from "react";
import { type Pending, textOf, type Unsent } from "wiber/browser";
import { type OpenThread, useConnection } from "wiber/react";
import { chat } from "./chat";
import { Dialog, Field } from "./dialogs";
import { FAILURES, reasonOf, WAITING } from "./sentences";

export function UnsentBubble({ message, thread }: { message: Unsent; thread: OpenThread }) {
  const { id, data, waiting, error } = message;
  const { state } = useConnection(chat);
  const progress = state !== "connected" ? WAITING : waiting ? "Waiting for the server…" : "Sending…";
  return (
    <li className="mine">
      <div className="bubble">
        <p dir="auto">{textOf(data)}</p>
        {error ? (
          <small role="alert">
            {error.code === "uncertain" ? "Perhaps not sent." : "Not sent."} {reasonOf(error, data)}
          </small>
        ) : (
          <small>{progress}</small>
        )}
      </div>
      {error && (
        <div className="choices">
          <Mend change={message} button="Send" onMended={thread.send} />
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

/** The chat's refused changes, and any other failure. */
export function Refusals({ thread }: { thread: OpenThread }) {
  const { pending, error } = thread;
  const isListed = pending.some((change) => change.error?.message === error?.message);
  return (
    <div id="problem">
      {pending.map((change) => change.error && <Refusal key={change.id} change={change} thread={thread} />)}
      {error && !isListed && <p role="alert">That did not work. {reasonOf(error)}</p>}
    </div>
  );
}

function Refusal({ change, thread }: { change: Pending; thread: OpenThread }) {
  const { id, type, error } = change;
  return (
    <div>
      <p role="alert">
        {FAILURES[type]} {error && reasonOf(error, type === "edit" && change.data)}
      </p>
      {type === "edit" && <q dir="auto">{textOf(change.data)}</q>}
      <div className="choices">
        {type === "edit" && (
          <Mend change={change} button="Save" onMended={(text) => thread.edit(change.offset, text)} />
        )}
        <button type="button" onClick={() => thread.discard(id)}>
          {type === "edit" ? "Discard" : "OK"}
        </button>
      </div>
    </div>
  );
}

/** Replaces a refused text by one that the user has mended. */
function Mend({ change, button, onMended }: { change: Unsent; button: string; onMended: (text: string) => void }) {
  const [isOpen, setOpen] = useState(false);
  function replace(text: string) {
    chat.discard(change.id);
    onMended(text);
    // The button that had the focus is about to go.
    setTimeout(() => document.getElementById("scroller")?.focus({ preventScroll: true }));
  }
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        Edit
      </button>
      {isOpen && (
        <Dialog label="Edit" onClose={() => setOpen(false)}>
          <Field label="Edit" button={button} hasLines defaultValue={textOf(change.data)} onSubmit={replace} />
        </Dialog>
      )}
    </>
  );
}
