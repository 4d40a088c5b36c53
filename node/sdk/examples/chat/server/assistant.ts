// Answers a message to the user "assistant", and shows the answer while it grows.

import { setTimeout as delay } from "node:timers/promises";
import { Chat, defaultClient, type Job, type MessageJob } from "wiber";
import { ASSISTANT } from "./login.ts";

const DRAFT_EVERY_MS = 200;

const chat = new Chat();

export async function answer(job: Job<MessageJob>) {
  const { channel, offset } = job.data;
  const question = await chat.message(channel, offset);
  if (typeof question?.data !== "string") return;
  const draft = { headers: { sender: ASSISTANT, "wiber-quiet": "true" }, ttlMs: 60_000 };
  let text = "";
  let draftedAt = 0;
  for await (const piece of askModel(question.data)) {
    text += piece;
    if (Date.now() - draftedAt < DRAFT_EVERY_MS) continue;
    await defaultClient().publish(channel, text, draft);
    draftedAt = Date.now();
  }
  job.publish(channel, text, { headers: { sender: ASSISTANT } }); // stored once, with the job's end
}

/** Stands in for a language model. Call yours here. */
async function* askModel(question: string) {
  const reply = `You wrote ${question.length} characters. I am only a stand-in, but a real model would answer like this, word by word.`;
  for (const word of reply.split(/(?= )/)) yield await delay(80, word);
}
