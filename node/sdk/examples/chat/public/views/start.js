// The dialog that starts a conversation or a group.

import { changeGroup } from "../backend.js";
import { me } from "../connection.js";
import { conversation, hashOf } from "../names.js";
import { $, action, dialog, input, openDialog } from "./dom.js";

export function offerNewChats() {
  $("new").onclick = () => openDialog("start");
  // A conversation needs no backend: its first message creates it.
  $("start-direct").onsubmit = action(() => open(conversation(me, input("other").value.trim())));
  $("start-group").onsubmit = action(async () =>
    open(await changeGroup({ action: "create", title: input("group-title").value.trim() })),
  );
}

/** @param {string} channel */
function open(channel) {
  dialog("start").close();
  for (const form of $("start").querySelectorAll("form")) form.reset();
  location.hash = hashOf(channel);
}
