// The task that Wiber starts for each message: it waits, and then mails those who have not read the message.

import { Chat, type MessageJob, Queue } from "wiber";
import { peopleOf } from "wiber/conversation";
import { answer } from "./assistant.ts";
import { ASSISTANT, isUser } from "./login.ts";
import { sendMail } from "./mail.ts";

const MAIL_AFTER_MS = Number(process.env.MAIL_AFTER_MS ?? 30_000);

const chat = new Chat();
export const queue = new Queue("chat");

export const message = queue.task("message", async (sent: MessageJob, job) => {
  const { channel, offset, user } = sent;
  if (job.headers["wiber-quiet"] !== undefined) return;
  if (user !== ASSISTANT && peopleOf(channel)?.includes(ASSISTANT)) return answer(sent, job);

  await job.wait("pause", { timeoutMs: MAIL_AFTER_MS }); // occupies no worker, and survives a restart

  const recent = (await chat.history(channel, { before: offset + 1 })).filter(({ quiet }) => !quiet);
  if (recent.at(-1)?.offset !== offset) return; // deleted meanwhile
  for await (const person of everybodyIn(channel)) {
    const row = isUser(person) && (await chat.conversation(channel, person));
    if (!row || row.blocked || row.muted) continue;
    // Only a person's first unread message causes a mail, so the next mail comes after they have read.
    const firstUnread = recent.find((each) => each.offset > row.read && each.sender !== person);
    if (firstUnread?.offset === offset) await job.step(`mail ${person}`, () => sendMail(person, row));
  }
});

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
