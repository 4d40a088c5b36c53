// The route POST /check: a word filter. Wiber asks it before it stores a user's message, edit or reaction.

import { readFileSync } from "node:fs";
import type { Request, Response } from "express";
import { Webhook, WebhookVerificationError } from "standardwebhooks";

const FORBIDDEN = /turnip/i;

const secret = readFileSync(process.env.WIBER_APP_CHECK_SECRET_FILE ?? ".data/check.secret", "utf8");
const webhook = new Webhook(secret.trim());

export function check(request: Request, response: Response) {
  try {
    const asked = webhook.verify(request.body ?? "", request.headers as Record<string, string>);
    const { data } = asked as { data: unknown };
    if (FORBIDDEN.test(JSON.stringify(data))) return response.status(403).json({ reason: "No turnips, please." });
    return response.end();
  } catch (error) {
    if (!(error instanceof WebhookVerificationError)) throw error;
    return response.status(401).end();
  }
}
