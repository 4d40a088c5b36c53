// What the page tells a person. The library's own messages are meant for developers.

import { type Pending, type Problem, type ProblemCode, textOf } from "wiber/browser";
import { chat } from "./chat";

export const WAITING = "Waiting for the connection…";

/** Returns whether a text has nothing to see. */
export const isBlank = (text: string) => !/[^\s\p{Cf}]/u.test(text);

const REASONS: Partial<Record<ProblemCode, string>> = {
  denied: "You may not do that in this chat.",
  limit: "That is more than this chat can take.",
  invalid: "The message or the chat no longer exists.",
  uncertain: "The chat has changed meanwhile, so check whether it has arrived.",
  signed_out: "You are signed out.",
};

/** `data` is that of the refused message or edit. */
export function reasonOf({ code, message }: Problem, data?: unknown) {
  if (code === "refused") return message;
  const isLong = new Blob([textOf(data)]).size > chat.connection.getSnapshot().maxBytes;
  return code === "limit" && isLong ? "The text is too long." : (REASONS[code] ?? "Please try again later.");
}

export const FAILURES: Record<Pending["type"], string> = {
  edit: "Your edit was not saved.",
  react: "Your reaction was not saved.",
  delete: "Your message was not deleted.",
  report: "Your report was not sent.",
  read: "The chat was not marked as read.",
  set: "Your setting was not saved.",
  leave: "You have not left the group.",
  block: "The person was not blocked.",
  unblock: "The person is still blocked.",
};
