/**
 * The child jobs that a parent job waits for. They are sent to the cluster in batches and read back in pages, so
 * even a million children need little memory.
 */

import { ResultMissing, WiberError } from "../forms/errors.js";
import { final } from "../forms/finality.js";
import { MAX_BATCH, Message } from "../forms/message.js";
import { PIECE_BYTES } from "../messages/store.js";
import { checkSize } from "./batch.js";
import { type ChildCounts, type JobFields, type JobStatus, outcomeOf, readable } from "./records.js";

/** The child jobs to pass to `join`. Create each with `task.message` or `queue.message`. */
export type ChildSource<Of extends Message = Message> = Iterable<Of> | AsyncIterable<Of>;

interface ChildFacts {
  /** The child's index in the list that was passed to `join`, starting at 0. */
  position: number;
  state: JobStatus;
  /** `queue` and `id` are `null` if the child was purged, or if the user lacks permission to read it. */
  queue: string | null;
  id: string | null;
  name: string | null;
  error: string | null;
}

export interface Child<Result = unknown> extends ChildFacts {
  /** `null` unless the child is done. */
  result: Result | null;
  /** Why a done child lacks its result. */
  resultMissing?: string;
  errorKind?: string;
}

/** @internal A child in the line protocol. */
export type ChildFields = ChildFacts & JobFields & { error_cause?: string };

/**
 * Prepares a child's fields for the error that is thrown in the parent job. The thrown error shows only the first
 * line of the child's `error`. So this function replaces `error` with the one line that states the cause.
 */
function forParent(child: ChildFields): JobFields {
  const advice = "a retry of the parent runs this child again";
  if (child.result_missing) return { ...child, result_missing: `${child.result_missing}; ${advice}` };
  if (child.state !== "dead") return child;
  return { ...child, error: child.error_cause || "it has crashed, or was retried or purged" };
}

/** @internal Reads the child jobs of one `join` call. Returns `null` if the job or that call is unknown. */
export type ReadChildren = (query: {
  from?: number;
  limit?: number;
}) => Promise<{ counts: ChildCounts; children: ChildFields[]; next: number | null; retry_due?: boolean } | null>;

/**
 * The children of a join, and their counts by state. `for await` yields each child, in the order they were passed
 * to `join`.
 */
export class Children<Result = unknown> implements ChildCounts {
  declare readonly total: number;
  /** The number of children that have not ended. */
  declare readonly open: number;
  declare readonly done: number;
  declare readonly dead: number;
  declare readonly cancelled: number;
  declare readonly lost: number;
  readonly #join: string;
  readonly #read: ReadChildren;
  readonly #isAwaited: boolean;

  /** @internal */
  constructor(join: string, counts: ChildCounts, read: ReadChildren, isAwaited = false) {
    Object.assign(this, counts);
    this.#join = join;
    this.#read = read;
    this.#isAwaited = isAwaited;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Child<Result>, void> {
    for await (const page of this.#pages()) {
      for (const child of page) {
        const { position, state, queue, id, name, error, result_missing: resultMissing, error_kind: errorKind } = child;
        const result = readable(child.result_type, child.result, child.result_base64) as Result;
        yield { position, state, queue, id, name, result, resultMissing, error, errorKind };
      }
    }
  }

  /**
   * Returns the results of all children. At the first child that has no result, throws `JobFailed`, `JobCancelled`,
   * `JobLost` or `ResultMissing`. If the parent's handler does not catch this error, the parent job is dead at
   * once. Retrying the parent then also reruns that child.
   */
  async results(): Promise<Result[]> {
    const results: Result[] = [];
    for await (const page of this.#pages()) for (const child of page) results.push(this.#outcome(child) as Result);
    return results;
  }

  #outcome(child: ChildFields): unknown {
    try {
      return outcomeOf(`the child ${child.position} of ${this.#join}`, this.#isAwaited ? forParent(child) : child);
    } catch (error) {
      throw this.#isAwaited && error instanceof WiberError ? final(error, this.#join) : error;
    }
  }

  async *#pages(): AsyncGenerator<ChildFields[]> {
    for (let from: number | null = 0; from !== null;) {
      const page: Awaited<ReturnType<ReadChildren>> = await this.#read({ from });
      if (!page) throw new ResultMissing(`the children of ${this.#join} have gone with their parent`);
      yield page.children;
      from = page.next;
    }
  }
}

/** @internal Splits the children into batches that fit a node's limits. Only the last batch can be empty. */
export async function* piecesOf(
  source: ChildSource,
  maxMessageBytes: number,
): AsyncGenerator<[messages: Message[], hasMore: boolean]> {
  const usage = "a join takes a list or a generator of jobs; make each with task.message or queue.message";
  if (!(Symbol.iterator in Object(source) || Symbol.asyncIterator in Object(source))) throw new TypeError(usage);
  let [piece, bytes] = [[] as Message[], 0];
  for await (const message of source) {
    if (!(message instanceof Message && message.declaration)) throw new TypeError(usage);
    checkSize(`a child in ${message.topic}`, message.bodyBytes, maxMessageBytes);
    if (piece.length === MAX_BATCH || (bytes > 0 && bytes + message.size > PIECE_BYTES)) {
      yield [piece, true];
      [piece, bytes] = [[], 0];
    }
    piece.push(message);
    bytes += message.size;
  }
  yield [piece, false];
}
