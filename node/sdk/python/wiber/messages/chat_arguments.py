"""Checks the arguments of `Chat`, and writes them as the nodes read them."""

from __future__ import annotations

import json
import operator
from collections.abc import Iterable
from datetime import date
from typing import Any

from ..forms.message import JSON_TYPE, encoded, one_topic, required
from .people import check_person


def person_word(name: str) -> str:
    return required(check_person(name), "a person's name")


def checked_flag(value: object, name: str) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"{name} is True or False, not {value!r}")
    return value


def whole(number: int) -> int:
    if operator.index(number) < 0:
        raise ValueError(f"an offset or a limit is a whole number from 0 up, not {number!r}")
    return int(number)


def optional(number: int | None) -> int | None:
    return None if number is None else whole(number)


def cursor(after: str | None) -> str | None:
    """Checks `after`, which can be longer than `word` allows."""
    if after is not None and after.split() != [after]:
        raise ValueError(f"after takes the next_after of the previous page, not {after!r}")
    return after


def call_keys(topic: str, *, user: str | None, epoch: str | None, **numbers: int | None) -> dict[str, bytes]:
    """Returns the given keys of a call, with their values as JSON."""
    keys = {"channel": one_topic(topic), "user": None if user is None else check_person(user), "epoch": epoch}
    given = {**keys, **{name: optional(number) for name, number in numbers.items()}}
    return {name: as_json(value) for name, value in given.items() if value is not None}


def call_line(name: str, keys: dict[str, bytes]) -> bytes:
    return b"CALL %b {%b}\n" % (name.encode(), b",".join(b"%b:%b" % (as_json(key), of) for key, of in keys.items()))


def as_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode()


def data_json(topic: str, data: Any) -> bytes:
    if data is None or isinstance(data, str):
        return as_json(data)
    kind, body = encoded(data, f"the data for {topic}")
    if kind != JSON_TYPE:
        raise TypeError("a person sends a text or a JSON value, not bytes; store them elsewhere, and send their name")
    return body


def import_json(lines: Iterable[object]) -> bytes:
    def time_text(value: object) -> str:
        if not isinstance(value, date):
            raise TypeError(f"a line of an import has only JSON values and times, not {type(value).__name__}")
        return value.isoformat()

    return json.dumps(
        list(lines), ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=time_text
    ).encode()
