// Scrolls the messages, loads further ones at both ends, and marks as read what the reader has seen. It follows new
// messages while the reader is at the end, but lets none leave the screen unread. Otherwise it keeps the reader's place.
//
// A thread has at most 1,000 messages, so all of them are in the page, where search and screen readers find them. This
// is a class, because no hook can measure the page just before React changes it.

import { createRef, type KeyboardEvent, PureComponent } from "react";
import type { OpenThread } from "wiber/react";
import { Messages } from "./Messages";
import { Badge, moveFocus } from "./parts";
import { me } from "./session";

/** This close to the end, the reader sees the newest message. */
const END_PIXELS = 40;
/** Further messages load while this many screens are left. */
const AHEAD_SCREENS = 1.5;
/** The first unread message stops this far down the screen, which leaves room for its line. */
const UNREAD_PIXELS = 100;
/** A message counts as read once it has been on the screen for about this long. */
const READ_AFTER_MS = 300;

interface Props {
  thread: OpenThread;
  /** What to show while messages are being loaded. */
  loadingText: string;
  /** Gets the offset at which the unread messages begin, if the scroller has stopped there. */
  onUnread: (offset: number) => void;
  unreadFrom: number | undefined;
}

/** Where the reader is: at the end, or at these visible messages, with their lower edges. */
type Place = "end" | { element: HTMLElement; bottom: number }[];

export class Scroller extends PureComponent<Props, { isAway: boolean }> {
  state = { isAway: false };
  readonly #ref = createRef<HTMLElement>();
  /** Holds from a jump to the newest messages until they are there. */
  #wantsEnd = false;
  /** The messages that were shown at the last load of each side. The next load waits until those have changed. */
  readonly #loadedWith = new Map<"older" | "newer", unknown>();
  /** Whether the first messages have been shown. */
  #hasPlace = false;
  #readTimer: number | undefined;
  // A phone's keyboard has opened, or the field has grown.
  readonly #resizes = new ResizeObserver(() => this.#restore(this.state.isAway ? this.#place() : "end"));

