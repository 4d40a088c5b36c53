// Scrolls the messages. It follows new ones while the reader is at the end, and otherwise keeps the reader's place.

import { type ReactNode, useEffect, useLayoutEffect, useRef } from "react";
import type { OpenThread } from "wiber/react";

/** This close to the end, the reader sees the newest message. */
const END_PIXELS = 40;

export function Scroller({ thread, children }: { thread: OpenThread; children: ReactNode }) {
  const { hasOlder, hasNewer, unsent, markRead } = thread;
  const scroller = useRef<HTMLElement>(null);
  /** The first visible message, unless the reader is at the end. */
  const place = useRef<{ element: HTMLElement; top: number }>(undefined);
  const unsentCount = useRef(0);

  function notePlace() {
    const pane = scroller.current as HTMLElement;
    const isAtEnd = !hasNewer && pane.scrollHeight - pane.scrollTop - pane.clientHeight < END_PIXELS;
    const element = [...pane.querySelectorAll<HTMLElement>("#messages li")].find(
      (item) => item.offsetTop + item.offsetHeight > pane.scrollTop,
    );
    place.current = element && !isAtEnd ? { element, top: element.offsetTop } : undefined;
    if (isAtEnd) markRead();
  }

  function restorePlace() {
    const pane = scroller.current as HTMLElement;
    if (!place.current) pane.scrollTop = pane.scrollHeight;
    else if (place.current.element.isConnected) pane.scrollTop += place.current.element.offsetTop - place.current.top;
    notePlace();
  }

  useLayoutEffect(() => {
    if (unsent.length > unsentCount.current) place.current = undefined; // the reader has just written
    unsentCount.current = unsent.length;
    restorePlace();
  });

  useEffect(() => {
    addEventListener("resize", restorePlace); // a phone's keyboard has opened
    return () => removeEventListener("resize", restorePlace);
  });

  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it
    <section id="scroller" ref={scroller} aria-label="Messages" tabIndex={0} onScroll={notePlace}>
      <div>
        {hasOlder && (
          <button className="further" type="button" onClick={thread.older}>
            Older messages
          </button>
        )}
        {children}
        {hasNewer && (
          <button className="further" type="button" onClick={thread.newer}>
            Newer messages
          </button>
        )}
      </div>
    </section>
  );
}
