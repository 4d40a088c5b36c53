// The route POST /groups: creates, renames or deletes a group, adds a person or kicks one. Wiber enforces the list of
// participants, and this file decides who may change it. Each request is safe to repeat.

import { hash } from "node:crypto";
import type { Request, Response } from "express";
import { Chat, conversation } from "wiber";
import { isUser, userOf } from "./login.ts";

/** A group of this size accepts no further person. The page lists only one page of participants. */
const MAX_PEOPLE = 100;
const TITLE = /^[^\p{Cc}\p{Cs}]{1,40}$/u;
const GROUP = /^group\.[0-9a-f]{16,32}$/;

const chat = new Chat();

class Refusal extends Error {
  readonly status: number;

  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

export async function groups(request: Request, response: Response) {
  try {
    const me = userOf(request);
    if (!me) throw new Refusal(401, "Sign in first.");
    const body = request.body ?? {};
    response.json({ channel: body.action === "create" ? await create(me, body) : await change(me, body) });
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    response.status(error.status).json({ error: error.message });
  }
}

function checkedTitle(title: unknown) {
  if (typeof title === "string" && TITLE.test(title)) return title;
  throw new Refusal(400, "A group's name has 1 to 40 characters.");
}

/** The page gives each new group an `id`, so that a repeated request meets the same group. */
async function create(owner: string, { id, title }: Record<string, unknown>) {
  if (typeof id !== "string") throw new Refusal(400, "A new group needs an id.");
  const channel = `group.${hash("sha256", JSON.stringify([owner, id])).slice(0, 32)}`;
  await chat.setRoomData(channel, { title: checkedTitle(title), owner });
  await chat.addParticipant(channel, owner);
  return channel;
}

async function change(me: string, { action, channel, user, title }: Record<string, unknown>) {
  if (typeof channel !== "string" || !GROUP.test(channel)) throw new Refusal(400, "There is no such group.");
  const group = await chat.roomData<{ owner: string }>(channel).catch((error) => {
    if (error.code !== "not_a_room") throw error;
  });
  if (group === null && action === "delete") return channel; // it is deleted already
  if (group?.owner !== me) throw new Refusal(403, "Only the group's owner may do that.");
  if (action === "rename") {
    await chat.setRoomData(channel, { ...group, title: checkedTitle(title) });
  } else if (action === "delete") {
    await chat.deleteRoom(channel);
  } else if (action === "add" && isUser(user)) {
    await checkMayAdd(me, channel, user);
    await chat.addParticipant(channel, user);
  } else if (action === "kick" && isUser(user) && user !== me) {
    await chat.removeParticipant(channel, user);
  } else {
    throw new Refusal(400, action === "add" ? "There is no person with this name." : "That is not possible.");
  }
  return channel;
}

async function checkMayAdd(me: string, channel: string, user: string) {
  const [own, theirs] = await Promise.all([
    chat.conversation(channel, me),
    chat.conversation(conversation(me, user), user),
  ]);
  if ((own?.participants ?? 0) >= MAX_PEOPLE) throw new Refusal(409, "The group is full.");
  // A block does not hold in rooms, so a blocked person could otherwise reach the blocker through a new group.
  if (theirs?.blocked) throw new Refusal(403, "You cannot add this person.");
}
