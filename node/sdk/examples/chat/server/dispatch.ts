// Wiber adds a job to the queue "chat" for each message. This worker hands it on to the feature that needs it.

import { type MessageJob, Queue, Worker } from "wiber";
import { peopleOf } from "wiber/conversation";
import { ASSISTANT } from "./login.ts";

const MAIL_AFTER_MS = Number(process.env.MAIL_AFTER_MS ?? 30_000);

new Worker(
  new Queue<MessageJob>("chat"),
  (job) => {
    const { channel, user } = job.data;
    if (job.name !== "message" || "wiber-quiet" in job.headers) return;
    if (user !== ASSISTANT && peopleOf(channel)?.includes(ASSISTANT)) job.enqueue("assistant", job.data);
    else job.enqueue("mail", job.data, { delayMs: MAIL_AFTER_MS });
  },
  { concurrency: 16 },
);
