"""Messages and records, and how they look in the line protocol."""

from __future__ import annotations

import base64
import copy
import hashlib
import itertools
import json
import math
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from datetime import datetime, timezone
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypedDict
from urllib.parse import quote, unquote

from . import tracing
from .errors import Refused, Seconds, seconds
from .finality import validating
from .notices import change_in, warn_once
from .trailer import fitted, notes_after, with_trailer

if TYPE_CHECKING:
    from typing_extensions import Unpack

GROUP = "workers"
TYPE, RESULT_TTL, JOB_NAME = "content-type", "result-ttl-ms", "job-name"
JOB_CALL = "job-call"
JSON_TYPE = "application/json"
#: Masked notes begin with this, which tells them from those of another job.
_NOTES_MAGIC = bytes(6)
MAX_BATCH = 1_000
#: A content type and a body.
Encoded = tuple[str, bytes]
_INVALID_NAME_TYPES = (type(None), bytes, dict, list, tuple, set)
_JSON = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_producers: dict[int, tuple[str, itertools.count[int]]] = {}


def new_id() -> str:
    """Returns a new message id in the format that the cluster deduplicates. A forked child counts as a new
    producer, so its ids differ from the parent's.
    """
    if os.getpid() not in _producers:
        _producers.clear()
        _producers[os.getpid()] = os.urandom(8).hex(), itertools.count(1)
    producer, numbers = _producers[os.getpid()]
    return f"{producer}-{next(numbers)}"


def word(value: object, what: str) -> str:
    if isinstance(value, _INVALID_NAME_TYPES) or not re.fullmatch(r"[^\s\x00-\x1f\x7f-\x9f]{1,256}", str(value)):
        raise ValueError(f"{what} has 1 to 256 characters, without white space or control characters: {value!r}")
    return str(value)


def label(text: object, what: str) -> str | None:
    """Checks the name of a job or a worker, or a version."""
    if text is None:
        return None
    if callable(text):
        raise TypeError(f"{what} is a text, not {text!r}; for a task, write task.name")
    if (
        isinstance(text, _INVALID_NAME_TYPES)
        or not re.fullmatch(r"[^\x00-\x1f\x7f-\x9f]+", str(text))
        or len(str(text).encode()) > 256
    ):
        raise ValueError(f"{what} has 1 to 256 bytes, without control characters: {text!r}")
    return str(text)


def printable(text: str) -> str:
    """Escapes control characters, which another program can put into the name of a job."""
    return text if text.isprintable() else "".join(of if of.isprintable() else repr(of)[1:-1] for of in text)


def is_pattern(topic: str) -> bool:
    return not {"*", ">"}.isdisjoint(topic.split("."))


def one_topic(topic: str) -> str:
    if is_pattern(word(topic, "a topic")):
        raise ValueError(f"{topic} is a pattern, which only `subscribe` takes")
    return topic


def required(text: object, what: str) -> str:
    if text == "" or isinstance(text, _INVALID_NAME_TYPES):
        raise ValueError(f"{what} is a number or a text that is not empty, not {text!r}")
    return quote(str(text), safe="/:=,*>")


def escaped(text: object, what: str) -> str | None:
    return None if text is None else required(text, what)


def ms(time: Seconds | None) -> int | None:
    return None if time is None else math.ceil(round(seconds(time) * 1000, 3))


def unix(time: datetime | None) -> str | None:
    return None if time is None else f"{time.timestamp():.6f}"


def line(*words: object, **options: object) -> bytes:
    """Builds a command line. `a_b=1` becomes `--a-b 1`. `True` produces an option without a value, and `None` or
    `False` omits the option.
    """
    for name, value in options.items():
        if value is not None and value is not False:
            words += (f"--{name.replace('_', '-')}", *(() if value is True else (value,)))
    return " ".join(map(str, words)).encode() + b"\n"


def settings(**values: object) -> dict[str, str]:
    given = {name: value for name, value in values.items() if value is not None}
    return {name: word(str(value).replace(" ", ""), name) for name, value in given.items()}


def refuse_others(options: Mapping[str, object], known: frozenset[str], what: str) -> None:
    if unknown := options.keys() - known:
        raise TypeError(f"{what} has no option {unknown.pop()!r}, only {sorted(known)}")


