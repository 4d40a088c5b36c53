// Shows the bubbles, and the dialog for reacting and deleting.

/** @import { Thread } from "../thread.js" */
/** @import { Message } from "../timeline.js" */
/** @import { Refusal, Send } from "../types.js" */
import { call, me } from "../connection.js";
import { outbox } from "../outbox.js";
import { EMOJIS } from "../timeline.js";
import { $, action, dialog, element, isolated, openDialog, showItems, timeOf } from "./dom.js";

/** @param {Thread} thread */
export function showMessages(thread) {
  const { messages, unsent } = thread.contents();
  const readByOther = thread.row?.read_by_other ?? 0;
  const lastRead = messages.findLast(({ user, offset }) => user === me && offset <= readByOther);
  const items = messages.map((message, at) => ({
    ...message,
    key: message.isDraft ? "draft" : message.offset,
    beginsTurn: message.user !== messages[at - 1]?.user,
    isLastRead: message === lastRead,
  }));
  showItems($("messages"), items, (item) => renderMessage(thread, item));

  const delay = outbox.sending.get(thread.channel);
  const waiting = unsent.map(({ send, refusal }) => ({ key: send.id, send, refusal, delay }));
  showItems($("unsent"), waiting, (item) => renderUnsent(thread, item));
}

/**
 * @param {Thread} thread
 * @param {Message & { beginsTurn: boolean, isLastRead: boolean }} message
 */
function renderMessage(thread, message) {
  const { user, text, time, reactions, beginsTurn, isLastRead, isDraft } = message;
  const showsSender = beginsTurn && user !== me && thread.other === undefined;
  const bubble = element(
    "div",
    { className: "bubble" },
    element("strong", { className: showsSender ? "" : "unseen" }, user === me ? "You" : isolated(user)),
    element("p", { dir: "auto" }, text),
    element("small", {}, isDraft ? "Writing…" : timeOf(time), isLastRead && " · Read"),
  );
  const onclick = () => openActions(thread, message);
  const more = element("button", { className: "more", ariaLabel: "React or delete", onclick }, "⋯");
  const chips = EMOJIS.filter((emoji) => reactions[emoji]?.length).map((emoji) => {
    const chip = reactionButton(thread, message, emoji);
    chip.append(` ${reactions[emoji]?.length}`);
    chip.title = reactions[emoji]?.join(", ") ?? "";
    return chip;
  });
  const item = element("li", {}, bubble, !isDraft && more, element("div", { className: "reactions" }, ...chips));
  item.classList.toggle("mine", user === me);
  item.classList.toggle("turn", beginsTurn);
  return item;
}

/**
 * @param {Thread} thread
 * @param {Message} message
 * @param {string} emoji
 */
function reactionButton(thread, { offset, reactions }, emoji) {
  const isOn = reactions[emoji]?.includes(me) ?? false;
  const onclick = action(() => {
    dialog("actions").close();
    thread.react(offset, emoji, !isOn);
  });
  return element("button", { ariaPressed: `${isOn}`, onclick }, emoji);
}

/**
 * @param {Thread} thread
 * @param {Message} message
 */
function openActions(thread, message) {
  $("quote").textContent = message.text;
  $("emojis").replaceChildren(...EMOJIS.map((emoji) => reactionButton(thread, message, emoji)));
  $("delete").hidden = message.user !== me;
  $("delete").onclick = action(async () => {
    await call("delete", { channel: thread.channel, offset: message.offset });
    dialog("actions").close();
  });
  openDialog("actions");
}

/**
 * @param {Thread} thread
 * @param {{ send: Send, refusal?: Refusal, delay?: Refusal }} item
 */
function renderUnsent(thread, { send, refusal, delay }) {
  // Show Wiber's reason, such as a full disk, but not the SDK's own codes.
  let state = delay && delay.code >= 100 ? `Waiting: ${delay.message}` : "Sending…";
  if (refusal) state = `${refusal.code === 112 ? "Perhaps not sent" : "Not sent"}: ${refusal.message}`;
  const bubble = element(
    "div",
    { className: "bubble" },
    element("p", { dir: "auto" }, send.quiet ? "A reaction" : `${send.data}`),
    element("small", { role: refusal ? "alert" : null }, state),
  );
  const discard = () => outbox.remove(send.id);
  const sendAgain = () => {
    thread.send(send);
    discard();
  };
  const choices = element(
    "div",
    { className: "choices" },
    element("button", { onclick: sendAgain }, "Send again"),
    element("button", { onclick: discard }, "Discard"),
  );
  return element("li", { className: "mine" }, bubble, refusal ? choices : false);
}
