"""Represents a sequence of calls as data, so that it can be replayed, slowed down and shortened.

Calls contain placeholders. `@@` is replaced by a name that is unique to each run of the script. Durations are
given in ticks, and a replay slows down by using longer ticks.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal

Fields = dict[str, Any]
HOUR_NS = 3600 * 10**9
CONNECT = 'CONNECT {"verbose":false,"headers":true,"no_responders":true}'


def ticks(count: float, form: Literal["ns", "text", "from now"] = "ns") -> str:
    """Returns a placeholder for `count` ticks. `form` selects its replacement: a JSON number of nanoseconds, a Go
    duration, or a point in time.
    """
    return f"<{count} ticks {form}>"


def fill(text: str, name: str, tick_s: float) -> str:
    """Replaces the placeholders."""

    def moment(match: re.Match[str]) -> str:
        return f"{datetime.now(UTC) + timedelta(seconds=float(match[1]) * tick_s):%Y-%m-%dT%H:%M:%S.%fZ}"

    text = re.sub(r'"<([\d.]+) ticks ns>"', lambda match: str(round(float(match[1]) * tick_s * 1e9)), text)
    text = re.sub(r"<([\d.]+) ticks text>", lambda match: f"{float(match[1]) * tick_s:g}s", text)
    return re.sub(r"<([\d.]+) ticks from now>", moment, text).replace("@@", name)


@dataclass(frozen=True)
class Publish:
    """A call that publishes a message, then waits for `answers` messages or a final status. If `reply` is None, a
    new inbox is used as the reply subject.
    """

    subject: str
    body: str = ""
    headers: tuple[str, ...] = ()
    answers: int = 1
    reply: str | None = None


@dataclass(frozen=True)
class Ack:
    """An answer to a delivery. `delivery` is an index into all deliveries so far, modulo their number."""

    delivery: int
    body: str


@dataclass(frozen=True)
class Line:
    """A call that sends a raw protocol line, then waits for `answers` messages."""

    text: str
    answers: int = 0


@dataclass(frozen=True)
class Wait:
    """A pause that lets the servers' timers expire."""

    ticks: float


Call = Publish | Ack | Line | Wait


@dataclass
class Script:
    """The calls of one connection. The state of `stream` and its consumers is compared after each call."""

    title: str
    stream: str | None = "S@@"
    connect: str = CONNECT
    calls: list[Call] = field(default_factory=list)

    def ask(
        self,
        subject: str,
        body: object = "",
        headers: Mapping[str, object] | None = None,
        answers: int = 1,
        reply: str | None = None,
    ) -> None:
        lines = tuple(f"{key}: {value}" for key, value in (headers or {}).items())
        self.calls.append(Publish(subject, body if isinstance(body, str) else json.dumps(body), lines, answers, reply))

    def api(self, call: str, body: object = "", answers: int = 1) -> None:
        self.ask(f"$JS.API.{call}", body, answers=answers)

    def subscribe(self, subject: str, answers: int = 0) -> None:
        self.calls.append(Line(f"SUB {subject} {subject.split()[0]}", answers))

    def ack(self, delivery: int, body: str = "") -> None:
        self.calls.append(Ack(delivery, body))
