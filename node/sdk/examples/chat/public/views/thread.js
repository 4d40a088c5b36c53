// Shows the open chat: its header, its messages and the field for writing.

/** @import { Thread } from "../thread.js" */
/** @import { Publication } from "../types.js" */
import { me, report } from "../connection.js";
import { titleOf } from "../names.js";
import { openDetails } from "./details.js";
import { $, action, input, isolated, setText } from "./dom.js";
import { showMessages } from "./messages.js";

/** A burst of messages within this time shares one read marker. */
const MARK_AFTER_MS = 100;

/** @type {ReturnType<typeof setTimeout> | undefined} */
let markTimer;

/** @param {Thread} thread */
export function showThread(thread) {
  $("title").textContent = titleOf(thread.channel, me);
  input("text").value = "";
  for (const id of ["messages", "unsent", "spoken"]) $(id).replaceChildren();

  $("open-details").onclick = () => openDetails(thread);
  $("older").onclick = () => thread.load().catch(report);
  $("text").oninput = () => thread.presence.type();
  $("write").onsubmit = action(() => {
    thread.send({ data: input("text").value });
    input("text").value = "";
    $("scroller").scrollTop = 0;
  });
  $("scroller").onscroll = () => markSoon(thread);
  document.onvisibilitychange = () => markSoon(thread);

  thread.addEventListener("message", (event) => speak(/** @type {CustomEvent} */ (event).detail));
  thread.addEventListener("change", () => update(thread));
  update(thread);
}

/** @param {Thread} thread */
function update(thread) {
  const { isRefused, isBlocked } = thread;
  $("subtitle").replaceChildren(...subtitleOf(thread));
  $("open-details").hidden = isRefused;
  $("older").hidden = thread.timeline.moreBefore === undefined;
  $("write").hidden = isRefused || isBlocked;
  setText($("closed"), isRefused ? "You are not in this chat." : isBlocked ? "You have blocked this person." : "");
  showMessages(thread);
  markSoon(thread);
}

/** @param {Thread} thread */
function subtitleOf({ presence, row }) {
  if (presence.typist !== undefined) return [isolated(presence.typist), " is typing…"];
  if (row?.participants) return [row.participants === 1 ? "Only you" : `${row.participants} people`];
  return presence.isOtherHere ? ["Here now"] : [];
}

/** Marks the messages as read if the user can see the newest one. */
function markSoon(/** @type {Thread} */ thread) {
  clearTimeout(markTimer);
  markTimer = setTimeout(() => {
    // The scroller's direction is reversed, so 0 is its bottom, and older messages are at negative positions.
    if (!document.hidden && $("scroller").scrollTop > -40) thread.markRead();
  }, MARK_AFTER_MS);
}

/** Lets a screen reader announce another person's new message. */
function speak(/** @type {Publication} */ { info, data, tags }) {
  if (tags?.event === "deleted") $("spoken").replaceChildren();
  if (tags?.quiet || info?.user === me) return;
  $("spoken").textContent = `${info?.user ?? "Somebody"}: ${typeof data === "string" ? data : "a message"}`;
}
