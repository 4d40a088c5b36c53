"""A job as its handler sees it."""

from __future__ import annotations

import logging
import threading
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar, overload

from ..forms.errors import Defer, Reject, Seconds, TimedOut, WiberError, WorkerStopped, seconds
from ..forms.message import JOB_NAME, JobOptions, Message, Options, Record, printable
from .batch import Batch, Limits
from .children import Children
from .passage import CURRENT, Passage
from .step_requests import Link
from .steps import Join, Step, Wait, enclosing, listing, note_stray

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ..workers.queues import Queue
    from .children import TaskMessage

__all__ = ["CURRENT", "Job", "current_job"]
T = TypeVar("T")
#: The file, line and function of each call, the innermost first.
Stack = list[tuple[str, int, str]]
_MAX_PROGRESS_BYTES = 256


class Job(Record):
    """A delivered job. It runs at least once, so make its effects idempotent, for example by its `id`."""

    _limits = Limits()
    #: The way to the job's steps, while it is delivered.
    _link: Link | None = None
    #: The cluster and the user of its worker. A job in a unit test has none.
    _client_identity: object = None
    #: These two are made at their first use, so that a plain job pays nothing.
    _passage: Passage | None = None
    _finish: Batch | None = None
    #: For each step that has run and waits for room, the job's error if the attempt is stopped meanwhile.
    _unstored: dict[str, Reject] | None = None
    #: Where the handler was when it timed out.
    _stack: Stack | None = None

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
        self._read_stack: Callable[[], Stack] = list
        self._has_ended = self._is_of_task = False

    def check(self) -> None:
        """Raises if the handler should stop. A handler that is not `async` should call this from time to time."""
        if self._passage and self._passage.exit:
            raise self._passage.exit
        if self.stopped:
            raise self.stopped

    def sleep(self, time: Seconds) -> None:
        """Like `time.sleep`, but raises as soon as the handler should stop. To pause without occupying a worker,
        use `wait`.
        """
        self._signalled.wait(seconds(time))
        self.check()

    def enqueue(self, queue: Queue | Message, data: Any = None, **options: Unpack[JobOptions]) -> None:
        """Enqueues another job when the handler returns. The new job is stored in the same commit that finishes
        this job.

        Pass a queue and data, or `task.message(…)`. The new job can reuse this job's unique name. Inside a step,
        the new job is stored with the step instead. Raises `TooLarge` if the commit is full.
        """
        if isinstance(queue, Message) and data is None and not options:
            return self._add(queue)
        if isinstance(queue, Message) or hasattr(queue, "_task"):
            raise TypeError("for a task, write job.enqueue(task.options(…).message(…))")
        self._add(queue.message(data, **options))

    def publish(self, topic: str, data: Any = None, **options: Unpack[Options]) -> None:
        """Like `enqueue`, for a message to a topic."""
        self._add(Message(topic, data, **options))

    def step(self, name: str, function: Callable[[], T], *, returns: object = None) -> T:
        """Calls `function`, and stores its return value together with the jobs that it enqueues. Later runs skip
        the call and return the stored value.

        The value is converted to JSON and back, even in the first run. It is rebuilt as the type `returns`,
        which defaults to the function's return annotation. If the function raises, nothing is stored.
        """
        value: T = Step(self._ensure_passage(), name, function, returns).run()
        return value

    @overload
    async def astep(self, name: str, function: Callable[[], Awaitable[T]], *, returns: object = None) -> T: ...

    @overload
    async def astep(self, name: str, function: Callable[[], T], *, returns: object = None) -> T: ...

    async def astep(self, name: str, function: Callable[[], Any], *, returns: object = None) -> Any:
        """The `async` form of `step`. It awaits what the function returns, if that can be awaited."""
        return await Step(self._ensure_passage(), name, function, returns).arun()

    @overload
    def wait(self, name: str, timeout: None = None, *, returns: type[T]) -> T: ...

    @overload
    def wait(self, name: str, timeout: Seconds | None, *, returns: type[T]) -> T | None: ...

    @overload
    def wait(self, name: str, timeout: Seconds | None = None, *, returns: object = None) -> Any: ...

    def wait(self, name: str, timeout: Seconds | None = None, *, returns: object = None) -> Any:
        """Sleeps until `JobHandle.signal` sends this name. This run of the handler ends, and the handler later runs
        again from its first line.

        Returns the signal's data as the type `returns`, `True` for a signal without data, and `None` after the
        timeout.
        """
        return Wait(self._ensure_passage(), name, timeout, returns).run()

    @overload
    async def await_signal(self, name: str, timeout: None = None, *, returns: type[T]) -> T: ...

    @overload
    async def await_signal(self, name: str, timeout: Seconds | None, *, returns: type[T]) -> T | None: ...

    @overload
    async def await_signal(self, name: str, timeout: Seconds | None = None, *, returns: object = None) -> Any: ...

    async def await_signal(self, name: str, timeout: Seconds | None = None, *, returns: object = None) -> Any:
        """The `async` form of `wait`."""
        return await Wait(self._ensure_passage(), name, timeout, returns).arun()

    @overload
    def join(self, name: str, children: Iterable[TaskMessage[T]], *, wait: bool = True) -> Children[T]: ...

    @overload
    def join(self, name: str, children: Iterable[Message], *, wait: bool = True) -> Children: ...

    def join(self, name: str, children: Iterable[Message], *, wait: bool = True) -> Children:
        """Enqueues up to a million child jobs, built with `task.message(…)`, and sleeps until all have ended,
        successfully or not. Each child is enqueued only once.

        Every run of the handler must list the same children in the same order. With `wait=False`, the handler
        continues without sleeping, and the children can outlive this job.
        """
        return Join(self._ensure_passage(), name, wait).run(children)

    @overload
    async def ajoin(
        self, name: str, children: Iterable[TaskMessage[T]] | AsyncIterable[TaskMessage[T]], *, wait: bool = True
    ) -> Children[T]: ...

    @overload
    async def ajoin(
        self, name: str, children: Iterable[Message] | AsyncIterable[Message], *, wait: bool = True
    ) -> Children: ...

    async def ajoin(
        self, name: str, children: Iterable[Message] | AsyncIterable[Message], *, wait: bool = True
    ) -> Children:
        """The `async` form of `join`."""
        return await Join(self._ensure_passage(), name, wait).arun(children)

    def progress(self, fraction: float, text: str | None = None) -> None:
        """Reports the job's progress: a `fraction` from 0 to 1, and up to 256 bytes of text.

        The call does not block, so `async` handlers can use it too. The newest report is stored about once a
        second.
        """
        # Round first, because a sum of fractions can be a little above 1.
        if not 0 <= (rounded := round(float(fraction), 6)) <= 1:
            raise ValueError(f"progress is a number from 0 to 1, not {fraction!r}")
        cut = (text or "").encode(errors="replace")[:_MAX_PROGRESS_BYTES].decode(errors="ignore")
        self._report(rounded, cut or None)

    def _report(self, fraction: float, text: str | None) -> None:
        self._ensure_passage().report((fraction, text))

    def _ensure_passage(self) -> Passage:
        # Use `setdefault`, not an assignment, so that threads that race here all get the same `Passage`.
        passage: Passage = self._passage or vars(self).setdefault("_passage", Passage(self))
        return passage

    @property
    def _title(self) -> str:
        return printable(f"the job {self.id}{f' ({self.name})' if self.name else ''} of {self.topic}")

    def _add(self, message: Message) -> None:
        if step := enclosing(self):
            return step.add(message)
        if join := listing(self):
            return join.batch.add(message)
        self._add_to_finish(message)
        if self._passage:
            note_stray(self._passage, message)

    def _add_to_finish(self, message: Message) -> None:
        if not self._has_ended:
            finish: Batch = self._finish or vars(self).setdefault("_finish", Batch(self._limits, "the end of a job"))
            return finish.add(message)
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
            self._stack = self._read_stack() if isinstance(reason, TimedOut) else None
            self.stopped = reason
            self._signalled.set()
            self._notify()

    def _attempt_error(self, error: BaseException) -> BaseException:
        """Returns the error that ends the attempt. If the handler was stopped for exceeding `max_run`, the attempt
        fails. After any other stop, the result is normally `Defer(0)`, which returns the job to the queue
        without using up an attempt.
        """
        if not self.stopped:
            return error
        if isinstance(self.stopped, TimedOut | WorkerStopped) and (unstored := [*(self._unstored or {}).values()]):
            return unstored[0]
        return self.stopped if isinstance(self.stopped, TimedOut) else Defer(0)


def current_job() -> Job:
    """Returns the job whose attempt runs here. Raises `LookupError` outside of a handler."""
    if job := CURRENT.get(None):
        return job
    raise LookupError("no job runs in this thread or task; in a test, use `with wiber.testing.running():`")
