// Mails those who have still not read a message. A mail quotes no message, so a deleted one leaves no copy.

import { Chat, type Conversation, type Job, type MessageJob } from "wiber";
import { peopleOf } from "wiber/conversation";
import { isUser } from "./login.ts";

const chat = new Chat();

export async function mail(job: Job<MessageJob>) {
  const { channel, offset } = job.data;
  const recent = (await chat.history(channel, { before: offset + 1 })).filter(({ quiet }) => !quiet);
  if (recent.at(-1)?.offset !== offset) return; // deleted meanwhile
  for await (const person of everybodyIn(channel)) {
    const row = isUser(person) && (await chat.conversation(channel, person));
    if (!row || row.blocked || row.muted) continue;
    // Only a person's first unread message causes a mail, so the next mail comes after they have read.
    const firstUnread = recent.find((each) => each.offset > row.read && each.sender !== person);
    if (firstUnread?.offset === offset) await job.step(`mail ${person}`, () => sendMail(person, row));
  }
}

async function* everybodyIn(channel: string) {
  const pair = peopleOf(channel);
  if (pair) return yield* new Set(pair);
  let after: string | null = null;
  do {
    const page = await chat.participants(channel, { after });
    for (const { user } of page.items) yield user;
    after = page.nextAfter;
  } while (after);
}

async function sendMail(person: string, { other, data, unread }: Conversation) {
  const count = unread === 1 ? "1 unread message" : `${unread} unread messages`;
  const subject = `${count} ${other === null ? `in ${Object(data).title}` : `from ${other}`}`;
  // Look up the person's address and call your mailer here. If that throws, Wiber tries again later.
  console.log(`Mail to ${JSON.stringify(person)}: ${JSON.stringify(subject)}`);
}
