"""Queues: their settings, their jobs, lanes and schedules."""

from __future__ import annotations

import copy
import inspect
import os
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import ExitStack
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, overload

from . import middleware, tracing
from .client import Client
from .declarations import by
from .errors import Refused, Seconds, WiberError
from .handle import JobHandle
from .message import CALL, JOB_NAME, JobOptions, Message, job_message, line, ms, settings, word
from .notices import is_overridden, warn_once, with_unit
from .outbox import writing
from .steering import Limit, Steering
from .steps import STEP, Step
from .store import Stored, pieces, store
from .tasks import AsyncTask, Task, TaskDecorator, TaskOptions
from .threads import blocking, on_loop
from .worker import DECORATED, Handler, Worker, WorkerOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

P = ParamSpec("P")
T = TypeVar("T")
#: While an enqueue calls an overridden `message`, the first job's middleware goes on its stack, to surround the commit.
_SENDING: ContextVar[list[ExitStack]] = ContextVar("wiber enqueue")


def _swallowed_error() -> WiberError:
    return WiberError("the enqueue has failed, and middleware has swallowed the error; raise it again there")


class Queue(Steering):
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

    @on_loop
    async def adeclare(self) -> None:
        """Creates the queue now. If it exists, applies all of the given settings, overwriting an operator's
        changes.
        """
        declarations, declaration = self.client._cluster.declarations, by(self._declaration, "declare")
        declarations.forget(declaration)
        await declarations.ensure(declaration)
        declarations.assume(self._declaration)

    declare = blocking(adeclare)

    def message(self, data: Any = None, **options: Unpack[JobOptions]) -> Message:
        """Returns a job for `enqueue_many` or `Client.batch`."""
        if options.get("tx") is not None:
            raise TypeError("a message is stored with its batch; pass tx to enqueue or enqueue_many")
        if stacks := _SENDING.get(None):
            return self._begin(stacks.pop(), "send", data, options)[0]
        with ExitStack() as stack:
            return self._begin(stack, "create", data, options)[0]
        raise _swallowed_error()

    async def aenqueue(self, data: Any = None, **options: Unpack[JobOptions]) -> JobHandle:
        """Adds a job. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""
        tx = self._take_tx(options)
        with ExitStack() as stack:
            message, span = self._to_send(stack, data, options)
            if tx is not None:
                return self._unstored_handle(message, (await writing.ainsert(tx, [message]))[0], span)
            if step := self._step():
                return self._add_to(step, [message], span)[0]
            return await self._store(message, span)
        raise _swallowed_error()

    def enqueue(self, data: Any = None, **options: Unpack[JobOptions]) -> JobHandle:
        """Adds a job. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""
        tx = self._take_tx(options)
        with ExitStack() as stack:
            message, span = self._to_send(stack, data, options)
            if tx is not None:
                return self._unstored_handle(message, writing.insert(tx, [message])[0], span)
            if step := self._step():
                return self._add_to(step, [message], span)[0]
            return self._store_now(message, span)
        raise _swallowed_error()

    def _take_tx(self, options: JobOptions) -> object:
        """Removes `tx` from the options and returns it. Returns `None` while a test captures enqueues, so that no
        row is written.
        """
        tx = options.pop("tx", None)
        return None if tx is None or self.client._cluster.capture else tx

    def _step(self) -> Step | None:
        """Returns the open step that encloses the calling code, or `None` if there is no such step. Also returns
        `None` if the step's job uses a different cluster or user than this queue's client.
        """
        step = STEP.get(None)
        return step if step and step.is_open and step.job._client_identity in (None, self.client._identity) else None

    def _add_to(self, step: Step, messages: list[Message], span: Any = None) -> list[JobHandle]:
        messages, handles = list(map(copy.copy, messages)), []
        for message in messages:
            # Use a random id. The ids from `new_id` are numbered, and the cluster refuses a number once it has
            # forgotten a higher one. That could happen before the step commits and stores this message.
            message.id = message.id or os.urandom(12).hex()
            handles.append(handle := self._unstored_handle(message, message.id, span))
            handle._step, handle._is_in_outbox = step, False
        step.add(*messages)
        return handles

    def _unstored_handle(self, message: Message, id: str, span: Any = None) -> JobHandle:
        """Returns a handle for a job that the cluster has not stored yet, such as a job that is still a row in an
        outbox.
        """
        handle, task = self.job(id), self._tasks.get(message.headers.get(JOB_NAME, ""))
        handle._is_in_outbox = True
        if span:
            span.set_attribute(tracing.MESSAGE_ID, id)
        return task._typed(handle) if task else handle

    def _to_send(self, stack: ExitStack, data: Any, options: JobOptions) -> tuple[Message, Any]:
        if not is_overridden(self.message):
            return self._begin(stack, "send", data, options)
        if (call := CALL.get()) and call.task == options.get("name"):
            warn_once(f"the enqueue of a task of {self.name} skips your `message`; to add headers, use a middleware")
            return self._begin(stack, "send", data, options)
        token = _SENDING.set([stack])
        try:
            return self.message(data, **options), None
        finally:
            _SENDING.reset(token)

    def _begin(self, stack: ExitStack, operation: str, data: Any, options: JobOptions) -> tuple[Message, Any]:
        """Enters the span and the middleware, in the caller's thread. Returns the job's message, and the span."""
        span = stack.enter_context(tracing.producer(operation, self.name, options.get("name")))
        if middleware.used:
            job = middleware.NewJob(self.name, options.get("name"), data, dict(options.get("headers") or {}))
            middleware.enter(stack, "enqueue", job)
            if job.headers or "headers" in options:
                options = {**options, "headers": job.headers}
        return job_message(self.name, self._declaration, self._keep_result_ms, data, options), span

    @on_loop
    async def _store(self, message: Message, span: Any) -> JobHandle:
        client = self.client

        async def enqueue() -> Stored:
            return (await store(client._cluster, [message], False))[0]

        if is_overridden(client.abatch):
            message._enqueue = enqueue
            [job] = await client.abatch([message])
            stored = Stored(job.id, job.duplicate, job.offset, job.offset and 2 * job.offset)
        else:
            stored = await enqueue()
        if span:
            span.set_attribute(tracing.MESSAGE_ID, stored.id)
        return self._handle(client, stored)

    _store_now = blocking(_store)

    async def aenqueue_many(self, jobs: Iterable[Any], **options: Unpack[JobOptions]) -> list[JobHandle]:
        """Enqueues any number of jobs, in order. Each item of `jobs` is either a job's data, enqueued with
        `options`, or a message built by `message`.

        A duplicate job does not stop the other jobs from being stored. A long list needs several commits, so an
        error has an `enqueued` attribute that lists the jobs already stored.
        """
        tx, messages = self._take_tx(options), self._messages(jobs, options)
        if tx is not None:
            return list(map(self._unstored_handle, messages, await writing.ainsert(tx, messages)))
        if step := self._step():
            return self._add_to(step, messages)
        return await self._enqueue_all(messages)

    def enqueue_many(self, jobs: Iterable[Any], **options: Unpack[JobOptions]) -> list[JobHandle]:
        """The plain form of `aenqueue_many`."""
        tx, messages = self._take_tx(options), self._messages(jobs, options)
        if tx is not None:
            return list(map(self._unstored_handle, messages, writing.insert(tx, messages)))
        if step := self._step():
            return self._add_to(step, messages)
        return blocking(self._enqueue_all)(messages)

    def _messages(self, jobs: Iterable[Any], options: JobOptions) -> list[Message]:
        """Turns `jobs` into messages. Runs in the caller's thread, because iterating over `jobs` may read a
        database.
        """

        def message_of(job: Any) -> Message:
            if not isinstance(job, Message):
                return self.message(job, **options)
            if not job.declaration or job.topic != self.name or options:
                raise TypeError(f"a message must come from the queue {self.name}, and takes no further options")
            return job

        if isinstance(jobs, str | bytes | dict):
            raise TypeError("enqueue_many takes a list of jobs")
        if "id" in options:
            raise TypeError("jobs cannot share an id; give each its own with queue.message")
        return list(map(message_of, jobs))

    @on_loop
    async def _enqueue_all(self, messages: list[Message]) -> list[JobHandle]:
        client, enqueued = self.client, list[JobHandle]()

        async def add(piece: list[Message]) -> None:
            try:
                return enqueued.extend(
                    [self._handle(client, job) for job in await store(client._cluster, piece, False)]
                )
            except WiberError as error:
                if not (isinstance(error, Refused) and error.code == "already_stored" and len(piece) > 1):
                    if isinstance(error, Refused) and (error.index is not None or len(piece) == 1):
                        error.index = len(enqueued) + (error.index or 0)
                    error.enqueued = enqueued
                    raise
            # Send each half separately, to isolate the duplicate. Before log format 5, the cluster refuses a whole
            # batch if one job in it is a duplicate.
            await add(piece[: len(piece) // 2])
            await add(piece[len(piece) // 2 :])

        with tracing.producer("send", self.name, count=len(messages)):
            for piece in pieces(messages):
                await add(piece)
        for message, handle in zip(messages, enqueued, strict=True):
            if task := self._tasks.get(message.headers.get(JOB_NAME, "")):
                task._typed(handle)
        return enqueued

    def job(self, id: str | int) -> JobHandle:
        """Returns a handle for the newest job with this id, which any program may have enqueued."""
        return JobHandle(self.client, self.name, word(id, "an id"))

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
