// Decides who makes a request. Replace this file with your application's login.

/** The user who answers by itself. */
export const ASSISTANT = "assistant";

/** Two such names always fit into the name of a conversation. */
const NAME = /^(?:[^\p{Cc}\p{Cs}\p{Z}]| ){1,30}$/u;

/**
 * Returns the user's name, or `undefined` if nobody is signed in. Here, anybody can claim any name.
 * @param {import("express").Request} request
 */
export function userOf(request) {
  const { user } = request.query;
  return isUser(user) ? user : undefined;
}

/**
 * Returns whether an account has this name.
 * @param {unknown} name
 * @returns {name is string}
 */
export const isUser = (name) => typeof name === "string" && NAME.test(name) && name !== ASSISTANT;
