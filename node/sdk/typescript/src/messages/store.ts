/** Stores messages and jobs, alone or in batches. */

import { capturing } from "../connection/capture.js";
import type { Cluster } from "../connection/cluster.js";
import { OutcomeUnknown } from "../forms/errors.js";
import { newId } from "../forms/line.js";
import { allReady, joined, MAX_BATCH, type Message } from "../forms/message.js";

/** The maximum size of a batch from `pieces`: half of the lowest limit that a node can have. */
export const PIECE_BYTES = 1 << 20;

/** The answer for one message. */
export interface Stored {
  id: string;
  duplicate: boolean;
  offset?: number;
  serial?: number;
  /** True if the job was written to an outbox, so it might not have reached the cluster yet. */
  isAhead?: boolean;
  /** The job is stored together with this step. */
  step?: { name: string; state: string };
}

function storedOf(text: string, sentId: string, isOwnId: boolean): Stored {
  if (!text.startsWith("OK enqueued ")) {
    const [, outcome, , offset] = text.split(" ");
    return { id: sentId, duplicate: outcome === "duplicate" && !isOwnId, offset: Number(offset) || undefined };
  }
  const { id, duplicate, serial } = JSON.parse(text.slice("OK enqueued ".length));
  // A job's serial number is twice its offset, unless the job is delayed.
  //
  // Do not report a duplicate if the library generated the id, because only a retry of this call can have stored it.
  const offset = serial % 2 === 0 ? serial / 2 : undefined;
  return { id, duplicate: duplicate && !(isOwnId && id === sentId), offset, serial };
}

/**
 * Stores the messages in one commit. With `refusesDuplicates`, the whole batch is refused if a job's id is already
 * known.
 */
export async function store(cluster: Cluster, messages: Message[], refusesDuplicates: boolean): Promise<Stored[]> {
  const preparing = allReady(messages);
  if (preparing) await preparing;
  const ids = messages.map((message) => message.id ?? newId());
  if (capturing.messages) {
    capturing.messages.push(...messages);
    return ids.map((id) => ({ id, duplicate: false }));
  }
  const first = ids.length > 1 ? `BATCH ${ids.length}\n` : "";
  const count = ids.length + (first ? 1 : 0);
  const isSole = (of: Message) => refusesDuplicates && of.id !== undefined && of.terms === "";
  const parts = messages.map((of, at) => of.encode(ids[at], isSole(of)));
  try {
    const { lines } = await cluster.ask(joined(first, parts), {
      count,
      changes: true,
      needs: messages.map((of) => of.declaration),
      stores: true,
    });
    return ids.map((id, at) => storedOf(lines[first ? at + 1 : at] ?? "", id, messages[at]?.id === undefined));
  } catch (error) {
    throw error instanceof OutcomeUnknown ? Object.assign(error, { ids }) : error;
  }
}

/**
 * Splits jobs into batches that fit a node's limits. A repeated id starts a new batch, because the ids in a batch
 * must be unique.
 */
export function* pieces(messages: Message[]): Generator<Message[]> {
  let [piece, bytes, ids] = [[] as Message[], 0, new Set<string | undefined>()];
  for (const message of messages) {
    if (piece.length === MAX_BATCH || (bytes > 0 && bytes + message.size > PIECE_BYTES) || ids.has(message.id)) {
      yield piece;
      [piece, bytes, ids] = [[], 0, new Set()];
    }
    piece.push(message);
    bytes += message.size;
    if (message.id !== undefined) ids.add(message.id);
  }
  if (piece.length > 0) yield piece;
}
