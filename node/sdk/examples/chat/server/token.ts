// The route POST /token: lets the signed-in user connect to Wiber.

import { readFileSync } from "node:fs";
import type { Request, Response } from "express";
import { userToken } from "wiber";
import { userOf } from "./login.ts";

const secret = readFileSync(process.env.WIBER_APP_SECRET_FILE ?? ".data/app.secret");
const calls = ["edit", "react", "delete", "report", "set", "block", "unblock", "leave", "participants"] as const;

export function token(request: Request, response: Response) {
  const user = userOf(request);
  if (!user) return response.status(401).json({ error: "Sign in first." });
  return response.json({ token: userToken(user, secret, { calls }) });
}
