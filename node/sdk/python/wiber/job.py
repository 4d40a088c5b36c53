"""A job as its handler sees it."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .errors import Seconds, WiberError, seconds
from .message import JOB_NAME, JobOptions, Message, Options, Record

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .queues import Queue


class Job(Record):
    """A delivered job. It runs at least once, so make its effects idempotent, for example by its `id`."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        #: The number of this attempt, from 1.
        self.attempt: int = fields["delivery"]
        #: The name that the job was enqueued with.
        self.name: str | None = self.headers.get(JOB_NAME)
        #: Why the handler should stop: `JobCancelled`, `JobLost` or `TimedOut`. An `async` handler is also cancelled.
        self.stopped: WiberError | None = None
        self._stopping = threading.Event()
        self._interrupt: Callable[[], object] = lambda: None
        self._messages: list[Message] = []

    def check(self) -> None:
        """Raises if the handler should stop. A plain handler calls this between its steps."""
        if self.stopped:
            raise self.stopped

    def sleep(self, time: Seconds) -> None:
        """Like `time.sleep`, but raises as soon as the handler should stop."""
        self._stopping.wait(seconds(time))
        self.check()

    def enqueue(self, queue: Queue, data: Any = None, **options: Unpack[JobOptions]) -> None:
        """Adds a further job when the handler returns, in one commit with the end of this one.

        It can have the same unique name.
        """
        self._messages.append(queue.message(data, **options))

    def publish(self, topic: str, data: Any = None, **options: Unpack[Options]) -> None:
        """Like `enqueue`, for a message to a topic."""
        self._messages.append(Message(topic, data, **options))

    def _stop(self, reason: WiberError) -> None:
        if not self.stopped:
            self.stopped = reason
            self._stopping.set()
            self._interrupt()
