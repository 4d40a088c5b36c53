/**
 * Propagates the trace context from the code that enqueues a job to the job's handler. This module need not import
 * OpenTelemetry, because OpenTelemetry registers itself globally.
 */

import { withoutSentrySpans } from "./context.js";
import { described } from "./describe.js";
import { Defer } from "./errors.js";
import { GROUP } from "./line.js";

type Headers = Record<string, string>;

/** The fields of a new job that its producer span uses. */
interface Produced {
  readonly queue: string;
  readonly name: string | undefined;
  readonly headers: Headers;
}

/** The fields of a delivered job that its consumer span uses. */
interface Consumed {
  readonly topic: string;
  readonly id: string;
  readonly name: string | undefined;
  readonly attempt: number;
  readonly headers: Headers;
}

interface Span {
  end(): void;
  setAttribute(name: string, value: string): void;
  recordException(error: { name: string; message: string; stack: string }): void;
  setStatus(status: { code: number; message: string }): void;
}

interface Api {
  context?: {
    active(): { setValue(key: symbol, value: unknown): unknown };
    with<T>(context: unknown, work: () => T): T;
  };
  propagation?: {
    inject(context: unknown, carrier: Headers, setter: object): void;
    extract(context: unknown, carrier: Headers, getter: object): unknown;
  };
  trace?: {
    getTracer(name: string): {
      startActiveSpan<T>(name: string, options: object, context: unknown, work: (span: Span) => T): T;
    };
  };
}

const [PRODUCER, CONSUMER, ERROR] = [3, 4, 2];
const access = {
  set: (carrier: Headers, name: string, value: string) => Object.assign(carrier, { [name]: value }),
  get: (carrier: Headers, name: string) => carrier[name],
  keys: Object.keys,
};

const API = Symbol.for("opentelemetry.js.api.1");
const SUPPRESS = Symbol.for("OpenTelemetry SDK Context Key SUPPRESS_TRACING");

function api(): Api {
  return (globalThis as { [API]?: Api })[API] ?? {};
}

/**
 * Returns the `traceparent` and `tracestate` headers of the current span.
 *
 * Other trace headers are left out, because they could make a resend fail with an id conflict. When a message is
 * resent with the same id, only these two headers are allowed to differ.
 */
export function traceHeaders(): Headers | undefined {
  const [{ context, propagation }, found] = [api(), {}];
  if (!context) return undefined;
  propagation?.inject(context.active(), found, access);
  const { traceparent, tracestate }: Headers = found;
  return { ...(traceparent && { traceparent }), ...(tracestate && { tracestate }) };
}

/**
 * Runs `work` with OpenTelemetry and Sentry tracing suppressed, so that its database queries do not each create a
 * trace.
 */
export function untraced<T>(work: () => T): T {
  const { context } = api();
  return withoutSentrySpans(() => (context ? context.with(context.active().setValue(SUPPRESS, true), work) : work()));
}

export function isTracing(): boolean {
  return api().trace !== undefined;
}

/** Returns a span's attributes. Their names follow OpenTelemetry's messaging conventions. */
function attributesOf(operation: string, queue: string, name: string | undefined): object {
  return {
    "messaging.system": "wiber",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": queue,
    ...(name && { "messaging.wiber.job.name": name }),
  };
}

function noteError(span: Span, error: unknown): void {
  const [stack, name = "_OTHER"] = described(error);
  const [message = ""] = stack.split("\n", 1);
  span.setAttribute("error.type", name);
  span.recordException({ name, message, stack });
  span.setStatus({ code: ERROR, message });
}

export function inProducerSpan<T extends { id: string | undefined }>(
  { queue, name, headers }: Produced,
  operation: string,
  work: () => Promise<T>,
): Promise<T> {
  const { context, trace } = api();
  if (!(context && trace)) return work();
  const options = { kind: PRODUCER, attributes: attributesOf(operation, queue, name) };
  // True if `traceparent` came from the current span. Otherwise the program set the header itself, and it must not be
  // overwritten.
  const isOwn = headers.traceparent === traceHeaders()?.traceparent;
  return trace.getTracer("wiber").startActiveSpan(`${operation} ${queue}`, options, context.active(), async (span) => {
    try {
      if (isOwn) Object.assign(headers, traceHeaders());
      const made = await work();
      if (made.id) span.setAttribute("messaging.message.id", made.id);
      return made;
    } catch (error) {
      noteError(span, error);
      throw error;
    } finally {
      span.end();
    }
  });
}

/**
 * Runs `work`, a job's attempt, inside a consumer span. If the attempt fails, `work` returns the error instead of
 * throwing it.
 */
export function inConsumerSpan(job: Consumed, work: () => Promise<{ error: unknown } | undefined>): Promise<unknown> {
  const { context, propagation, trace } = api();
  if (!(context && propagation && trace)) return work();
  const attributes = {
    ...attributesOf("process", job.topic, job.name),
    "messaging.message.id": job.id,
    "messaging.consumer.group.name": GROUP,
    "messaging.wiber.job.attempt": job.attempt,
  };
  const [parent, options] = [
    propagation.extract(context.active(), job.headers, access),
    { kind: CONSUMER, attributes },
  ];
  return trace.getTracer("wiber").startActiveSpan(`process ${job.topic}`, options, parent, async (span) => {
    const failure = await work();
    if (failure && !(failure.error instanceof Defer)) noteError(span, failure.error);
    span.end();
  });
}
