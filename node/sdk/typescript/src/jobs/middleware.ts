/** Middleware: the program's code around each enqueue and each attempt. */

import { shared } from "../forms/copies.js";
import { WiberError } from "../forms/errors.js";
import type { Message } from "../forms/message.js";
import { Watched } from "../forms/time.js";
import { inProducerSpan, isTracing } from "../forms/tracing.js";
import type { Job } from "./job.js";

/** A job on its way to its queue. */
export interface NewJob {
  readonly queue: string;
  readonly name: string | undefined;
  /** The job's data. It is encoded already, so changing it does not affect the job. */
  readonly data: unknown;
  /** The job's headers. To change them, do so before calling `next`. The handler reads them as `job.headers`. */
  readonly headers: Record<string, string>;
}

/**
 * A hook that runs at least once when a job fails for the last time. The worker awaits it for up to 30 s. If the
 * job's worker has crashed or timed out, any worker of the queue runs the hook, and `error` is `JobCrashed`. If
 * `error` is `InvalidData`, `job.data` can be anything.
 */
export type DeadHook<Data = unknown> = (job: Job<Data>, error: Error) => unknown;

export interface Middleware {
  /**
   * Adding a middleware replaces an earlier middleware of the same name, so reloading a module does not add it
   * twice. By default a middleware has no name.
   */
  name?: string;
  /**
   * Wraps each enqueue. Call `next` once, or throw to refuse the job. If the job comes from `queue.message`,
   * `queue.enqueueMany` or `job.enqueue`, `next` resolves before the job is stored.
   */
  enqueue?(job: NewJob, next: () => Promise<void>): unknown;
  /**
   * Wraps each attempt. `next` runs the handler. If this method returns a value other than `undefined`, that value
   * becomes the job's result. To skip the handler, return a value without calling `next`. If this method neither
   * calls `next` nor returns a value, the attempt fails.
   *
   * `next` can also reject with `Defer` or `Sleeping`. These are not failures, so rethrow them.
   */
  attempt?(job: Job, next: () => Promise<unknown>): unknown;
  /** Runs at each job's last failure, after the hooks of its task and its worker. */
  onDead?: DeadHook;
}

/**
 * @internal The middleware in use. The list is replaced and never modified, so a running chain keeps the list that
 * it started with.
 */
export const installedMiddleware = shared<{ all: readonly Middleware[] }>("middleware", { all: [] });

/** Adds middleware to all queues and workers of the process. The first is outermost. Returns a function that removes it. */
export function use(middleware: Middleware): () => void {
  const methods = [middleware?.enqueue, middleware?.attempt, middleware?.onDead].filter(Boolean);
  if (methods.length === 0 || methods.some((method) => typeof method !== "function"))
    throw new TypeError("middleware is an object with at least one of the methods enqueue, attempt and onDead");
  const at = installedMiddleware.all.findIndex(
    (other) => other === middleware || (other.name && other.name === middleware.name),
  );
  installedMiddleware.all =
    at < 0 ? [...installedMiddleware.all, middleware] : installedMiddleware.all.with(at, middleware);
  return () => {
    installedMiddleware.all = installedMiddleware.all.filter((other) => other !== middleware);
  };
}

/** Runs one middleware. The middleware need neither await nor return the promise from `next`. */
async function layer<T>(outer: (next: () => Promise<T>) => unknown, inner: () => T | Promise<T>): Promise<unknown> {
  let last: Watched<T> | undefined;
  let hasFailed = false;
  const own = await outer(() => {
    [last, hasFailed] = [new Watched((resolve) => resolve((async () => inner())())), false];
    void last.onEnd((failure) => {
      if (failure) hasFailed = true;
    });
    return last;
  });
  if (!last && own === undefined) throw new WiberError("a middleware has not called next; end it with `return next()`");
  const isHandled = last?.isAwaited && (hasFailed || own !== undefined);
  const value = isHandled ? undefined : await last;
  return own === undefined ? value : own;
}

/** @internal */
export function aroundAttempt(
  job: Job,
  handler: (job: Job) => unknown,
  all = installedMiddleware.all,
  at = 0,
): unknown {
  const middleware = all[at];
  if (!middleware) return handler(job);
  const inner = () => aroundAttempt(job, handler, all, at + 1);
  return middleware.attempt ? layer((next) => middleware.attempt?.(job, next), inner) : inner();
}

/**
 * @internal Returns whether enqueues must pass through `aroundEnqueue`: tracing is on, or a middleware has an
 * `enqueue` method.
 */
export function watchesEnqueues(): boolean {
  return isTracing() || installedMiddleware.all.some((middleware) => middleware.enqueue);
}

/** @internal Calls `commit` inside the enqueue middleware and the producer's tracing span. */
export function aroundEnqueue<T extends { id: string | undefined }>(
  message: Message,
  operation: "send" | "create",
  commit: () => T | Promise<T>,
): Promise<T> {
  const { topic: queue, headers, given } = message;
  const job: NewJob = Object.freeze({ queue, name: given.options.name, data: given.data, headers });
  let committing: Promise<T> | undefined;
  let next = async () => {
    message.updateHeaders();
    committing = Promise.resolve(commit());
    await committing;
  };
  for (const middleware of installedMiddleware.all.toReversed()) {
    const inner = next;
    if (middleware.enqueue) next = async () => void (await layer((rest) => middleware.enqueue?.(job, rest), inner));
  }
  return inProducerSpan(job, operation, async () => {
    await next();
    if (!committing) throw new WiberError(`a job of ${queue} is not stored, because a middleware has not called next`);
    return committing;
  });
}
