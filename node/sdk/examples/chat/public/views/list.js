// Shows the list of chats and the badge.

/** @import { Row } from "../types.js" */
import { me } from "../connection.js";
import { list } from "../list.js";
import { hashOf, otherOf, titleOf } from "../names.js";
import { outbox } from "../outbox.js";
import { $, element, isolated, showItems, timeOf, unseen } from "./dom.js";

/** @typedef {Pick<Row, "unread" | "last" | "blocked"> & { key: string, isOpen: boolean, isUnsent: boolean }} Item */

/** A chat without messages is probably new, so it comes first. */
const newest = (/** @type {Item} */ item) => item.last?.time ?? Number.MAX_SAFE_INTEGER;

/** @param {string | undefined} open The open channel. */
export function showList(open) {
  const unsent = new Set(outbox.entries().map(({ send }) => send.channel));
  const items = [...new Set([...list.rows.keys(), ...unsent])].map((key) => {
    const { unread = 0, last, blocked } = list.rows.get(key) ?? {};
    return { key, unread, last, blocked, isOpen: key === open, isUnsent: unsent.has(key) };
  });
  items.sort((a, b) => newest(b) - newest(a) || a.key.localeCompare(b.key));
  showItems($("list"), items, renderRow);
  $("no-chats").hidden = !list.isLoaded || items.length > 0;
  showBadge(list.unread);
}

/** @param {number} unread */
function showBadge(unread) {
  for (const badge of [$("badge"), $("back-badge")]) {
    badge.hidden = unread === 0;
    badge.replaceChildren(`${unread}`, unseen(" unread"));
  }
  document.title = unread ? `(${unread}) Chat` : "Chat";
}

/** @param {Item} item */
function renderRow(item) {
  const { key: channel, unread, last, isOpen } = item;
  const title = titleOf(channel, me);
  const avatar = element("span", { className: "avatar", ariaHidden: "true" }, [...title][0] ?? "");
  avatar.style.setProperty(
    "--hue",
    `${[...title].reduce((hash, letter) => (hash * 31 + letter.charCodeAt(0)) % 360, 0)}`,
  );
  const link = element(
    "a",
    { href: hashOf(channel), ariaCurrent: isOpen ? "page" : null },
    avatar,
    element("strong", {}, isolated(title)),
    element("span", { className: "preview" }, ...previewOf(item)),
    last ? timeOf(last.time) : false,
    unread > 0 && element("span", { className: "badge" }, `${unread}`, unseen(" unread")),
  );
  return element("li", {}, link);
}

/** @param {Item} item */
function previewOf({ key: channel, last, blocked, isUnsent }) {
  if (blocked) return ["Blocked"];
  if (isUnsent) return ["Not sent yet"];
  if (!last) return ["No messages"];
  if (last.user === me) return ["You: ", isolated(last.text)];
  if (last.user && otherOf(channel, me) === undefined) return [isolated(last.user), ": ", isolated(last.text)];
  return [isolated(last.text)];
}
