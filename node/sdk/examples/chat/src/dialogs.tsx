// Dialogs, their fields, and the actions that they run.

import { type ComponentProps, type ReactNode, useEffect, useRef, useState } from "react";
import { ChatError } from "wiber/browser";
import { submitOnEnter } from "./parts";
import { isBlank, reasonOf, WAITING } from "./sentences";

/** After this long, a dialog says that its action waits. */
const PATIENCE_MS = 500;

interface Progress {
  isWaiting?: boolean;
  error?: string;
}

/**
 * Returns the last action's progress, and the function that runs an action after the earlier ones. The action's signal
 * aborts when the dialog closes.
 */
export function useAction(): [Progress, (work: (signal: AbortSignal) => unknown) => Promise<void>] {
  const [progress, setProgress] = useState<Progress>({});
  const earlier = useRef<Promise<unknown>>(Promise.resolve());
  const lifetime = useRef(new AbortController());
  useEffect(() => {
    lifetime.current = new AbortController();
    return () => lifetime.current.abort();
  }, []);
  async function run(work: (signal: AbortSignal) => unknown) {
    setProgress({});
    const timer = setTimeout(() => setProgress({ isWaiting: true }), PATIENCE_MS);
    try {
      const { signal } = lifetime.current;
      const running = earlier.current.then(() => work(signal));
      earlier.current = Promise.allSettled([running]);
      await running;
      setProgress({});
    } catch (cause) {
      setProgress({ error: cause instanceof ChatError ? reasonOf(cause) : (cause as Error).message });
    }
    clearTimeout(timer);
  }
  return [progress, run];
}

interface DialogProps {
  label: string;
  progress?: Progress;
  /** Whether a waiting action goes on without the dialog. */
  isSaved?: boolean;
  /** The name of the button that closes the dialog. */
  exit?: string;
  /** Without it, the user cannot close the dialog. */
  onClose?: () => void;
  children: ReactNode;
}

/** A modal dialog, which is open as long as it is rendered. */
export function Dialog({ label, progress, isSaved, exit = "Close", onClose, children }: DialogProps) {
  const wouldCancel = progress?.isWaiting && !isSaved;
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const opener = document.activeElement as HTMLElement | null;
    const element = dialog.current;
    element?.showModal();
    return () => {
      if (!element?.isConnected) opener?.focus({ preventScroll: true });
    };
  }, []);
  return (
    <dialog ref={dialog} aria-label={label} closedby={onClose ? "closerequest" : "none"} onClose={onClose}>
      {children}
      <p role="status">{progress?.isWaiting && `${WAITING} ${isSaved ? "You can close this." : "Keep this open."}`}</p>
      {progress?.error && <p role="alert">{progress.error}</p>}
      {onClose && (
        <form method="dialog">
          <button type="submit">{wouldCancel ? "Cancel" : exit}</button>
        </form>
      )}
    </dialog>
  );
}

export interface Question {
  question: string;
  button: string;
  onYes: () => void;
}

/** Asks before something that cannot be undone. */
export function Confirm({ question, button, onYes, onClose }: Question & { onClose: () => void }) {
  function agree() {
    onClose();
    onYes();
  }
  return (
    <Dialog label="Are you sure?" exit="Cancel" onClose={onClose}>
      {/* The question takes the focus, so that a second Enter agrees to nothing. */}
      <p tabIndex={-1}>{question}</p>
      <button className="danger" type="button" onClick={agree}>
        {button}
      </button>
    </Dialog>
  );
}

interface FieldProps extends Pick<ComponentProps<"input">, "defaultValue" | "maxLength" | "autoCapitalize"> {
  label: string;
  button: string;
  hasLines?: boolean;
  onSubmit: (text: string, form: HTMLFormElement) => void;
}

/** A form with one field. */
export function Field({ label, button, hasLines, onSubmit, ...given }: FieldProps) {
  const field = { name: "text", dir: "auto", autoComplete: "off", required: true, ...given };
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        const text = `${new FormData(event.currentTarget).get("text")}`.trim();
        if (!isBlank(text)) onSubmit(text, event.currentTarget);
      }}
    >
      {/* biome-ignore lint/a11y/noLabelWithoutControl: either branch is its control */}
      <label>
        {label}
        {hasLines ? (
          <textarea rows={1} aria-label={label} onKeyDown={submitOnEnter} {...field} />
        ) : (
          <input {...field} />
        )}
      </label>
      <button className="primary" type="submit">
        {button}
      </button>
    </form>
  );
}
