/**
 * Classifies the errors that a worker receives when the cluster refuses the messages of a step, or of the request
 * that finishes a job. The same rules apply to both.
 */

import { Denied, OutcomeUnknown, Refused, Unavailable } from "../forms/errors.js";
import { log } from "../forms/log.js";
import type { Part } from "../jobs/batch.js";

export const FULL_DISK = "disk is full";
const TAKEN = /^(id_conflict|already_stored|step_refused another message has the id)/;
const NO_ROOM = /^(topic_full|too_many|no_group|step_refused the open and dead jobs of the cluster)/;

export function isIdTaken(error: unknown): boolean {
  return error instanceof Refused && TAKEN.test(error.message);
}

/**
 * Returns whether the error would hit any job, not just this one, as a full disk or a missing permission does. If
 * so, the worker waits instead of failing the job.
 */
export function affectsAllJobs(error: unknown): boolean {
  if (error instanceof Refused) return NO_ROOM.test(error.message) || error instanceof Denied;
  return error instanceof Unavailable && error.message.includes(FULL_DISK);
}

/**
 * Returns whether retrying the request cannot succeed.
 *
 * That includes `OutcomeUnknown`. A request that finishes a job or stores a step is safe to repeat, so it gets that
 * error only once the cluster has forgotten one of its message ids.
 */
export function isPermanentFailure(error: unknown): boolean {
  return error instanceof OutcomeUnknown || (error instanceof Refused && /^(too_large|usage|bad_)/.test(error.code));
}

/**
 * Returns whether a child job has the same id as a sibling or as its parent. Retrying the parent cannot fix that,
 * because every run of it must create the same children.
 */
export function repeatsId(parent: { topic: string; id: string }, children: Part[]): boolean {
  const named = [parent, ...children.map(({ message }) => message)].filter(({ id }) => id);
  return new Set(named.map(({ topic, id }) => `${topic} ${id}`)).size < named.length;
}

/**
 * If `error` says that a message's id is already in use, removes that message from `parts` and logs the removal.
 * Returns whether a message was removed.
 */
export function leaveOut(title: string, parts: Part[], error: unknown): boolean {
  if (!(error instanceof Refused && isIdTaken(error))) return false;
  const [part] = parts.splice(error.index ?? refusedPartIndex(parts, error) ?? parts.length, 1);
  const write = error.code === "id_conflict" ? log.warn : log.info;
  if (part) write(`${title} leaves out a message to ${part.message.topic}: ${error.message}`);
  return part !== undefined;
}

function refusedPartIndex(parts: Part[], { code, message: text }: Refused): number | undefined {
  const named = / \(message (\d+)\)/.exec(text);
  if (named) return Number(named[1]);
  // Find the messages that could have caused the refusal. An `id_conflict` error names the message's id. For other
  // errors, rule out jobs, because the cluster skips a duplicate job instead of refusing it.
  const canBeMeant = ({ id, message }: Part) =>
    id && (code === "id_conflict" ? text.startsWith(`id_conflict ${id}: `) : !message.declaration);
  return parts.filter(canBeMeant).length === 1 ? parts.findIndex(canBeMeant) : undefined;
}

/**
 * Returns whether the error means that the worker has lost its job. `no_group` counts only if it names the job's
 * own `queue`, because it can also refer to a queue that the handler enqueues to.
 */
export function endsDelivery(error: unknown, queue: string): boolean {
  if (!(error instanceof Refused)) return false;
  return ["receipt_expired", "cancelled"].includes(error.code) || error.message.startsWith(`no_group ${queue} `);
}
