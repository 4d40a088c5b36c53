/** Carries the trace of a request into its job. OpenTelemetry registers itself globally, so it need not be imported. */

type Headers = Record<string, string>;

interface Span {
  end(): void;
  setStatus(status: { code: number; message: string }): void;
}

interface Api {
  context?: { active(): unknown };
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

const [CONSUMER, ERROR] = [4, 2];
const access = {
  set: (carrier: Headers, name: string, value: string) => Object.assign(carrier, { [name]: value }),
  get: (carrier: Headers, name: string) => carrier[name],
  keys: Object.keys,
};

const API = Symbol.for("opentelemetry.js.api.1");

function api(): Api {
  return Reflect.get(globalThis, API) ?? {};
}

/** Returns the headers of the current span. The cluster lets only these two differ in a repeated message. */
export function traceHeaders(): Headers | undefined {
  const [{ context, propagation }, found] = [api(), {}];
  if (!context) return undefined;
  propagation?.inject(context.active(), found, access);
  const { traceparent, tracestate }: Headers = found;
  return { ...(traceparent && { traceparent }), ...(tracestate && { tracestate }) };
}

export function inSpan(queue: string, id: string, headers: Headers, work: () => unknown): unknown {
  const { context, propagation, trace } = api();
  if (!(context && propagation && trace)) return work();
  const attributes = { "messaging.system": "wiber", "messaging.destination.name": queue, "messaging.message.id": id };
  const parent = propagation.extract(context.active(), headers, access);
  return trace
    .getTracer("wiber")
    .startActiveSpan(`process ${queue}`, { kind: CONSUMER, attributes }, parent, async (span) => {
      try {
        return await work();
      } catch (error) {
        span.setStatus({ code: ERROR, message: String(error) });
        throw error;
      } finally {
        span.end();
      }
    });
}
