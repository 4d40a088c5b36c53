// The route POST /groups: creates a group, adds a person or kicks one. Wiber enforces the list of participants, and
// this file decides who may change it.

import { randomBytes } from "node:crypto";
import { Chat, conversation } from "wiber";
import { groupChannel, groupOf } from "../public/names.js";
import { isUser, userOf } from "./login.js";

/** A group of this size accepts no further person. The page lists only one page of participants. */
const MAX_PEOPLE = 100;
const MAX_CHANNEL_BYTES = 249;

const chat = new Chat();

class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @param {import("express").Request} request
 * @param {import("express").Response} response
 */
export async function groups(request, response) {
  try {
    const me = userOf(request);
    if (!me) throw new Refusal(401, "Sign in first.");
    const body = request.body ?? {};
    response.json({ channel: body.action === "create" ? await create(me, body.title) : await change(me, body) });
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    response.status(error.status).json({ error: error.message });
  }
}

/**
 * @param {string} owner
 * @param {unknown} title
 */
async function create(owner, title) {
  if (typeof title !== "string" || !title) throw new Refusal(400, "A group needs a name.");
  const channel = groupChannel({ id: randomBytes(8).toString("hex"), owner, title });
  if (Buffer.byteLength(channel) > MAX_CHANNEL_BYTES) throw new Refusal(400, "That name is too long.");
  await chat.addParticipant(channel, owner);
  return channel;
}

/**
 * @param {string} me
 * @param {Record<string, unknown>} body
 */
async function change(me, { action, channel, user }) {
  if (typeof channel !== "string" || !isUser(user)) throw new Refusal(400, "There is no such group or person.");
  if (groupOf(channel)?.owner !== me) throw new Refusal(403, "Only the group's owner may do that.");
  if (action === "add") {
    await checkMayAdd(me, channel, user);
    await chat.addParticipant(channel, user);
  } else if (action === "kick") {
    await chat.removeParticipant(channel, user);
  } else {
    throw new Refusal(400, "The action is create, add or kick.");
  }
  return channel;
}

/**
 * @param {string} me
 * @param {string} channel
 * @param {string} user
 */
async function checkMayAdd(me, channel, user) {
  const [own, theirs] = await Promise.all([
    chat.conversation(channel, me),
    chat.conversation(conversation(me, user), user),
  ]);
  if (!own?.participants) throw new Refusal(403, "You are not in this group.");
  if (own.participants >= MAX_PEOPLE) throw new Refusal(409, "The group is full.");
  // A block does not hold in rooms, so a blocked person could otherwise reach the blocker through a new group.
  if (theirs?.blocked) throw new Refusal(403, "You cannot add this person.");
}
