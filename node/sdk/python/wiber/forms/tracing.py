"""Creates spans that follow OpenTelemetry's messaging conventions, if OpenTelemetry is installed."""

from __future__ import annotations

import functools
import importlib.util
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, Protocol

from . import sentry
from .errors import Defer, Sleeping

MESSAGE_ID = "messaging.message.id"
#: A `traceparent` of a later version may have further fields. Tracers ignore them, and do not pass them on.
_LATER_VERSION, _OWN_FIELD = "fe-", "-wiber."


class TracedJob(Protocol):
    """The parts of a `Job` that its span needs."""

    topic: str
    id: str
    name: str | None
    attempt: int
    headers: dict[str, str]

    def _attempt_error(self, error: BaseException) -> BaseException: ...


@functools.cache
def _is_installed() -> bool:
    return all(importlib.util.find_spec(name) for name in ("opentelemetry", "opentelemetry.propagate"))


def headers() -> dict[str, str]:
    """Returns the `traceparent` and `tracestate` headers of the current span.

    Other tracing headers are omitted, because they would break deduplication: a resent message may differ from
    the original only in these two headers.
    """
    found: dict[str, str] = {}
    if _is_installed():
        from opentelemetry import propagate

        propagate.inject(found)
    return {name: found[name] for name in ("traceparent", "tracestate") if name in found}


def with_own(parent: str, own: str) -> str:
    """Appends a Wiber-specific field, `own`, to the value of a `traceparent` header. That value, `parent`, can be
    empty.
    """
    return (_LATER_VERSION + parent[3:] if parent.startswith("00-") else parent) + _OWN_FIELD + own


def own_of(headers: dict[str, str]) -> str:
    return str(headers.get("traceparent", "")).partition(_OWN_FIELD)[2]


def without_own(headers: dict[str, str]) -> dict[str, str]:
    if not own_of(headers):
        return headers
    others = dict(headers)
    if parent := others.pop("traceparent").partition(_OWN_FIELD)[0]:
        others["traceparent"] = f"00-{parent[3:]}" if parent.startswith(_LATER_VERSION) else parent
    return others


def _has_provider() -> bool:
    from opentelemetry import trace

    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


class _Span:
    """A context manager that starts a span and makes it current. Unlike OpenTelemetry's own context manager, it
    does not record control-flow exceptions, such as `Sleeping`, as failures.
    """

    def __init__(
        self, operation: str, topic: str | None, attributes: dict[str, Any], job: TracedJob | None = None
    ) -> None:
        from opentelemetry import propagate, trace

        attributes |= {
            "messaging.system": "wiber",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": topic,
        }
        self._job, self._parent = job, propagate.extract(without_own(job.headers)) if job else None
        creation = trace.get_current_span(self._parent).get_span_context()
        # Use a client span, not a producer span, for sending a batch. Each message of the batch carries the trace
        # context from its own creation, not the context of this span.
        sender = trace.SpanKind.CLIENT if attributes.get("messaging.batch.message_count") else trace.SpanKind.PRODUCER
        self._span = trace.get_tracer("wiber").start_span(
            f"{operation} {topic}" if topic else operation,
            self._parent,
            trace.SpanKind.CONSUMER if job else sender,
            {name: value for name, value in attributes.items() if value is not None},
            [trace.Link(creation)] if job and creation.is_valid else None,
        )

    def __enter__(self) -> Any:
        from opentelemetry import context, trace

        self._token = context.attach(trace.set_span_in_context(self._span, self._parent))
        return self._span

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        from opentelemetry import context, trace

        try:
            error = None if isinstance(error, Sleeping) else error
            error = self._job._attempt_error(error) if self._job and error is not None else error
            if error is not None and not isinstance(error, Defer):
                self._span.set_attribute("error.type", type(error).__qualname__)
                self._span.set_status(trace.StatusCode.ERROR, type(error).__qualname__)
                self._span.record_exception(error)
        finally:
            context.detach(self._token)
            self._span.end()


def producer(
    operation: str, topic: str | None, name: str | None = None, count: int | None = None
) -> AbstractContextManager[Any]:
    """Returns a context manager that yields the producer span, or yields `None` if tracing is off."""
    if not (_is_installed() and _has_provider()):
        return nullcontext()
    return _Span(operation, topic, {"messaging.wiber.job.name": name, "messaging.batch.message_count": count})


def consumer(job: TracedJob) -> AbstractContextManager[object]:
    if not (_is_installed() and ("traceparent" in without_own(job.headers) or _has_provider())):
        return nullcontext()
    attributes = {
        MESSAGE_ID: job.id,
        "messaging.consumer.group.name": "workers",
        "messaging.wiber.job.name": job.name,
        "messaging.wiber.job.attempt": job.attempt,
    }
    return _Span("process", job.topic, attributes, job)


@contextmanager
def suppressed() -> Iterator[None]:
    """Suppresses tracing inside the `with` block, so that OpenTelemetry and Sentry do not create a trace for each
    query.
    """
    with sentry.suppressed(), ExitStack() as stack:
        if _is_installed() and _has_provider():
            from opentelemetry import context, trace

            # Turn tracing off in two ways, because some instrumentations ignore `suppress_instrumentation`, and some
            # samplers ignore an unsampled parent span.
            parent = trace.set_span_in_context(trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=False)))
            stack.callback(context.detach, context.attach(context.set_value("suppress_instrumentation", True, parent)))
        yield
