"""Messages and records, and how they look in the line protocol."""

from __future__ import annotations

import base64
import itertools
import json
import math
import os
import re
from collections.abc import Mapping
from datetime import datetime, timezone
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypedDict
from urllib.parse import quote

from . import tracing
from .errors import Seconds, seconds

if TYPE_CHECKING:
    from typing_extensions import Unpack

TYPE = "content-type"
_NO_NAMES = (type(None), bytes, dict, list, tuple, set)
_producers: dict[int, tuple[str, itertools.count[int]]] = {}


def new_id() -> str:
    """Returns an id of the form that the cluster never stores twice. A forked child is another producer."""
    if os.getpid() not in _producers:
        _producers.clear()
        _producers[os.getpid()] = os.urandom(8).hex(), itertools.count(1)
    producer, numbers = _producers[os.getpid()]
    return f"{producer}-{next(numbers)}"


def word(value: object, what: str) -> str:
    if isinstance(value, _NO_NAMES) or not re.fullmatch(r"[^\s\x00-\x1f\x7f-\x9f]{1,256}", str(value)):
        raise ValueError(f"{what} has 1 to 256 characters, without white space or control characters: {value!r}")
    return str(value)


def is_pattern(topic: str) -> bool:
    return not {"*", ">"}.isdisjoint(topic.split("."))


def one_topic(topic: str) -> str:
    if is_pattern(word(topic, "a topic")):
        raise ValueError(f"{topic} is a pattern, which only `subscribe` takes")
    return topic


def required(text: object, what: str) -> str:
    if text == "" or isinstance(text, _NO_NAMES):
        raise ValueError(f"{what} is a number or a text that is not empty, not {text!r}")
    return quote(str(text), safe="/:=,*>")


def escaped(text: object, what: str) -> str | None:
    return None if text is None else required(text, what)


def ms(time: Seconds | None) -> int | None:
    return None if time is None else math.ceil(round(seconds(time) * 1000, 3))


def unix(time: datetime | None) -> str | None:
    return None if time is None else f"{time.timestamp():.6f}"


def line(*words: object, **options: object) -> bytes:
    """Returns a command. `a_b=1` becomes `--a-b 1`; `True` is an option without a value, and `None` none at all."""
    for name, value in options.items():
        if value is not None and value is not False:
            words += (f"--{name.replace('_', '-')}", *(() if value is True else (value,)))
    return " ".join(map(str, words)).encode() + b"\n"


class Options(TypedDict, total=False):
    """The options of a message."""

    #: Orders the job and names its lane. In a topic, the message is the key's new value.
    key: str | int | None
    #: Within ten minutes, and for as long as it is delayed, a message with the same id is stored once.
    id: str | int | None
    #: The message enters its topic after this time, or `at` a date.
    delay: Seconds | None
    at: datetime | None
    #: The record is deleted after this time, even if it is a job that has not run.
    ttl: Seconds | None
    headers: Mapping[str, str] | None
    #: It is stored only if the topic ends at this offset, or if the key's value has this one (0: it has none).
    expect: int | None
    expect_key: int | None
    #: It deletes the value of its key.
    ends_key: bool


class Message:
    """A message for a batch. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""

    def __init__(self, topic: str, data: Any = None, **options: Unpack[Options]) -> None:
        if unknown := options.keys() - Options.__optional_keys__:
            raise TypeError(f"a message has no option {unknown.pop()!r}, only {sorted(Options.__optional_keys__)}")
        if isinstance(data, bytes | bytearray | memoryview):
            kind, self.body = "application/octet-stream", bytes(data)
        elif isinstance(data, str):
            kind, self.body = "text/plain", data.encode()
        else:
            text = json.dumps(data, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
            kind, self.body = "application/json", text.encode()
        self.topic = word(topic, "a topic")
        self.id = None if options.get("id") is None else word(options["id"], "an id")
        self.headers = {TYPE: kind, **tracing.headers(), **(options.get("headers") or {})}
        #: The command that declares the message's queue, if it is a job.
        self.declaration: bytes | None = None
        self._options = {
            "key": escaped(options.get("key"), "a key"),
            "end_key": bool(options.get("ends_key")),
            "delay": ms(options.get("delay")) or None,
            "at": unix(options.get("at")),
            "ttl": ms(options.get("ttl")),
            "expect": None if options.get("expect") is None else word(options["expect"], "an offset"),
            "expect_key": None if options.get("expect_key") is None else word(options["expect_key"], "an offset"),
        }
        self._header_options = header_options(self.headers)

    def encode(self, id: str | None) -> bytes:
        command = line("PUBLISH", self.topic, len(self.body), *self._header_options, id=id, **self._options)
        return command + self.body + b"\n"


def header_options(headers: Mapping[str, str]) -> list[str]:
    for name in headers:
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", name):
            raise ValueError(f"the name of a header has 1 to 64 of A-Z a-z 0-9 . _ -, not {name!r}")
    return [f"--header {name}={quote(str(value))}" for name, value in headers.items()]


class Record:
    """A stored message."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self._fields = fields
        self.topic: str = fields["topic"]
        self.id: str = fields["id"]
        self.offset: int = fields["offset"]
        #: It rises along the one log of all topics, so it is the position in a pattern.
        self.logical_time: int = fields["logical_time"]
        self.key: str | None = fields.get("key")
        self.ends_key: bool = fields.get("ends_key", False)
        self.headers: dict[str, str] = fields.get("headers", {})
        self.text: str = fields["text"]

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self._fields["corrected_ts"], timezone.utc)

    @property
    def body(self) -> bytes:
        return base64.b64decode(self._fields["data"]) if "data" in self._fields else self.text.encode()

    @cached_property
    def data(self) -> Any:
        """The value that was sent. A message without a `content-type` is text, unless it is a JSON object or array."""
        kind = next((value for name, value in self.headers.items() if name.lower() == TYPE), "").split(";")[0]
        if kind.endswith("json"):
            return json.loads(self.body)
        if "data" in self._fields or not (kind == "" or kind.startswith("text/")):
            return self.body
        try:
            return json.loads(self.text) if kind == "" and self.text.lstrip().startswith(("{", "[")) else self.text
        except ValueError:
            return self.text

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.topic} {self.offset} id={self.id!r} key={self.key!r}>"
