"""Recognises the errors after which a job must not be retried. A retry would either be useless, or run the function
of a step a second time.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import ParamSpec, TypeVar

from .errors import InvalidData, TooLarge, WiberError

P = ParamSpec("P")
T = TypeVar("T")
_INVALID = "_wiber_invalid"
#: Tells the step whose function runs here of a refusal, because that function can replace the error.
ON_REFUSAL: ContextVar[Callable[[], None]] = ContextVar("wiber.on_refusal", default=lambda: None)


def validating(make: Callable[P, T]) -> Callable[P, T]:
    """Decorates a function that builds a message or encodes a step's value. Marks its validation errors with
    `_INVALID`, so that `is_refusal` recognises them. The errors keep their classes.
    """

    @functools.wraps(make)
    def marking(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return make(*args, **kwargs)
        except (TypeError, ValueError, InvalidData, TooLarge) as error:
            vars(error)[_INVALID] = True
            ON_REFUSAL.get()()
            raise

    return marking


def _causes(error: BaseException) -> Iterator[BaseException]:
    pending, seen = list[BaseException | None]([error]), set[int]()
    while pending:
        if (cause := pending.pop()) is None or id(cause) in seen:
            continue
        seen.add(id(cause))
        pending.append(cause.__cause__)
        if type(cause).__name__ in ("ExceptionGroup", "BaseExceptionGroup"):
            pending += getattr(cause, "exceptions", ())
        yield cause


def own_causes(error: BaseException) -> Iterator[WiberError]:
    """Yields the library's errors among `error`, its causes, and the members of its exception groups."""
    return (cause for cause in _causes(error) if isinstance(cause, WiberError))


def is_refusal(error: BaseException) -> bool:
    """Returns whether a step failed because its value or one of its messages was refused, by the library or by the
    cluster.
    """
    is_invalid = any(_INVALID in vars(cause) for cause in _causes(error))
    return is_invalid or any(cause._is_final and not cause._join for cause in own_causes(error))