class Options(TypedDict, total=False):
    """The options of a message."""

    key: str | int | None
    """Orders the job and names its lane. In a topic, the message is the key's new value. Default: none."""
    id: str | int | None
    """Within ten minutes, and while it is delayed, a message with the same id is stored once. Default: a new one."""
    delay: Seconds | None
    """The message enters its topic after so many seconds. Default: at once."""
    at: datetime | None
    """The message enters its topic at this time. Default: at once."""
    ttl: Seconds | None
    """The record is deleted after so many seconds, even if it is a job that has not run. Default: no limit."""
    headers: Mapping[str, str] | None
    """Texts that travel beside the data. Default: none."""
    expect: int | None
    """It is stored only if the topic ends at this offset. Default: no condition."""
    expect_key: int | None
    """It is stored only if the key's value has this offset, or with 0, if it has none. Default: no condition."""
    ends_key: bool
    """It deletes the value of its key. Default: `False`."""


class JobOptions(Options, total=False):
    """The options of a job."""

    name: str | None
    """Says what kind of job this is. Handlers see it, and searches select by it. Default: its task's name, or none."""
    unique: str | int | None
    """Until this job has ended, another one with the same unique name is a duplicate. Default: none."""
    on_duplicate: Literal["keep", "replace"] | None
    """With "replace", a duplicate cancels the other job, or follows it if that has started. Default: "keep", which
    does not store the duplicate."""
    max_delay: Seconds | None
    """A replacement is due at most so many seconds after the first job of its series. Default: no limit."""
    priority: int | None
    """From -2 to 2. Within a lane, higher priorities start first. Default: 0."""
    max_deliveries: int | None
    """The attempts before the job is dead. Default: the limit of its task, or else of its queue."""
    tx: object
    """A database connection or session. The job becomes a row of `wiber.outbox`, and exists only if the transaction
    commits. Default: the job is stored at once."""


class Call(NamedTuple):
    """The call of a task function that is currently being turned into a job.

    It is passed in a context variable. If it were attached to the job's data, it could be lost when a subclass
    copies that data.
    """

    task: str
    notes: str
    trailer: bytes


CALL: ContextVar[Call | None] = ContextVar("wiber call", default=None)


def _masked(text: bytes, name: str | None, body: bytes) -> bytes:
    """Masks or unmasks the library's metadata about a task call, by XOR with a hash of the job's name and data.

    The metadata is sent in a trace header, which a program might copy to another job. That job has a different
    mask, so it cannot mistake the metadata for its own.
    """
    mask = hashlib.shake_256(f"{name}\n".encode() + body).digest(len(text))
    return (int.from_bytes(text, "big") ^ int.from_bytes(mask, "big")).to_bytes(len(text), "big")


def options_for_form(options: str, body: bytes, form: bytes) -> str:
    """Returns the options of a job's command for another form of its `body`, because the mask of its notes depends
    on the body.
    """
    headers = {name: unquote(value) for name, value in re.findall(r"--header (\S+?)=(\S*)", options)}
    if not (own := tracing.own_of(headers)):
        return options
    text = _masked(base64.urlsafe_b64decode(own), headers.get(JOB_NAME), body)
    remasked = base64.urlsafe_b64encode(_masked(text, headers.get(JOB_NAME), form)).decode()
    return options.replace(quote(own), quote(remasked))


def notes_of(job: Message | Record) -> str | None:
    if notes := notes_after(job.body if isinstance(job, Message) else job.text):
        return notes
    if JOB_CALL in job.headers or not (own := tracing.own_of(job.headers)):
        return job.headers.get(JOB_CALL)
    try:
        text = _masked(base64.urlsafe_b64decode(own), job.headers.get(JOB_NAME), job.body)
    except ValueError:
        # The header cannot be decoded, so it must be a truncated copy of another job's header. Ignore it.
        return None
    return (
        base64.urlsafe_b64encode(text[len(_NOTES_MAGIC) :]).decode().rstrip("=")
        if text.startswith(_NOTES_MAGIC)
        else None
    )


def encoded(data: Any, what: str) -> Encoded:
    if isinstance(data, bytes | bytearray | memoryview):
        return "application/octet-stream", bytes(data)
    if isinstance(data, Message):
        advice = "call task.enqueue(…), or give a schedule the arguments as a dict and job_name=task.name"
        raise TypeError(f"{what} cannot be a Message; {advice}")
    kind, text = ("text/plain", data) if isinstance(data, str) else (JSON_TYPE, _JSON.encode(data))
    if change := change_in(data):
        warn_once(f"in {what}, {change}; convert it first, or use a task, which rebuilds annotated types")
    return kind, text.encode()


