// The route POST /token: lets the signed-in user connect to Wiber.

import { readFileSync } from "node:fs";
import { userToken } from "wiber";
import { userOf } from "./login.js";

const secret = readFileSync(process.env.WIBER_APP_SECRET_FILE ?? ".data/app.secret");
const calls = /** @type {const} */ ([
  "edit",
  "react",
  "delete",
  "report",
  "set",
  "block",
  "unblock",
  "leave",
  "participants",
]);

/**
 * @param {import("express").Request} request
 * @param {import("express").Response} response
 */
export function token(request, response) {
  const user = userOf(request);
  if (!user) return response.status(401).json({ error: "Sign in first." });
  return response.json({ token: userToken(user, secret, { calls }) });
}
