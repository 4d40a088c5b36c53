"""Carries the trace of a request into its job, where OpenTelemetry is installed."""

import functools
import importlib.util
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext


@functools.cache
def _is_installed() -> bool:
    return all(importlib.util.find_spec(name) for name in ("opentelemetry", "opentelemetry.propagate"))


def headers() -> dict[str, str]:
    """Returns the headers of the current span. The cluster lets only these two differ in a repeated message."""
    found: dict[str, str] = {}
    if _is_installed():
        from opentelemetry import propagate

        propagate.inject(found)
    return {name: found[name] for name in ("traceparent", "tracestate") if name in found}


def span(queue: str, job_id: str, of_job: Mapping[str, str]) -> AbstractContextManager[object]:
    if not _is_installed():
        return nullcontext()
    from opentelemetry import propagate, trace

    attributes = {"messaging.system": "wiber", "messaging.destination.name": queue, "messaging.message.id": job_id}
    return trace.get_tracer("wiber").start_as_current_span(
        f"process {queue}", propagate.extract(of_job), trace.SpanKind.CONSUMER, attributes
    )