def _text_in(body: bytes) -> str:
    """Decodes a body that arrived as Base64. A node uses Base64 for a large text with many control characters.
    Returns an empty string if the body is not UTF-8.
    """
    try:
        return body.decode()
    except UnicodeDecodeError:
        return ""


def decoded(content_type: str | None, text: str | None, binary: str | None) -> Any:
    """Decodes a body according to its content type. Returns `None` if there is no body."""
    kind, body = (content_type or "").split(";")[0], text if binary is None else base64.b64decode(binary)
    if body is not None and kind.endswith("json"):
        return json.loads(body.encode() if isinstance(body, str) else body)
    if isinstance(body, bytes) and (kind == "" or kind.startswith("text/")):
        body = _text_in(body) or body
    if not isinstance(body, str):
        return body
    if not (kind == "" or kind.startswith("text/")):
        return body.encode()
    try:
        return json.loads(body) if kind == "" and body.lstrip().startswith(("{", "[")) else body
    except ValueError:
        return body


def type_of(headers: Mapping[str, str]) -> str | None:
    return next((value for name, value in headers.items() if name.lower() == TYPE), None)


def joined(first: bytes, parts: Sequence[bytes]) -> bytes:
    """Returns `first`, followed by the commands of a batch's messages."""
    if len(parts) > MAX_BATCH:
        raise Refused(f"too_large: a batch has at most {MAX_BATCH} messages, not {len(parts)}")
    return first + b"".join(parts)


def needs_of(messages: Iterable[Message]) -> set[bytes]:
    return {message.declaration for message in messages if message.declaration}


def terms_of(options: JobOptions) -> bytes:
    """Returns the options that `ENQUEUE` has and `PUBLISH` lacks."""
    unique, on_duplicate = escaped(options.get("unique"), "a unique name"), options.get("on_duplicate")
    max_delay, priority, limit = ms(options.get("max_delay")), options.get("priority"), options.get("max_deliveries")
    if isinstance(options.get("unique"), bool):
        raise TypeError("unique is the name that duplicates share, such as 'report-May', and not True or False")
    if on_duplicate not in (None, "keep", "replace"):
        raise ValueError(f"on_duplicate is keep or replace, not {on_duplicate!r}")
    if on_duplicate == "replace" and not unique:
        raise ValueError("on_duplicate needs a unique name")
    if max_delay is not None and on_duplicate != "replace":
        raise ValueError('max_delay needs on_duplicate="replace"')
    if priority not in (None, -2, -1, 0, 1, 2):
        raise ValueError(f"a priority is a whole number from -2 to 2, not {priority!r}")
    if limit is not None and not (isinstance(limit, int) and limit >= 1):
        raise ValueError(f"max_deliveries is a whole number from 1 up, not {limit!r}")
    return line(
        "",
        unique=unique,
        on_duplicate=on_duplicate == "replace" and "replace",
        max_delay=max_delay,
        priority=int(priority) if priority else None,
        max_deliveries=limit and int(limit),
    )[:-1]


