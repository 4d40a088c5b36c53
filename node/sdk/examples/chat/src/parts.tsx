// Small parts that several views share.

import { type ComponentProps, type ReactNode, useEffect, useRef, useState } from "react";

/** Text for screen readers only. */
export const Unseen = ({ children }: { children: ReactNode }) => <span className="unseen">{children}</span>;

export function Badge({ unread }: { unread: number }) {
  if (unread === 0) return null;
  return (
    <span className="badge">
      {unread}
      <Unseen> unread</Unseen>
    </span>
  );
}

/** The time of day, with the date unless it is today. */
export function Time({ ms }: { ms: number }) {
  const date = new Date(ms);
  const day = date.toDateString() === new Date().toDateString() ? {} : ({ day: "numeric", month: "short" } as const);
  return <time>{date.toLocaleString([], { ...day, hour: "numeric", minute: "2-digit" })}</time>;
}

/** Returns the error of the last action, and the function that runs an action. */
export function useAction(): [string, (work: () => unknown) => Promise<void>] {
  const [error, setError] = useState("");
  async function run(work: () => unknown) {
    setError("");
    try {
      await work();
    } catch (cause) {
      setError((cause as Error).message);
    }
  }
  return [error, run];
}

interface DialogProps {
  label: string;
  error?: string;
  /** Without it, the user cannot close the dialog. */
  onClose?: () => void;
  children: ReactNode;
}

/** A modal dialog, which is open as long as it is rendered. */
export function Dialog({ label, error, onClose, children }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const opener = document.activeElement as HTMLElement | null;
    const element = dialog.current;
    element?.showModal();
    return () => {
      if (!element?.isConnected) opener?.focus();
    };
  }, []);
  return (
    <dialog ref={dialog} aria-label={label} closedby={onClose ? "closerequest" : "none"} onClose={onClose}>
      {children}
      <p role="alert">{error}</p>
      {onClose && (
        <form method="dialog">
          <button type="submit">Close</button>
        </form>
      )}
    </dialog>
  );
}

interface FieldProps extends Omit<ComponentProps<"input">, "onSubmit"> {
  label: string;
  button: string;
  onSubmit: (text: string, form: HTMLFormElement) => void;
}

/** A form with one field. */
export function Field({ label, button, onSubmit, ...input }: FieldProps) {
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        onSubmit(`${new FormData(event.currentTarget).get("text")}`.trim(), event.currentTarget);
      }}
    >
      <label>
        {label}
        <input name="text" dir="auto" autoComplete="off" required {...input} />
      </label>
      <button className="primary" type="submit">
        {button}
      </button>
    </form>
  );
}
