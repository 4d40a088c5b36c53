"""Warns of calls that succeed, but deliver a different value than was sent."""

import functools
import logging
import re
from typing import Any

SCALARS = frozenset((str, int, float, bool, type(None)))
#: The name under which the program has imported this library.
LIBRARY = __name__.rsplit(".", 2)[0]
#: The library's layers, the lowest first.
LAYERS = "forms", "connections", "messages", "jobs", "workers"


@functools.lru_cache(maxsize=1024)
def warn_once(text: str) -> None:
    logging.getLogger("wiber").warning("%s", text)


def is_overridden(method: object) -> bool:
    """Returns whether a subclass or a patch has replaced a method of this library."""
    return not str(getattr(method, "__globals__", {}).get("__name__")).startswith(f"{LIBRARY}.")


def change_in(value: Any) -> str | None:
    """Describes the first part of `value` that changes type in a JSON round trip. `value` must not contain a cycle."""
    pending = [value]
    while pending:
        kind = type(part := pending.pop())
        if kind is list:
            pending += part
        elif kind is dict:
            for key in part:
                if type(key) is not str:
                    return f"a key of type {type(key).__name__} arrives as str"
            pending += part.values()
        elif kind not in SCALARS:
            arrives = next((base for base in (str, int, float, dict) if isinstance(part, base)), list)
            return f"a value of type {kind.__name__} arrives as {arrives.__name__}"
    return None


def with_unit(rate: str | None) -> str | None:
    """Adds the unit to a rate's period if it has none. A node would read a bare number as milliseconds, but this
    library's times are seconds.
    """
    if not re.fullmatch(r"\d+/\d+", bare := str(rate).replace(" ", "")):
        return rate
    warn_once(f'the period of the rate "{bare}" has no unit, and counts as seconds; write "{bare}s" or "{bare}ms"')
    return f"{bare}s"