class Message:
    """A message for a batch. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""

    #: Stores the job by the rules of `Queue.enqueue`, which is passing it through an overridden `Client.abatch`.
    _enqueue: Callable[[], Any] | None = None

    @validating
    def __init__(self, topic: str, data: Any = None, **options: Unpack[Options]) -> None:
        refuse_others(options, Options.__optional_keys__, "a message")
        kind, self.body = encoded(data, f"the data for {topic}")
        self.topic = word(topic, "a topic")
        self.id = None if options.get("id") is None else word(options["id"], "an id")
        self.headers = {TYPE: kind, **tracing.headers(), **(options.get("headers") or {})}
        #: The command that declares the message's queue, if it is a job.
        self.declaration: bytes | None = None
        #: The options that only a job has.
        self.terms = b""
        #: The options as they were given, for `wiber.testing`.
        self._given: Mapping[str, Any] = options
        self._options = line(
            *header_options(self.headers),
            key=escaped(options.get("key"), "a key"),
            end_key=bool(options.get("ends_key")),
            delay=ms(options.get("delay")) or None,
            at=unix(options.get("at")),
            ttl=ms(options.get("ttl")),
            expect=None if options.get("expect") is None else word(options["expect"], "an offset"),
            expect_key=None if options.get("expect_key") is None else word(options["expect_key"], "an offset"),
        )[:-1]

    @property
    def size(self) -> int:
        """The approximate size of the message in a batch, in bytes, without its id."""
        return len(self.body) + len(self._options) + len(self.terms)

    def _in_form(self, body: bytes) -> Message:
        """Returns the message with `body`, which differs from its own body at most in the trailer."""
        if body == self.body:
            return self
        other = copy.copy(self)
        other.body = body
        other._options = options_for_form(self._options.decode(), self.body, body).encode()
        return other

    def _fitted(self, room: int) -> Message:
        """Returns a job without its trailer if its body has more than `room` bytes. Other messages have none."""
        if len(self.body) <= room or not self.declaration:
            return self
        return self._in_form(fitted(self.body, room, f"a job of {self.topic}"))

    def encode(self, id: str | None, is_sole: bool = False) -> bytes:
        """Returns the command that stores the message: `ENQUEUE` for a job, otherwise `PUBLISH`.

        With `is_sole`, a duplicate job makes the cluster refuse the whole batch.
        """
        words = f"{self.topic} {len(self.body)}{f' --id {id}' if id else ''} ".encode() + self._options
        if not self.declaration:
            return b"PUBLISH %b\n%b\n" % (words, self.body)
        keeping = b"" if RESULT_TTL in self.headers else b" --keep-result 0"
        return b"ENQUEUE %b%b%b\n%b\n" % (words, b" --sole" if is_sole else self.terms, keeping, self.body)


@validating
def job_message(queue: str, declaration: bytes, keep_result_ms: int | None, data: Any, options: JobOptions) -> Message:
    """Returns the message of a job."""
    refuse_others(options, JobOptions.__optional_keys__, "a job")
    rest: dict[str, Any] = {name: value for name, value in options.items() if name in Options.__optional_keys__}
    rest["headers"] = {**({RESULT_TTL: str(keep_result_ms)} if keep_result_ms else {}), **(rest.get("headers") or {})}
    if name := label(options.get("name"), "the name of a job"):
        rest["headers"][JOB_NAME] = name
    body = None
    if (call := CALL.get()) and call.task == name:
        # A subclass may have replaced the arguments with data that is not JSON.
        if call.trailer and isinstance(data, dict):
            body = with_trailer(encoded(data, f"the data for {queue}")[1], call.trailer)
        # Remove the library's own headers, because a handler may pass on the headers of its own job.
        headers = rest["headers"] = tracing.without_own(rest["headers"])
        headers.pop(JOB_CALL, None)
        if call.notes and rest.get("id") is None:
            headers[JOB_CALL] = call.notes
        elif call.notes:
            # The caller chose the id, so the same job with different metadata (`notes`) must still count as a
            # duplicate. So put the metadata into the trace header, the only header that the duplicate check ignores.
            text = _NOTES_MAGIC + base64.urlsafe_b64decode(f"{call.notes}==")
            body = body or encoded(data, f"the data for {queue}")[1]
            own = base64.urlsafe_b64encode(_masked(text, name, body)).decode()
            headers["traceparent"] = tracing.with_own((tracing.headers() | headers).get("traceparent", ""), own)
    message = Message(queue, data, **rest)
    message.body = body or message.body
    message.declaration, message.terms = declaration, terms_of(options) if options else b""
    message._given = options
    return message


def header_options(headers: Mapping[str, str]) -> list[str]:
    for name, value in headers.items():
        if not isinstance(value, str):
            warn_once(f"the header {name} of type {type(value).__name__} arrives as str; convert it first")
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
        self.text: str = fields["text"] or _text_in(base64.b64decode(fields.get("data", "")))

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self._fields["corrected_ts"], timezone.utc)

    @property
    def body(self) -> bytes:
        return base64.b64decode(self._fields["data"]) if "data" in self._fields else self.text.encode()

    @cached_property
    def data(self) -> Any:
        """The value that was sent. A message without a `content-type` is text, unless it is a JSON object or array."""
        return decoded(type_of(self.headers), self.text, self._fields.get("data"))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.topic} {self.offset} id={self.id!r} key={self.key!r}>"
