// The dialog with a group's people, or with the button that blocks a person.

/** @import { Thread } from "../thread.js" */
import { changeGroup } from "../backend.js";
import { call, me, report } from "../connection.js";
import { groupOf, titleOf } from "../names.js";
import { $, action, dialog, element, input, isolated, openDialog, showItems, unseen } from "./dom.js";

/** @param {Thread} thread */
export function openDetails({ channel, other, isBlocked }) {
  const isOwner = groupOf(channel)?.owner === me;
  $("details-title").textContent = titleOf(channel, me);
  $("people").replaceChildren();
  $("add").hidden = !isOwner;
  $("leave").hidden = other !== undefined || isOwner;
  $("block").hidden = other === undefined || other === me;
  $("block").textContent = isBlocked ? "Unblock" : "Block";

  $("add").onsubmit = action(async () => {
    await changeGroup({ action: "add", channel, user: input("added").value.trim() });
    input("added").value = "";
    await showPeople(channel);
  });
  $("leave").onclick = action(async () => {
    await call("leave", { channel });
    location.hash = "chats";
  });
  $("block").onclick = action(async () => {
    await call(isBlocked ? "unblock" : "block", { user: other ?? "" });
    dialog("details").close();
  });
  openDialog("details");
  if (other === undefined) showPeople(channel).catch(report);
}

/** @param {string} channel */
async function showPeople(channel) {
  const owner = groupOf(channel)?.owner;
  const { participants } = await call("participants", { channel });
  const people = participants.map(({ user }) => ({ key: user }));
  showItems($("people"), people, ({ key: user }) => {
    const onclick = action(async () => {
      await changeGroup({ action: "kick", channel, user });
      await showPeople(channel);
    });
    const kick = element("button", { className: "danger", onclick }, "Remove", unseen(` ${user}`));
    return element("li", {}, isolated(user), user === owner ? element("small", {}, "Owner") : owner === me && kick);
  });
}
