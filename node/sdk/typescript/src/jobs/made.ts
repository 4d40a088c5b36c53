/** Creates jobs in memory, so that a handler can be called directly, without a worker. */

import { type Enqueued, enqueuedOf } from "../connection/capture.js";
import { newId, refuseOthers } from "../forms/line.js";
import { encoded, JOB_NAME, type Message } from "../forms/message.js";
import { Batch } from "./batch.js";
import { Job } from "./job.js";
import { InMemoryStepStore } from "./made-steps.js";
import type { JobProgress } from "./records.js";
import { Steps } from "./steps.js";

export interface MadeJobOptions {
  /** The default is "test". */
  queue?: string;
  /** The default is a new id. */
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
  /** The step values from an earlier run, by step name. These steps do not run again. By default each step runs. */
  steps?: Record<string, unknown>;
  /**
   * The signal data for each wait, by name. `null` makes the wait time out. A wait without an entry throws
   * `Sleeping`.
   */
  signals?: Record<string, unknown>;
  /**
   * The outcomes of the child jobs, by the name of the call that waits for them: one result or error per child. A
   * call whose name is missing here throws `Sleeping`.
   */
  children?: Record<string, readonly unknown[]>;
}

/** A job for one run of a handler in a test. */
export interface MadeJob<Data = unknown> extends Job<Data> {
  /** The values that the job's steps have stored. To simulate the next run, pass them to `makeJob` as `steps`. */
  readonly steps: Record<string, unknown>;
  /**
   * Everything that the job has added: its children, the jobs enqueued in its steps, and the messages from
   * `job.enqueue` and `job.publish`.
   */
  readonly enqueued: Enqueued[];
  /** Each call of `progress`. */
  readonly reported: JobProgress[];
}

/** Returns a job for testing a handler or a task. `data` is encoded and decoded, just like a real job's data. */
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
  const store = new InMemoryStepStore({ steps: values, signals, children, signal }, isTest);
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
