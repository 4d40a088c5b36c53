// Dialogs, their fields, and the actions that they run.

import { type ComponentProps, type ReactNode, useEffect, useRef, useState } from "react";
import { ChatError } from "wiber/browser";
import { submitOnEnter } from "./parts";
import { reasonOf, WAITING } from "./sentences";

/** After this long, a dialog says that its action waits. */
const PATIENCE_MS = 500;

interface Progress {
  isWaiting?: boolean;
  error?: string;
}

/** Returns how the last action fares, and the function that runs an action. Its signal aborts when the dialog closes. */
export function useAction(): [Progress, (work: (signal: AbortSignal) => unknown) => Promise<void>] {
  const [progress, setProgress] = useState<Progress>({});
  const lifetime = useRef(new AbortController());
  useEffect(() => {
    lifetime.current = new AbortController();
    return () => lifetime.current.abort();
  }, []);
  async function run(work: (signal: AbortSignal) => unknown) {
    setProgress({});
    const timer = setTimeout(() => setProgress({ isWaiting: true }), PATIENCE_MS);
    try {
      await work(lifetime.current.signal);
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
  /** The name of the button that closes the dialog. */
  exit?: string;
  /** Without it, the user cannot close the dialog. */
  onClose?: () => void;
  children: ReactNode;
}

/** A modal dialog, which is open as long as it is rendered. */
export function Dialog({ label, progress, exit = "Close", onClose, children }: DialogProps) {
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
      <p role="status">{progress?.isWaiting && WAITING}</p>
      {progress?.error && <p role="alert">{progress.error}</p>}
      {onClose && (
        <form method="dialog">
          <button type="submit">{exit}</button>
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
        if (text) onSubmit(text, event.currentTarget);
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
