/** Collects jobs instead of storing them, for tests without a cluster. */

import { shared } from "../forms/copies.js";
import { WiberError } from "../forms/errors.js";
import { decoded, JOB_NAME, type JobOptions, type Message, typeOf } from "../forms/message.js";

/** A captured job or message. For a message, `queue` is the topic. */
export interface Enqueued {
  queue: string;
  name: string | undefined;
  /** The data as the handler would receive it. */
  data: unknown;
  /** The options from the call and from the task. `headers` also includes the headers that middleware added. */
  options: Omit<JobOptions, "name">;
}

/** @internal The state of `capture`. `messages` is set only during a capture. */
export const capturing = shared<{ messages?: Message[] }>("capture", {});

/** @internal */
export function refuseWhileCapturing(): void {
  if (capturing.messages) throw new WiberError("no cluster is asked during capture(); use temporaryCluster for this");
}

/** @internal */
export function enqueuedOf({ topic, headers, body, given }: Message): Enqueued {
  const [type, bytes] = [typeOf(headers), Buffer.from(body)];
  const own = Object.entries(headers).filter(([name]) => !/^(content-type|result-ttl-ms|job-(name|data))$/.test(name));
  const options = { ...given.options, name: undefined, headers: own.length > 0 ? Object.fromEntries(own) : undefined };
  return {
    queue: topic,
    name: headers[JOB_NAME],
    data: type === "application/octet-stream" ? bytes : decoded(type, bytes.toString()),
    options: Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)),
  };
}

/**
 * Runs `work`, and returns the jobs and messages that the process enqueued or published while `work` ran. Nothing
 * is stored, and any other request to a cluster throws. The capture affects the whole process, so the tests in a
 * file must not run concurrently.
 */
export async function capture(work: () => unknown): Promise<Enqueued[]> {
  if (capturing.messages) throw new WiberError("another capture() is running; await it, and run such tests in turn");
  const messages: Message[] = [];
  capturing.messages = messages;
  try {
    await work();
    await Promise.all(messages.map((message) => message.ready));
    return messages.map(enqueuedOf);
  } finally {
    capturing.messages = undefined;
  }
}
