/**
 * Runs each attempt in its own async context, and reports errors to Sentry. Sentry's SDK is found through the
 * global that it registers.
 */

import { hooks } from "./builtins.js";

interface Scope {
  setSDKProcessingMetadata(data: object): void;
  captureException(error: unknown, hint: object): void;
  getClient(): { flush(timeoutMs: number): PromiseLike<unknown> } | undefined;
}

interface Sentry {
  suppressTracing?<T>(work: () => T): T;
  withScope<T>(work: (scope: Scope) => T): T;
  withIsolationScope<T>(work: () => T): T;
  getCurrentScope(): Scope;
}

type Carrier = { version: string } & Record<string, { acs?: Sentry }>;

const FLUSH_MS = 2_000;
/**
 * The async context that was current when the library was loaded. Each job's context derives from this root. The
 * worker's own context is unsuitable, because a worker can be created inside a request.
 */
const root = new hooks.AsyncResource("wiber");
// Mark the resource as destroyed, so that Jest does not list it as an open handle. It stays usable.
root.emitDestroy();
const newResource = () => new hooks.AsyncResource("wiber.attempt");

function sentry(): Sentry | undefined {
  const all = (globalThis as { __SENTRY__?: Carrier }).__SENTRY__;
  return all?.[all.version]?.acs;
}

/**
 * Runs `work` in a new async context. Values that `work` sets with `AsyncLocalStorage.enterWith` or
 * `Sentry.setUser` then do not leak into other jobs.
 */
export function inFreshContext<T>(work: () => T): T {
  const resource = root.runInAsyncScope(newResource);
  const tracker = sentry();
  return resource.runInAsyncScope(tracker ? () => tracker.withIsolationScope(work) : work);
}

/**
 * Runs `work` without Sentry spans, like `Sentry.suppressTracing`. If the program has not started Sentry, just runs
 * `work`.
 */
export function withoutSentrySpans<T>(work: () => T): T {
  const tracker = sentry();
  if (!tracker) return work();
  if (tracker.suppressTracing) return tracker.suppressTracing(work);
  return tracker.withScope((scope) => {
    scope.setSDKProcessingMetadata({ __SENTRY_SUPPRESS_TRACING__: true });
    return work();
  });
}

/**
 * Sends an error to Sentry, if the program has started Sentry. Waits until it is sent, because the process may be
 * about to exit.
 */
export async function reportToSentry(error: Error, tags: Record<string, string | number | undefined>): Promise<void> {
  const scope = sentry()?.getCurrentScope();
  scope?.captureException(error, { mechanism: { type: "wiber", handled: false }, captureContext: { tags } });
  await scope?.getClient()?.flush(FLUSH_MS);
}
