/**
 * Stores steps in memory, for test jobs from `makeJob`. The test supplies the outcome of each `job.wait` and
 * `job.join`.
 */

import { capturing } from "../connection/capture.js";
import { types } from "../forms/builtins.js";
import { described } from "../forms/describe.js";
import { JobCancelled, JobLost, Sleeping, WiberError } from "../forms/errors.js";
import { type Encoded, encoded, JOB_NAME, type Message } from "../forms/message.js";
import { DEFAULT_MAX_MESSAGE_BYTES, type Part } from "./batch.js";
import type { ChildFields, ReadChildren } from "./children.js";
import { fieldsOf, type JobProgress, type StepFields, storedValue } from "./records.js";
import { keyOf, type Piece, type StepStore } from "./step-store.js";

/** The outcomes that a test supplies, and its `AbortSignal`. `MadeJobOptions` describes each field. */
interface Supplied {
  steps?: Record<string, unknown>;
  signals?: Record<string, unknown>;
  children?: Record<string, readonly unknown[]>;
  signal?: AbortSignal;
}

function endOf(outcome: unknown): Partial<ChildFields> {
  if (outcome instanceof JobCancelled) return { state: "cancelled" };
  if (outcome instanceof JobLost) return { state: "lost" };
  if (types.isNativeError(outcome)) {
    const [error, error_kind] = described(outcome);
    return { state: "dead", error, error_cause: error.split("\n")[0], error_kind };
  }
  const { text, base64, content_type } = fieldsOf(encoded(outcome));
  return { state: "done", result: text, result_base64: base64, result_type: content_type };
}

export class InMemoryStepStore implements StepStore {
  readonly title = "the job";
  readonly maxMessageBytes = DEFAULT_MAX_MESSAGE_BYTES;
  readonly failingMs = 0;
  over: Error | undefined;
  readonly values: Record<string, unknown>;
  readonly reported: JobProgress[] = [];
  readonly messages: Message[] = [];
  readonly #steps = new Map<string, StepFields>();
  readonly #listed = new Map<string, Message[]>();
  readonly #signals: Map<string, unknown>;
  readonly #outcomes: Map<string, readonly unknown[]>;
  readonly #stop: AbortSignal | undefined;

  /**
   * `isTest` is false if the program called a task directly, as a plain function. Adding a message then throws,
   * because the message would be lost, unless it happens inside `capture()`.
   */
  constructor(
    { steps = {}, signals = {}, children = {}, signal }: Supplied,
    private readonly isTest: boolean,
  ) {
    this.values = { ...steps };
    for (const [name, value] of Object.entries(steps)) this.#steps.set(keyOf("step", name), fieldsOf(encoded(value)));
    this.#signals = new Map(Object.entries(signals));
    this.#outcomes = new Map(Object.entries(children));
    this.#stop = signal;
  }

  check(): void {
    this.over ??= this.#stop?.reason;
    if (this.over) throw this.over;
  }

  holdsJobsOf(): boolean {
    return this.isTest || capturing.messages !== undefined;
  }

  keep(message: Message): void {
    if (!this.holdsJobsOf())
      throw new WiberError("no worker runs this job, so it stores no further one; in a test, call it inside capture()");
    this.messages.push(message);
    capturing.messages?.push(message);
  }

  report(progress: JobProgress): void {
    this.reported.push(progress);
  }

  async load(): Promise<Map<string, StepFields>> {
    return this.#steps;
  }

  async save(name: string, value: Encoded, parts: Part[]): Promise<undefined> {
    for (const { message } of parts) this.keep(message);
    this.values[name] = storedValue(fieldsOf(value));
  }

  async wait(name: string): Promise<StepFields> {
    if (!this.#signals.has(name)) this.#sleep(name);
    return this.#signals.get(name) === null ? { state: "timed_out" } : fieldsOf(encoded(this.#signals.get(name)));
  }

  async list(name: string, { from, messages, hasMore, isDetached }: Piece): Promise<boolean> {
    const [listed, outcomes] = [(from > 0 && this.#listed.get(name)) || [], this.#outcomes.get(name)];
    listed.push(...messages);
    this.#listed.set(name, listed);
    for (const message of messages) this.keep(message);
    if (hasMore) return false;
    if (outcomes && outcomes.length !== listed.length)
      throw new RangeError(`the join ${name} lists ${listed.length} children, but makeJob has ${outcomes.length}`);
    if (!outcomes && !isDetached && listed.length > 0) this.#sleep(name);
    return true;
  }

  children(join: string): ReadChildren {
    const outcomes = this.#outcomes.get(join);
    const children = (this.#listed.get(join) ?? []).map(({ topic, id, headers }, position): ChildFields => {
      const child = { position, queue: topic, id: id ?? `${join}-${position}`, name: headers[JOB_NAME] ?? null };
      return { ...child, state: "waiting", error: null, ...(outcomes && endOf(outcomes[position])) };
    });
    const count = (state: string) => children.filter((child) => child.state === state).length;
    const ended = { done: count("done"), dead: count("dead"), cancelled: count("cancelled"), lost: count("lost") };
    return async () => ({ counts: { total: children.length, open: count("waiting"), ...ended }, children, next: null });
  }

  #sleep(name: string): never {
    this.over = new Sleeping(name);
    throw this.over;
  }
}
