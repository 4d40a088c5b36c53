/** What a worker does when the cluster refuses the messages of a finish or a step. Both follow the same rules. */

import type { Part } from "./batch.js";
import { Denied, OutcomeUnknown, Refused, Unavailable } from "./errors.js";
import { log } from "./log.js";

export const FULL_DISK = "disk is full";
const TAKEN = /^(id_conflict|already_stored|step_refused another message has the id)/;
const NO_ROOM = /^(topic_full|too_many|needs_|no_group|step_refused the open and dead jobs of the cluster)/;

export function isIdTaken(error: unknown): boolean {
  return error instanceof Refused && TAKEN.test(error.message);
}

/**
 * Returns whether the error, such as a full disk or a missing right, would also hit the next job. The worker then
 * waits.
 */
export function lacksRoom(error: unknown): boolean {
  if (error instanceof Refused) return NO_ROOM.test(error.message) || error instanceof Denied;
  return error instanceof Unavailable && error.message.includes(FULL_DISK);
}

/**
 * Returns whether a retry cannot succeed. That includes an unknown outcome: these requests are safe to repeat, so
 * their outcome is unknown only if an id has expired.
 */
export function isHopeless(error: unknown): boolean {
  return error instanceof OutcomeUnknown || (error instanceof Refused && /^(too_large|usage|bad_)/.test(error.code));
}

/**
 * Returns whether a child has the same id as another child or as its parent. A retry cannot fix that, because each
 * run must list the same children.
 */
export function repeatsId(parent: { topic: string; id: string }, children: Part[]): boolean {
  const named = [parent, ...children.map(({ message }) => message)].filter(({ id }) => id);
  return new Set(named.map(({ topic, id }) => `${topic} ${id}`)).size < named.length;
}

/** Removes the message whose id is taken, and logs that. Returns whether the error names such a message. */
export function leaveOut(title: string, parts: Part[], error: unknown): boolean {
  if (!(error instanceof Refused && isIdTaken(error))) return false;
  const [part] = parts.splice(error.index ?? placeOf(parts, error) ?? parts.length, 1);
  const write = error.code === "id_conflict" ? log.warn : log.info;
  if (part) write(`${title} leaves out a message to ${part.message.topic}: ${error.message}`);
  return part !== undefined;
}

function placeOf(parts: Part[], { code, message: text }: Refused): number | undefined {
  const named = / \(message (\d+)\)/.exec(text);
  if (named) return Number(named[1]);
  // Find the messages that the refusal can mean. Unless it names an id, only plain messages qualify: the cluster skips
  // a duplicate job, and does not refuse it.
  const canBeMeant = ({ id, message }: Part) =>
    id && (code === "id_conflict" ? text.startsWith(`id_conflict ${id}: `) : !message.declaration);
  return parts.filter(canBeMeant).length === 1 ? parts.findIndex(canBeMeant) : undefined;
}

/**
 * Returns whether the error means that the worker no longer has its job. A missing group means that only if it is
 * the group of the job's own `queue`. The missing queue could also be that of a job that the handler enqueues.
 */
export function endsDelivery(error: unknown, queue: string): boolean {
  if (!(error instanceof Refused)) return false;
  return ["receipt_expired", "cancelled"].includes(error.code) || error.message.startsWith(`no_group ${queue} `);
}
