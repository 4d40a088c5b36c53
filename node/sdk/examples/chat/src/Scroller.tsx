// Scrolls the messages, loads further ones at both ends, and marks as read what the reader has seen. It follows new
// messages while the reader is at the end, and otherwise keeps the reader's place.
//
// A thread has at most 1,000 messages, so all of them are in the page, where search and screen readers find them. This
// is a class, because no hook can measure the page just before React changes it.

import { Component, createRef, type KeyboardEvent, type ReactNode } from "react";
import type { OpenThread } from "wiber/react";
import { Badge, moveFocus } from "./parts";

/** This close to the end, the reader sees the newest message. */
const END_PIXELS = 40;
/** Further messages load while this many screens are left. */
const AHEAD_SCREENS = 1.5;
/** The line above the unread messages opens this far down the screen. */
const UNREAD_SCREENS = 0.2;

interface Props {
  thread: OpenThread;
  /** What to show while messages are being loaded. */
  loadingText: string;
  children: ReactNode;
}

/** The visible messages with their lower edges, or nothing if the reader is at the end. */
type Place = { element: HTMLElement; bottom: number }[] | null;

export class Scroller extends Component<Props, { isAway: boolean }> {
  state = { isAway: false };
  readonly #ref = createRef<HTMLElement>();
  /** Holds from a jump to the newest messages until they are there. */
  #wantsEnd = false;
  /** After a failed load, only the reader's scrolling asks again. */
  #hasFailed = false;
  // A phone's keyboard has opened, or the field has grown.
  readonly #resizes = new ResizeObserver(() => this.#restore(this.state.isAway ? [] : null));

  get #pane() {
    return this.#ref.current as HTMLElement;
  }

  showNewest = () => {
    this.#wantsEnd = true;
    this.props.thread.newest();
    this.#restore(null);
  };

  componentDidMount() {
    this.#resizes.observe(this.#pane);
  }

  componentWillUnmount() {
    this.#resizes.disconnect();
  }

  getSnapshotBeforeUpdate({ thread }: Props): Place {
    if (this.#wantsEnd || this.#isAtEnd(thread)) return null;
    return this.#visible().map((element) => ({ element, bottom: element.getBoundingClientRect().bottom }));
  }

  componentDidUpdate(before: Props, _: unknown, place: Place) {
    const pane = this.#pane;
    const line = before.thread.loaded || this.#wantsEnd ? null : pane.querySelector<HTMLElement>("#unread");
    if (line) pane.scrollTop = line.offsetTop - UNREAD_SCREENS * pane.clientHeight;
    this.#restore(line ? [] : place);
  }

  #restore(place: Place) {
    const pane = this.#pane;
    const kept = place?.find(({ element }) => element.isConnected);
    const shift = kept ? kept.element.getBoundingClientRect().bottom - kept.bottom : 0;
    if (!place) pane.scrollTop = pane.scrollHeight;
    // Setting it without need would stop a phone's fling.
    else if (Math.abs(shift) >= 1) pane.scrollTop += shift;
    this.#look();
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
    this.#wantsEnd &&= isAway;
    if (this.#wantsEnd) return;
    const seen = this.#visible().at(-1);
    if (seen) thread.markRead(Number(seen.dataset.offset));
    if (this.#hasFailed) return;
    const fail = () => {
      this.#hasFailed = true;
    };
    if (scrollTop < AHEAD_SCREENS * clientHeight) thread.older().catch(fail);
    if (scrollHeight - scrollTop < (1 + AHEAD_SCREENS) * clientHeight) thread.newer().catch(fail);
  }

  #onScroll = () => {
    this.#hasFailed = false;
    this.#look();
  };

  #onKeyDown = (event: KeyboardEvent<HTMLElement>) => {
    if (event.target !== this.#pane || !["ArrowUp", "ArrowDown"].includes(event.key)) return moveFocus(event, ".more");
    event.preventDefault();
    this.#visible().at(-1)?.querySelector<HTMLElement>(".more")?.focus();
  };

  render() {
    const { thread, loadingText, children } = this.props;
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
            {children}
            {hasNewer && <p className="further">{loading && loadingText}</p>}
          </div>
        </section>
        {this.state.isAway && (
          <button id="newest" type="button" onClick={this.showNewest}>
            Newest messages <Badge unread={thread.row?.unread ?? 0} />
          </button>
        )}
      </div>
    );
  }
}
