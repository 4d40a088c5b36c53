"""Calls a handler outside of the library's event loop. The call gets a fresh context and a tracing span, and runs
through the middleware.
"""

from __future__ import annotations

import asyncio
import decimal
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import AsyncExitStack, ExitStack
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..connections.cluster import log
from ..forms import sentry, tracing
from ..forms.errors import Defer, JobCancelled, TimedOut
from ..forms.message import RESULT_TTL, Encoded, encoded
from ..forms.trailer import fitted
from ..jobs import middleware
from ..jobs.job import CURRENT, Job
from ..jobs.passage import Passage
from . import stacks
from .failure import sendable

if TYPE_CHECKING:
    from .worker import Worker

#: A node reads no larger result. It decides itself about a smaller one.
_MAX_RESULT_BYTES = 8 << 20
#: Takes the value or the error of a coroutine.
_Done = Callable[[Any, BaseException | None], None]


@dataclass
class Ended:
    """What a handler has returned or raised."""

    #: `None` if the job asks for no result. A text says why the value cannot be sent.
    result: Encoded | str | None = None
    error: BaseException | None = None
    #: The context in which the error is reported, so that loggers see what the handler has set.
    context: Context | None = None


class Running:
    """A running attempt at a job. The job's `Lease` uses this object to wait for the attempt or to stop it."""

    #: Ends it by force, if it runs in a process.
    kill: Callable[[], Awaitable[None]] | None = None
    context: Context | None = None
    #: Whether the event loop has yet to start the handler.
    awaits_loop = False

    def __init__(self) -> None:
        self.ended: asyncio.Future[Ended] = asyncio.get_running_loop().create_future()


class Caller:
    """Calls the handlers and hooks of one worker. The thread that starts the worker creates this object."""

    def __init__(
        self,
        worker: Worker,
        loop: asyncio.AbstractEventLoop | None,
        in_thread: Callable[[Callable[[], None]], None] = threads.in_thread,
    ) -> None:
        self.worker, self.given_loop, self._in_thread = worker, loop, in_thread
        self._is_async, self._context = inspect.iscoroutinefunction(worker.handler), copy_context()
        self._decimal = decimal.getcontext().copy()
        self.home = worker.queue.client._identity

    def fresh_context(self, job: Job, is_async: bool = False) -> Context:
        """Returns a new context for an attempt, following Python's usual rules. A plain handler runs in a thread
        and starts with no context variables. An `async` handler runs in a task and starts with a copy of the
        variables of the code that started the worker.
        """
        context = self._context.copy() if is_async else Context()
        context.run(CURRENT.set, job)
        # Pass on the program's decimal context, which it usually sets once, at import. Copy it, because it is mutable
        # and attempts must not share it.
        context.run(decimal.setcontext, self._decimal.copy())
        sentry.fork_scopes(self._context, context)
        return context

    def call(self, job: Job) -> Running | None:
        """Starts the handler, unless its event loop is closed."""
        attempt = _Attempt(self, job)
        is_async = attempt.task._is_async if attempt.task else self._is_async
        context = attempt.context = self.fresh_context(job, is_async)
        if not is_async:
            self._in_thread(lambda: context.run(attempt.in_thread))
        elif self.given_loop and self.given_loop.is_closed():
            return None
        else:
            attempt.awaits_loop = True
            context.run(self._start_task, attempt.in_task, job, attempt.end)
        return attempt

    def awaited(self, value: Any, job: Job | None = None) -> Any:
        """If a plain function has returned an awaitable, runs the awaitable on the loop and blocks this thread
        until it has ended.
        """
        if not inspect.isawaitable(value):
            return value
        ended = Future[tuple[Any, BaseException | None]]()
        self._start_task(lambda: value, job, lambda *outcome: ended.set_result(outcome))
        result, error = ended.result()
        if error is not None:
            raise error
        return result

    def _start_task(self, start: Callable[[], Awaitable[Any]], job: Job | None, done: _Done) -> None:
        """Runs `start` on the handlers' loop, in a copy of the current context. Stopping `job` cancels it."""
        loop = self.given_loop or threads.loop(threads.HANDLERS)
        # This default outcome applies if the task is cancelled before it starts to run.
        outcome: tuple[Any, BaseException | None] = None, asyncio.CancelledError()

        async def run() -> None:
            nonlocal outcome
            threads.POOLED.set(pooled := set[Future[Any]]())
            try:
                if job and (task := asyncio.current_task()):
                    job._read_stack = stacks.watcher(task)
                    job._notify = lambda: (
                        job.stopped and not loop.is_closed() and loop.call_soon_threadsafe(task.cancel)
                    )
                    job.check()
                outcome = await start(), None
            except BaseException as error:  # noqa: BLE001 - It becomes the job's error.
                outcome = None, error
            # Wait for the threads that the handler has started. A cancellation does not stop them, and the job must
            # keep its key and its unique name while they run.
            if job and isinstance(job.stopped, JobCancelled | TimedOut):
                await asyncio.gather(*map(asyncio.wrap_future, pooled.copy()), return_exceptions=True)

        loop.call_soon_threadsafe(lambda: threads.spawn(run()).add_done_callback(lambda _: done(*outcome)))


