// The route POST /token: lets the signed-in user connect to Wiber.

import { readFileSync } from "node:fs";
import { userToken } from "wiber";
import { userOf } from "./login.js";

const secret = readFileSync(process.env.WIBER_APP_SECRET_FILE ?? ".data/app.secret");
const port = Number(process.env.WIBER_APP_PORT ?? 8000);

/**
 * @param {import("express").Request} request
 * @param {import("express").Response} response
 */
export function token(request, response) {
  const user = userOf(request);
  if (!user) return response.status(401).json({ error: "Sign in first." });
  const token = userToken(user, secret, { calls: ["participants", "leave", "block", "unblock", "delete"] });
  return response.json({ user, token, port });
}
