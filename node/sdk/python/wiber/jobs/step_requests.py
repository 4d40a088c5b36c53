"""The requests that a handler's steps send to the cluster.

Each request is plain data, so that different code can carry it out: the worker, the parent process of a handler
that runs in a child process, or a unit test.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Literal, NamedTuple

from ..forms.message import Encoded, Message

Kind = Literal["step", "wait", "join"]
#: A fraction and its text.
Report = tuple[float, str | None]


class Find(NamedTuple):
    """Asks what is stored about a step. The answer is `None` if the step has no stored outcome. The request is
    refused if the step cannot begin.
    """

    kind: Kind
    name: str


class Write(NamedTuple):
    """A `STEP` request. The answer is "stored", "known" or "sleeping"."""

    kind: Kind
    name: str
    options: dict[str, object]
    value: Encoded | None = None
    messages: Sequence[Message] = ()
    progress: Report | None = None

    @property
    def may_sleep(self) -> bool:
        return self.kind != "step" and not (self.options.get("more") or self.options.get("no_wait"))


class WriteProgress(NamedTuple):
    """Stores a progress report. The answer is true if the report need not be sent again."""

    progress: Report
    is_last: bool


class ReadChildren(NamedTuple):
    """Asks for a page of `CHILDREN`."""

    join: str
    position: int


StepRequest = Find | Write | WriteProgress | ReadChildren
#: Serves a request, on the library's loop.
Link = Callable[[StepRequest], Coroutine[Any, Any, Any]]