class _Attempt(Running):
    def __init__(self, caller: Caller, job: Job) -> None:
        super().__init__()
        self._caller, self._job, self.task = caller, job, caller.worker._task_of(job)
        self._handler = self.task._run if self.task else caller.worker.handler
        job._is_of_task, job._client_identity = self.task is not None, caller.home

    def in_thread(self) -> None:
        job, value = self._job, None
        job._read_stack = stacks.watcher()
        try:
            with tracing.consumer(job), ExitStack() as stack:
                middleware.enter(stack, "attempt", job)
                try:
                    value = self._caller.awaited(self._handler(job), job)
                except BaseException as error:
                    self._leave(error)
                    raise
                self._leave(None)
        except BaseException as error:  # noqa: BLE001 - It becomes the job's error.
            return self.end(None, error)
        self.end(value, None)

    async def in_task(self) -> Any:
        job, self.awaits_loop = self._job, False
        with tracing.consumer(job):
            async with AsyncExitStack() as stack:
                await middleware.enter_async(stack, job)
                try:
                    value = await self._handler(job)
                except BaseException as error:
                    self._leave(error)
                    raise
                self._leave(None)
                return value

    def _leave(self, error: BaseException | None) -> None:
        """Makes sure that the middleware and the tracing span see the job's `Sleeping` exception. Raises it again
        if the handler swallowed or wrapped it.
        """
        self.context, passage = copy_context(), self._job._passage
        if passage and (outcome := passage.outcome(error)) is not error:
            assert outcome is not None
            raise outcome
        if passage and isinstance(error, Defer):
            passage.warn_of_caught(None)

    def end(self, value: Any, error: BaseException | None) -> None:
        self._job._has_ended, self._job._notify, self._job._read_stack = True, lambda: None, list
        ended = Ended(self._result(value)) if error is None else Ended(None, error, self.context)
        if passage := self._job._passage:
            threads.submit(self._close(passage, ended))
        else:
            self.ended.get_loop().call_soon_threadsafe(threads.settle, self.ended, ended)

    async def _close(self, passage: Passage, ended: Ended) -> None:
        try:
            await passage.close()
        except Exception:  # noqa: BLE001 - The job must still be answered.
            log.exception("cannot store the last progress of %s", self._job._title)
        threads.settle(self.ended, Ended(None, passage.outcome(ended.error), self.context) if passage.exit else ended)

    def _result(self, value: Any) -> Encoded | str | None:
        if RESULT_TTL not in self._job.headers:
            return None
        try:
            result = self.task._dump_result(value) if self.task else encoded(value, f"a result of {self._job.topic}")
            if self.task:
                what = f"the result of the task {self.task.name}"
                result = result[0], fitted(result[1], self._job._limits.message_bytes, what)
            if len(result[1]) <= _MAX_RESULT_BYTES:
                return result
            problem = f"too_large: the value has more than {_MAX_RESULT_BYTES} bytes"
        except BaseException as error:  # noqa: BLE001 - It must not repeat the job.
            problem = sendable(f"{type(error).__name__}: {error}")
        log.warning("the result of %s cannot be stored: %s", self._job._title, problem)
        return problem
