// Decides who makes a request. Replace this file with your application's login.

import type { Request } from "express";

/** The user who answers by itself. */
export const ASSISTANT = "assistant";

/** Two such names always fit into the name of a conversation. */
const NAME = /^(?:[^\p{Cc}\p{Cs}\p{Z}]| ){1,30}$/u;

/** Returns the user's name, or `undefined` if nobody is signed in. Here, anybody can claim any name. */
export function userOf(request: Request) {
  const { user } = request.query;
  return isUser(user) ? user : undefined;
}

/** Returns whether an account has this name. */
export const isUser = (name: unknown): name is string =>
  typeof name === "string" && NAME.test(name) && name !== ASSISTANT;
