/** Jobs that no worker has taken, for calling a handler directly. */

import { Batch } from "./batch.js";
import { type Enqueued, enqueuedOf } from "./capture.js";
import { Job } from "./job.js";
import { newId, refuseOthers } from "./line.js";
import { MadeSteps } from "./made-steps.js";
import { encoded, JOB_NAME, type Message } from "./message.js";
import type { JobProgress } from "./records.js";
import { Steps } from "./steps.js";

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
  /** The values of the steps that an earlier run has stored. By default each step runs. */
  steps?: Record<string, unknown>;
  /** The data for each wait, or `null` for its timeout. A wait without an entry throws `Sleeping`. */
  signals?: Record<string, unknown>;
  /** For each join, a result or an error for each child. A join without an entry throws `Sleeping`. */
  children?: Record<string, readonly unknown[]>;
}

/** A job for one run of a handler in a test. */
export interface MadeJob<Data = unknown> extends Job<Data> {
  /** The values of its steps. Give them to `makeJob` for the next run. */
  readonly steps: Record<string, unknown>;
  /** Its children, the jobs of its steps, and what `job.enqueue` and `job.publish` have added. */
  readonly enqueued: Enqueued[];
  /** Each call of `progress`. */
  readonly reported: JobProgress[];
}

/** Returns a job for a test of a handler or a task. Its data is encoded and decoded, as that of a real job is. */
export function makeJob<Data = null>(data?: Data, options: MadeJobOptions = {}): MadeJob<Data> {
  return newJob(data, options, true);
}

/** @internal */
export function newJob<Data>(data: Data | undefined, options: MadeJobOptions, isTest: boolean): MadeJob<Data> {
  const {
    queue = "test",
    id = newId(),
    key,
    name,
    headers,
    attempt = 1,
    steps: values,
    signals,
    children,
    ...rest
  } = options;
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
  const store = new MadeSteps({ steps: values, signals, children, signal }, isTest);
  const [steps, finish] = [new Steps(store), new Batch("the end of a job", store.maxMessageBytes)];
  const add = (message: Message) => {
    const { batch = finish } = steps;
    batch.add([{ message, id: message.id }]);
    if (batch === finish) store.keep(message);
  };
  const job = new Job<Data>(fields, { signal, stopping, isLastAttempt, add, steps: () => steps });
  const made = Object.assign(job, { steps: store.values, reported: store.reported, enqueued: [] });
  return Object.defineProperty(made, "enqueued", { get: () => store.messages.map(enqueuedOf) });
}
