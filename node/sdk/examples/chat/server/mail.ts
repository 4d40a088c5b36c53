// Writes the mail about unread messages. It quotes no message, so a deleted message leaves no copy.

import type { Conversation } from "wiber";

export async function sendMail(person: string, { other, data, unread }: Conversation) {
  const count = unread === 1 ? "1 unread message" : `${unread} unread messages`;
  const subject = `${count} ${other === null ? `in ${Object(data).title}` : `from ${other}`}`;
  // Look up the person's address and call your mailer here. If that throws, Wiber tries again later.
  console.log(`Mail to ${JSON.stringify(person)}: ${JSON.stringify(subject)}`);
}
