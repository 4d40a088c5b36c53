// Starts the page, and opens the chat that its address names.

import { client, me } from "./connection.js";
import { list } from "./list.js";
import { outbox } from "./outbox.js";
import { Thread } from "./thread.js";
import { $, openDialog } from "./views/dom.js";
import { showList } from "./views/list.js";
import { offerNewChats } from "./views/start.js";
import { showThread } from "./views/thread.js";

const STATES = { connecting: "Connecting…", connected: "", disconnected: "Disconnected. Reload the page to sign in." };

/** @type {Thread | undefined} */
let thread;

function openChat() {
  const channel = new URLSearchParams(location.hash.slice(1)).get("chat");
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  thread?.close();
  thread = channel && !channel.startsWith("#") ? new Thread(channel) : undefined;
  document.body.classList.toggle("in-thread", thread !== undefined);
  if (thread) showThread(thread);
  showList(thread?.channel);
  $(thread ? "title" : "chats-title").focus();
}

function start() {
  $("panes").hidden = false;
  $("me").textContent = me;
  client.on("state", ({ newState }) => {
    $("connection").textContent = STATES[newState];
  });
  client.connect();
  for (const source of [list, outbox]) source.addEventListener("change", () => showList(thread?.channel));
  list.follow();
  outbox.start();
  offerNewChats();
  addEventListener("hashchange", openChat);
  openChat();
}

if (me) start();
else openDialog("login");