  get #pane() {
    return this.#ref.current as HTMLElement;
  }

  showNewest = () => {
    if (!this.props.thread.loaded) return;
    this.#wantsEnd = true;
    this.props.thread.newest().catch(() => {
      this.#wantsEnd = false; // the thread's `error` says why
    });
    this.#pane.scrollTop = this.#pane.scrollHeight;
    this.#look();
  };

  componentDidMount() {
    this.#resizes.observe(this.#pane);
  }

  componentWillUnmount() {
    this.#resizes.disconnect();
    clearTimeout(this.#readTimer);
    this.#readTimer = undefined;
  }

  getSnapshotBeforeUpdate({ thread }: Props): Place {
    return this.#isAtEnd(thread) ? "end" : this.#place();
  }

  componentDidUpdate(_props: Props, _state: unknown, place: Place) {
    this.#restore(place);
  }

  #place(): Place {
    return this.#visible().map((element) => ({ element, bottom: element.getBoundingClientRect().bottom }));
  }

  #restore(place: Place) {
    const pane = this.#pane;
    if (this.#wantsEnd && !this.props.thread.hasNewer) {
      pane.scrollTop = pane.scrollHeight;
    } else if (place === "end") {
      this.#follow();
    } else {
      const kept = place.find(({ element }) => element.isConnected);
      const shift = kept ? kept.element.getBoundingClientRect().bottom - kept.bottom : 0;
      // Setting it without need would stop a phone's fling.
      if (Math.abs(shift) >= 1) pane.scrollTop += shift;
    }
    this.#look();
  }

  /** Scrolls to the end, or only to the first unread message if that would leave the screen. */
  #follow() {
    const pane = this.#pane;
    const { messages, row, firstUnread } = this.props.thread;
    const isUnread = ({ offset, user }: (typeof messages)[number]) => row && offset > row.read && user !== me;
    const offset = this.#hasPlace ? messages.find(isUnread)?.offset : firstUnread;
    const first = pane.querySelector<HTMLElement>(`[data-offset="${offset}"]`);
    this.#hasPlace = this.props.thread.loaded;
    pane.scrollTop = first ? Math.max(pane.scrollTop, first.offsetTop - UNREAD_PIXELS) : pane.scrollHeight;
    const last = messages.at(-1);
    if (last && !this.#isAtEnd(this.props.thread)) this.props.onUnread(offset ?? last.offset + 1);
  }

  #isAtEnd({ hasNewer }: OpenThread) {
    const { scrollHeight, scrollTop, clientHeight } = this.#pane;
    return !hasNewer && scrollHeight - scrollTop - clientHeight < END_PIXELS;
  }

  #visible() {
    const { scrollTop, clientHeight } = this.#pane;
    return [...this.#pane.querySelectorAll<HTMLElement>("[data-offset]")].filter(
      ({ offsetTop, offsetHeight }) => offsetTop + offsetHeight > scrollTop && offsetTop < scrollTop + clientHeight,
    );
  }

  /** Acts on what the reader sees now. */
  #look() {
    const { thread } = this.props;
    const { scrollHeight, scrollTop, clientHeight } = this.#pane;
    const isAway = !this.#isAtEnd(thread);
    if (isAway !== this.state.isAway) this.setState({ isAway });
    if (this.#wantsEnd && !isAway) {
      // The reader has chosen to pass over what lies between.
      this.#wantsEnd = false;
      this.#hasPlace = true;
      thread.markRead();
    }
    this.#markReadLater();
    if (thread.hasOlder && scrollTop < AHEAD_SCREENS * clientHeight) this.#load("older");
    if (thread.hasNewer && scrollHeight - scrollTop < (1 + AHEAD_SCREENS) * clientHeight) this.#load("newer");
  }

  #load(side: "older" | "newer") {
    const { thread } = this.props;
    if (this.#loadedWith.get(side) === thread.messages) return;
    this.#loadedWith.set(side, thread.messages);
    thread[side]();
  }

  #lastVisibleOffset() {
    return Number(this.#visible().at(-1)?.dataset.offset ?? 0);
  }

  /** A message that appears during the wait gets a wait of its own. */
  #markReadLater() {
    if (this.#readTimer !== undefined) return;
    const before = this.#lastVisibleOffset();
    this.#readTimer = window.setTimeout(() => {
      this.#readTimer = undefined;
      const now = this.#lastVisibleOffset();
      const seen = Math.min(before, now);
      if (seen > 0) this.props.thread.markRead(seen);
      if (now > seen) this.#markReadLater();
    }, READ_AFTER_MS);
  }

  #onScroll = () => {
    if (this.props.thread.error) this.#loadedWith.clear();
    this.#look();
  };

  #onNewest = () => {
    this.#pane.focus({ preventScroll: true });
    this.showNewest();
  };

  #onKeyDown = (event: KeyboardEvent<HTMLElement>) => {
    if (event.target !== this.#pane || !["ArrowUp", "ArrowDown"].includes(event.key)) return moveFocus(event, ".more");
    event.preventDefault();
    this.#visible().at(-1)?.querySelector<HTMLElement>(".more")?.focus();
  };

  render() {
    const { thread, loadingText, unreadFrom } = this.props;
    const { loading, hasOlder, hasNewer } = thread;
    return (
      <div id="view">
        <section
          id="scroller"
          ref={this.#ref}
          aria-label="Messages"
          // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it
          tabIndex={0}
          onScroll={this.#onScroll}
          onKeyDown={this.#onKeyDown}
        >
          <div>
            {(hasOlder || !thread.loaded) && <p className="further">{loading && loadingText}</p>}
            <Messages thread={thread} unreadFrom={unreadFrom} />
            {hasNewer && <p className="further">{loading && loadingText}</p>}
          </div>
        </section>
        {this.state.isAway && (
          <button id="newest" type="button" onClick={this.#onNewest}>
            Newest messages <Badge unread={thread.row?.unread ?? 0} />
          </button>
        )}
      </div>
    );
  }
}
