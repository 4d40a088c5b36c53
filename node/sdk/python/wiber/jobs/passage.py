"""One run of a handler, from its first line until it ends or its job sleeps.

A handler's steps can run concurrently, in threads or tasks. Their values cannot be stored after the job has gone
to sleep or the attempt has ended. So the run first waits for the running steps, and starts no new step while it
decides whether to sleep.

Before sleeping, it also lets every `join` call finish sending its child jobs, so that the children run during
the sleep.

The coroutines in this module run on the library's loop. The plain methods run in the handler's threads.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..forms.errors import Reject, Sleeping
from ..forms.message import label
from ..forms.notices import warn_once
from .step_requests import Find, Report, StepRequest, Write, WriteProgress

if TYPE_CHECKING:
    from .job import Job
    from .steps import Step

_PROGRESS_SECONDS = 1
_HELD_UP_SECONDS = 5
CURRENT: ContextVar[Job] = ContextVar("wiber.job")
#: The passage whose sleep was raised in this thread or task.
_SLEEP_RAISED: ContextVar[Passage] = ContextVar("wiber.left")


def _is_sleep(error: BaseException | None) -> bool:
    """Returns whether `error` means that the job sleeps. Also looks into the exception group of a `TaskGroup`."""
    if type(error).__name__ == "BaseExceptionGroup":
        return all(map(_is_sleep, getattr(error, "exceptions", ())))
    return isinstance(error, Sleeping)


class Passage:
    def __init__(self, job: Job) -> None:
        self.job = job
        #: How the cluster has ended the delivery. Nothing that the handler does changes it.
        self.exit: Sleeping | Reject | None = None
        #: The steps that have begun, and are neither stored nor failed.
        self.running: set[object] = set()
        #: The names of the joins that have children left to store.
        self.listing: set[object] = set()
        #: The calls of steps, waits and joins that have not ended.
        self.calls: set[object] = set()
        #: The error of the last step or join that has failed.
        self.failure: BaseException | None = None
        #: The kind of error of each step whose function has run and will run again.
        self.failed: dict[str, str] = {}
        #: The steps whose messages or values were refused. They decide the attempt, however the handler wraps that.
        self.refused: dict[str, Step] = {}
        #: For a step or a join, the topic of a message that was added to the finish while its code ran.
        self.strays: dict[object, str] = {}
        #: The joins that an earlier retry covers. Their errors run the children again, and do not make the job dead.
        self.due_retries: set[str] = set()
        self._names: dict[str, object] = {}
        self._step_ended, self._sleep_lock = asyncio.Event(), asyncio.Lock()
        self._reported: Report | None = None
        self._stored: Report | None = None
        self._reporter: asyncio.Task[None] | None = None
        self._has_logged_swallowed_sleep = self._is_closed = False

    def check(self, is_in_step: bool = False) -> None:
        """Raises if no further step may begin."""
        self.job.check()
        if self.job._has_ended and not is_in_step:
            raise RuntimeError(f"{self.job._title} has ended, so it takes no steps; await each step in the handler")

    @contextmanager
    def claim(self, name: str, is_in_step: bool = False) -> Iterator[None]:
        """Reserves the name of a step, a wait or a `join` call while it runs. Releases the name if it fails."""
        if not isinstance(name, str):
            raise TypeError(f"the name of a step is a str, not {name!r}")
        label(name, "the name of a step")
        if _SLEEP_RAISED.get(None) is self and not _is_sleep(sys.exc_info()[1]):
            self._log_swallowed_sleep(None)
        self.check(is_in_step)
        if self._names.setdefault(name, own := object()) is not own:
            raise ValueError(f"the name {name!r} is used twice in one run; in a loop, add a number or an id to it")
        self.calls.add(own)
        try:
            yield
        except BaseException as error:
            del self._names[name]
            if isinstance(error, Sleeping) and CURRENT.get(None) is self.job:
                _SLEEP_RAISED.set(self)
            raise
        finally:
            self.calls.discard(own)

    def holds_up(self, name: str) -> bool:
        """Returns whether the job must finish other work before it can sleep. `name` names the call that wants to
        sleep.
        """
        return bool(self.running or self.listing - {name})

    def release(self, work: object) -> None:
        """Marks `work` as ended. `work` is either a running step, or the name of a `join` call that was enqueuing
        child jobs.
        """
        self.running.discard(work)
        self.listing.discard(work)
        threads.loop().call_soon_threadsafe(self._step_ended.set)

    def outcome(self, error: BaseException | None) -> BaseException | None:
        """Returns the exception that counts as the attempt's outcome, given the handler's `error` (`None` if it
        returned).
        """
        if isinstance(self.exit, Sleeping) and not (_is_sleep(error) or self.job.stopped):
            self._log_swallowed_sleep(error)
        return self.exit or error

    def _log_swallowed_sleep(self, error: BaseException | None) -> None:
        if not self._has_logged_swallowed_sleep:
            self._has_logged_swallowed_sleep = True
            text = "%s sleeps (%s), but its code has swallowed wiber.Sleeping and gone on; let that exception pass"
            logging.getLogger("wiber").error(text, self.job._title, self.exit, exc_info=error)

    def warn_of_caught(self, sleeps_in: str | None) -> None:
        pause = f"the sleep in {sleeps_in!r}" if sleeps_in else "the deferral"
        while self.failed:
            name, kind = self.failed.popitem()
            text = (
                "%s has caught the %s of its step %r, which will run again after %s; "
                "catch the error inside the step's function, and return the outcome"
            )
            logging.getLogger("wiber").warning(text, self.job._title, kind, name, pause)

    def warn_of_strays(self) -> None:
        """Warns about messages that may be lost, after a run that did not complete the job.

        A message is at risk if it was added during a step or a `join` call, but outside its context. This run
        did not store the message. If that step or call is already stored, later runs skip it, so they will not
        add the message again.
        """
        strays, self.strays = self.strays.copy(), {}
        if lost := {name: topic for name, topic in strays.items() if name in self._names}:
            text = (
                "%s drops a message to %s, which was added during %s, but outside of any step's context; "
                "if that function or iterable has added it, it is lost, so enqueue it in the context of a step"
            )
            topics, names = ", ".join(sorted({*lost.values()})), ", ".join(map(repr, lost))
            logging.getLogger("wiber").warning(text, self.job._title, topics, names)

    async def ask(self, request: StepRequest) -> Any:
        if self.exit:
            raise self.exit
        if self._is_closed or not self.job._link:
            raise RuntimeError(f"{self.job._title} has ended; read its steps and children through its handle")
        return await self.job._link(request)

    async def find(self, wanted: Find) -> Any:
        async with self._sleep_lock:
            return await self.ask(wanted)

    async def write(self, write: Write) -> Any:
        """Stores a step, the start of a wait, or a batch of child jobs. Returns what the cluster has stored for it.
        Returns `None` if the caller already has the step's value, or if more batches of children follow.
        """
        progress = None if self._reported == self._stored else self._reported
        try:
            answer = await self.ask(write._replace(progress=progress))
        except Reject as death:
            self.exit = death
            raise
        if answer == "sleeping":
            self.exit = Sleeping(f"in the {write.kind} {write.name!r}")
            raise self.exit
        if answer == "stored":
            self._stored = progress or self._stored
            if write.kind == "step" or write.options.get("more"):
                return None
        return await self.ask(Find(write.kind, write.name))

    async def write_alone(self, write: Write, earlier_failure: BaseException | None) -> Any:
        """Like `write`, for a request that starts waiting or that adds child jobs. If the request can put the job
        to sleep, first lets the other running steps end.
        """
        if write.may_sleep:
            await self.wait_for_others(write.name)
        await self._acquire_sleep_lock(lambda: write.may_sleep and self.holds_up(write.name))

        async def decide() -> Any:
            try:
                self.check()
                # Raise instead of sleeping if a concurrent step has failed. Sleeping would hide that error, and the job
                # might wait for work that the failed step never started.
                if self.failure and self.failure is not earlier_failure:
                    raise RuntimeError(f"a step beside the {write.kind} {write.name!r} has failed") from self.failure
                if write.may_sleep:
                    self.warn_of_caught(write.name)
                return await self.write(write)
            finally:
                self._sleep_lock.release()

        return await asyncio.shield(threads.shared(decide()))

    async def wait_for_others(self, name: str) -> None:
        """Before the job sleeps, waits for the steps that run concurrently to end. Warns if that takes long,
        because one of them might itself be waiting for the sleep, which is a deadlock.
        """
        text = (
            f"a job of {self.job.topic} cannot sleep in {name!r} until the steps beside it have ended; "
            f"if one of them waits for {name!r}, the job hangs, so wait before that step"
        )
        warning = threads.loop().call_later(_HELD_UP_SECONDS, warn_once, text)
        try:
            while self.holds_up(name):
                self._step_ended.clear()
                await self._step_ended.wait()
        finally:
            warning.cancel()

    async def _acquire_sleep_lock(self, is_busy: Callable[[], object]) -> None:
        while True:
            await self._sleep_lock.acquire()
            if not is_busy():
                return
            self._sleep_lock.release()
            self._step_ended.clear()
            await self._step_ended.wait()

    def report(self, progress: Report) -> None:
        is_first, self._reported = self._reported is None, progress
        if is_first:
            threads.loop().call_soon_threadsafe(self._start_reporter)

    def _start_reporter(self) -> None:
        self._reporter = self._reporter or threads.spawn(self._keep_reporting())

    async def _keep_reporting(self) -> None:
        while not (self.exit or self.job._has_ended):
            # Shield the write, because a cancelled write would not notice that its connection is lost.
            await asyncio.shield(threads.shared(self._store_progress(is_last=False)))
            await asyncio.sleep(_PROGRESS_SECONDS)

    async def _store_progress(self, is_last: bool) -> None:
        progress, link = self._reported, None if self.exit else self.job._link
        if link and progress and progress != self._stored and await link(WriteProgress(progress, is_last)):
            self._stored = progress

    async def close(self) -> None:
        """Called after the handler has ended. Waits for any steps that are still running, and stores the last
        progress report.
        """
        await self._acquire_sleep_lock(lambda: self.running)
        self._is_closed = True
        self._sleep_lock.release()
        if self._reporter:
            self._reporter.cancel()
        await self._store_progress(is_last=True)
