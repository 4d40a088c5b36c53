"""Queues: their settings, and the decorators that turn functions into their tasks and workers."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, overload

from ..forms.errors import Seconds
from ..forms.message import JOB_NAME, Message, line, ms, settings, word
from ..forms.notices import with_unit
from ..jobs.handle import JobHandle
from ..jobs.producer import Producer
from ..jobs.steering import Limit
from ..messages.client import Client
from .tasks import AsyncTask, Task, TaskDecorator, TaskOptions
from .worker import DECORATED, Handler, Worker, WorkerOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

P = ParamSpec("P")
T = TypeVar("T")


class Queue(Producer):
    """A job queue, created on first use. Settings that you omit keep their current values.

    A program's first enqueue or first worker applies only the settings that have changed in the code, so an
    operator's change survives a restart. Reads change no settings. Times are in seconds, and `"none"` removes a
    limit.

    Args:
        client: The client for the cluster. Default: a client for the address in `WIBER_ADDR`.
        order: With "key", jobs with the same key run one at a time, in order. Default: "none".
        max_deliveries: The number of attempts before a job is dead. Default: 10.
        backoff: The retry delays after the first failure, the second, and so on. The last delay repeats.
            Default: 1 s, 5 s, 30 s, 2 min, 10 min, 30 min, 1 h.
        jitter: Lengthens each retry delay by up to this fraction. Default: 0.25.
        ack_timeout: A job returns to the queue if its worker does not extend it within this time. Workers extend
            their jobs automatically, so this does not limit a handler's run time. Default: 30.
        on_exhausted: With "hold", a dead job blocks its key. Requires `order="key"`. Default: "dead_letter".
        lanes: How many leading parts of a key, up to 4, form the lane name. Lanes take turns. Default: 0 (one lane).
        rate: The maximum job starts per period across all workers, such as `10/s` or `500/15m`. Default: no limit.
        max_running: The maximum number of jobs that run at once across all workers. Default: no limit.
        lane_rate: Like `rate`, for each lane. Default: no limit.
        lane_max_running: Like `max_running`, for each lane. Default: no limit.
        keep_done: How long a job's data is kept after the job has ended. Default: an hour.
        keep_result: How long results are kept for jobs that this object enqueues. 0 stores none. Default: an hour.
    """

    def __init__(
        self,
        name: str,
        *,
        client: Client | None = None,
        order: Literal["key", "none"] | None = None,
        max_deliveries: int | None = None,
        backoff: Sequence[Seconds] | None = None,
        jitter: float | None = None,
        ack_timeout: Seconds | None = None,
        on_exhausted: Literal["dead_letter", "hold"] | None = None,
        lanes: int | None = None,
        rate: str | None = None,
        max_running: Limit = None,
        lane_rate: str | None = None,
        lane_max_running: Limit = None,
        keep_done: Seconds | None = None,
        keep_result: Seconds = 3600,
    ) -> None:
        self.name = word(name, "the name of a queue")
        self._client, self._keep_result_ms = client, ms(keep_result)
        given = settings(
            order=order,
            max_deliveries=max_deliveries,
            backoff=None if backoff is None else ",".join(str(ms(delay)) for delay in backoff or [0]),
            jitter=jitter,
            ack_timeout=ms(ack_timeout),
            on_exhausted=on_exhausted,
            lanes=lanes,
            rate=with_unit(rate),
            max_running=max_running,
            lane_rate=with_unit(lane_rate),
            lane_max_running=lane_max_running,
            keep_done=ms(keep_done),
        )
        self._declaration = line("QUEUE", self.name, **given)
        self._tasks: dict[str, Task[..., Any]] = {}

    @property
    def _queue_identity(self) -> object:
        """Returns a value that identifies the queue and its cluster. Two objects for the same queue return equal
        values.
        """
        return self.name, self._client and frozenset(self._client._addresses)

    def _typed(self, handle: JobHandle, message: Message) -> JobHandle:
        task = self._tasks.get(message.headers.get(JOB_NAME, ""))
        return task._typed(handle) if task else handle

    @overload
    def task(
        self, function: Callable[P, Coroutine[Any, Any, T]], /, **options: Unpack[TaskOptions]
    ) -> AsyncTask[P, T]: ...

    @overload
    def task(self, function: Callable[P, T], /, **options: Unpack[TaskOptions]) -> Task[P, T]: ...

    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> TaskDecorator: ...

    def task(self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
        """Turns a function into a `Task` of this queue. `python -m wiber work MODULE` runs the jobs of all tasks.

        The arguments and the result are sent as JSON, and converted back to their annotated types. See
        `TaskOptions` for the options.
        """

        def decorate(function: Callable[..., Any]) -> Task[..., Any]:
            return (AsyncTask if inspect.iscoroutinefunction(function) else Task)(self, function, options)

        return decorate if function is None else decorate(function)

    @overload
    def worker(self, handler: Handler, **options: Unpack[WorkerOptions]) -> Worker: ...

    @overload
    def worker(self, **options: Unpack[WorkerOptions]) -> Callable[[Handler], Worker]: ...

    def worker(self, handler: Handler | None = None, **options: Any) -> Worker | Callable[[Handler], Worker]:
        """Turns a function into a `Worker` that handles every job of this queue. `python -m wiber work MODULE` runs
        the worker.

        See `WorkerOptions` for the options. To run several functions on one queue, use `task`.
        """

        def decorate(handler: Handler) -> Worker:
            DECORATED.append(Worker(self, handler, **options))
            return DECORATED[-1]

        return decorate if handler is None else decorate(handler)

    def __repr__(self) -> str:
        return f"<Queue {self.name}>"
