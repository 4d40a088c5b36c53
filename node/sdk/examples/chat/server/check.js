// The route POST /check: a word filter. Wiber asks it before it stores a user's message, edit or reaction.

import { readFileSync } from "node:fs";
import { Webhook, WebhookVerificationError } from "standardwebhooks";

const FORBIDDEN = /turnip/i;

const secret = readFileSync(process.env.WIBER_APP_CHECK_SECRET_FILE ?? ".data/check.secret", "utf8");
const webhook = new Webhook(secret.trim());

/**
 * @param {import("express").Request} request
 * @param {import("express").Response} response
 */
export function check(request, response) {
  try {
    const asked = webhook.verify(request.body ?? "", /** @type {Record<string, string>} */ (request.headers));
    const { data } = /** @type {{ data: unknown }} */ (asked);
    if (FORBIDDEN.test(JSON.stringify(data))) return response.status(403).json({ reason: "No turnips, please." });
    return response.end();
  } catch (error) {
    if (!(error instanceof WebhookVerificationError)) throw error;
    return response.status(401).end();
  }
}
