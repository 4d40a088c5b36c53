/** Jobs that no worker has taken, for calling a handler directly. */

import { capturing } from "./capture.js";
import { WiberError } from "./errors.js";
import { Job } from "./job.js";
import { newId, refuseOthers } from "./line.js";
import { encoded, JOB_NAME, type Message } from "./message.js";

export interface MadeJobOptions {
  /** The default is "test". */
  queue?: string;
  /** The default is a new one. */
  id?: string;
  /** The default is none. */
  key?: string;
  /** The default is none. */
  name?: string;
  /** The default is none. */
  headers?: Record<string, string>;
  /** The default is 1. */
  attempt?: number;
  /** The default is `false`. */
  isLastAttempt?: boolean;
  /** The default is `false`. */
  stopping?: boolean;
  /** The default never aborts. */
  signal?: AbortSignal;
}

function add(message: Message): void {
  if (!capturing.messages)
    throw new WiberError("no worker runs this job, so it stores no further one; in a test, call it inside capture()");
  capturing.messages.push(message);
}

/** Returns a job for a test of a handler or a task. Its data is encoded and decoded, as that of a real job is. */
export function makeJob<Data = null>(data?: Data, options: MadeJobOptions = {}): Job<Data> {
  const { queue = "test", id = newId(), key, name, headers, attempt = 1, ...rest } = options;
  const { isLastAttempt = false, stopping = false, signal = new AbortController().signal, ...others } = rest;
  refuseOthers(others, "a job");
  const [type, body] = encoded(data);
  const place = { topic: queue, offset: 1, logical_time: 1, log_index: 1, corrected_ts: Date.now() / 1_000 };
  const content = {
    text: Buffer.from(body).toString(),
    data: typeof body === "string" ? undefined : Buffer.from(body).toString("base64"),
    headers: { "content-type": type, ...(name && { [JOB_NAME]: name }), ...headers },
  };
  const fields = { ...place, ...content, id, key, delivery: attempt, receipt: "", ack_timeout_ms: 0 };
  return new Job(fields, { signal, stopping, isLastAttempt, add });
}
