// Small parts that several views share.

import type { KeyboardEvent, ReactNode } from "react";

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

const CLOCK = { hour: "numeric", minute: "2-digit" } as const;
const TODAY = new Intl.DateTimeFormat([], CLOCK);
const THIS_YEAR = new Intl.DateTimeFormat([], { ...CLOCK, day: "numeric", month: "short" });
const EARLIER = new Intl.DateTimeFormat([], { ...CLOCK, day: "numeric", month: "short", year: "numeric" });

/** The time of day, with as much of the date as differs from today's. */
export function Time({ ms }: { ms: number }) {
  const date = new Date(ms);
  const now = new Date();
  const withDate = date.getFullYear() === now.getFullYear() ? THIS_YEAR : EARLIER;
  const format = date.toDateString() === now.toDateString() ? TODAY : withDate;
  return <time dateTime={date.toISOString()}>{format.format(date)}</time>;
}

/** Lets the arrow keys move the focus among the elements that match `selector`. */
export function moveFocus(event: KeyboardEvent<HTMLElement>, selector: string) {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  const items = [...event.currentTarget.querySelectorAll<HTMLElement>(selector)];
  const at = items.indexOf(event.target as HTMLElement);
  if (!step || at < 0) return;
  event.preventDefault();
  items[at + step]?.focus();
}

/** Enter submits the form of a text area, and Shift+Enter begins a new line. */
export function submitOnEnter(event: KeyboardEvent<HTMLTextAreaElement>) {
  if (event.key !== "Enter" || event.shiftKey || event.nativeEvent.isComposing) return;
  event.preventDefault();
  event.currentTarget.form?.requestSubmit();
}
