// The route POST /check: a word filter. Wiber asks it before it stores a user's message, edit or reaction.

import { readFile } from "node:fs/promises";
import type { Request, Response } from "express";
import { Webhook, WebhookVerificationError } from "standardwebhooks";

const FORBIDDEN = /turnip/i;
const SECRET_FILE = process.env.WIBER_APP_CHECK_SECRET_FILE ?? ".data/check.secret";

export async function check(request: Request, response: Response) {
  // The file has several secrets while an operator changes them.
  const secrets = (await readFile(SECRET_FILE, "utf8")).match(/^\s*[^#\s]+/gm) ?? [];
  if (!secrets.some((secret) => isSigned(request, secret.trim()))) return response.status(401).end();
  const { data } = JSON.parse(request.body);
  if (FORBIDDEN.test(JSON.stringify(data))) return response.status(403).json({ reason: "No turnips, please." });
  return response.end();
}

function isSigned(request: Request, secret: string) {
  try {
    new Webhook(secret).verify(request.body ?? "", request.headers as Record<string, string>);
    return true;
  } catch (error) {
    if (error instanceof WebhookVerificationError) return false;
    throw error;
  }
}
