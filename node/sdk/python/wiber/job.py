"""A job as its handler sees it."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from .errors import Defer, Seconds, TimedOut, WiberError, seconds
from .message import JOB_NAME, JobOptions, Message, Options, Record

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .queues import Queue


class Job(Record):
    """A delivered job. It runs at least once, so make its effects idempotent, for example by its `id`."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        self.attempt: int = fields["delivery"]
        """The number of this attempt, from 1."""
        self.is_last_attempt: bool = fields.get("last", False)
        """Whether the job is dead if this attempt fails."""
        self.name: str | None = self.headers.get(JOB_NAME)
        """The name that the job was enqueued with."""
        self.stopping = False
        """Whether the worker is shutting down. A long handler can save its work, and raise `Defer(0)`."""
        self.stopped: WiberError | None = None
        """Why the handler should stop: `JobCancelled`, `JobLost`, `TimedOut` or `WorkerStopped`. An `async` handler
        is also cancelled."""
        self._signalled = threading.Event()
        #: Tells the handler's task or process that `stopping` or `stopped` has changed.
        self._notify: Callable[[], object] = lambda: None
        self._messages: list[Message] = []
        self._has_ended = self._is_of_task = False

    def check(self) -> None:
        """Raises if the handler should stop. A plain handler calls this between its steps."""
        if self.stopped:
            raise self.stopped

    def sleep(self, time: Seconds) -> None:
        """Like `time.sleep`, but raises as soon as the handler should stop."""
        self._signalled.wait(seconds(time))
        self.check()

    def enqueue(self, queue: Queue | Message, data: Any = None, **options: Unpack[JobOptions]) -> None:
        """Adds a further job when the handler returns, in one commit with the end of this one.

        Pass a queue and data, or `task.message(…)`. The job can have the same unique name as this one.
        """
        if isinstance(queue, Message) and data is None and not options:
            return self._add(queue)
        if isinstance(queue, Message) or hasattr(queue, "_task"):
            raise TypeError("for a task, write job.enqueue(task.options(…).message(…))")
        self._add(queue.message(data, **options))

    def publish(self, topic: str, data: Any = None, **options: Unpack[Options]) -> None:
        """Like `enqueue`, for a message to a topic."""
        self._add(Message(topic, data, **options))

    @property
    def _title(self) -> str:
        return f"the job {self.id}{f' ({self.name})' if self.name else ''} of {self.topic}"

    def _add(self, message: Message) -> None:
        if not self._has_ended:
            return self._messages.append(message)
        problem = f"{self._title} has ended, so its message to {message.topic} is not stored; enqueue it directly"
        if self._is_of_task:
            raise RuntimeError(problem)
        logging.getLogger("wiber").warning("%s", problem)

    def _announce_shutdown(self) -> None:
        self.stopping = True
        if not self.stopped:
            self._notify()

    def _stop(self, reason: WiberError) -> None:
        if not self.stopped:
            self.stopped = reason
            self._signalled.set()
            self._notify()

    def _verdict(self, error: BaseException) -> BaseException:
        """Returns what a handler's error counts as. Of the reasons to stop it, only `max_run` is its own failure."""
        if not self.stopped:
            return error
        return self.stopped if isinstance(self.stopped, TimedOut) else Defer(0)


CURRENT: ContextVar[Job] = ContextVar("wiber.job")


def current_job() -> Job:
    """Returns the job whose attempt runs here. Raises `LookupError` outside of a handler."""
    if job := CURRENT.get(None):
        return job
    raise LookupError("no job runs in this thread or task; in a test, use `with wiber.testing.running():`")
