"""Sentry integration: gives each attempt its own Sentry scope, and reports dead jobs. Does nothing unless the
program imports `sentry_sdk`.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Any


def fork_scopes(source: Context, target: Context) -> None:
    """Gives an attempt its own copies of Sentry's scopes, which Sentry changes in place. The copies keep the
    program's tags.
    """
    scope: Any = getattr(sys.modules.get("sentry_sdk"), "Scope", None)
    if hasattr(scope, "set_isolation_scope"):
        target.run(scope.set_isolation_scope, source.run(scope.get_isolation_scope).fork())
        target.run(scope.set_current_scope, source.run(scope.get_current_scope).fork())


def capture_logged(error: BaseException, extra: dict[str, Any]) -> None:
    """Sends a logged error to Sentry, unless Sentry's SDK already reports it automatically.

    Up to version 2, the SDK reports every logged error. Later versions report logged errors only if
    `event_level` is set.
    """
    sdk: Any = sys.modules.get("sentry_sdk")
    if getattr(sdk, "VERSION", "0.").startswith(("0.", "1.", "2.")):
        return
    if not getattr(sdk.get_client().get_integration("logging"), "_event_handler", None):
        sdk.capture_exception(error, extras=extra)


@contextmanager
def suppressed() -> Iterator[None]:
    """Drops all spans, whatever the program's sampler says, by giving them an unsampled parent. Errors are still sent."""
    traces = sys.modules.get("sentry_sdk.traces")
    # If this version of Sentry has neither class, nothing needs suppressing: such versions do not trace a query that
    # has no parent span.
    parent = getattr(traces, "NoOpStreamedSpan", None) or getattr(traces, "NoOpSpan", None)
    if parent and (new_scope := getattr(sys.modules["sentry_sdk"], "new_scope", None)):
        with new_scope() as scope, parent(scope=scope):
            yield
    else:
        yield
