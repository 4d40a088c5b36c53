"""A job's steps and its waits for signals or child jobs, each in a plain and an `async` form.

The user's code runs in the caller's thread or task.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..connections.threads import blocking, on_loop
from ..forms.errors import Defer, Seconds
from ..forms.finality import ON_REFUSAL, is_refusal, validating
from ..forms.message import MAX_BATCH, Message, ms
from ..messages.store import PIECE_BYTES
from . import step_values
from .batch import Batch
from .children import Children
from .passage import CURRENT, Passage
from .step_requests import Find, Kind, ReadChildren, Write

if TYPE_CHECKING:
    from .job import Job

_MAX_WAIT_MS = 3_650 * 86_400_000
#: The innermost step whose function runs here.
STEP: ContextVar[Step] = ContextVar("wiber.step")
#: The join whose iterable runs here.
_JOIN: ContextVar[Join] = ContextVar("wiber.join")


def enclosing(job: Job) -> Step | None:
    """Returns the step of `job` that the calling code runs inside, or `None`."""
    if (step := STEP.get(None)) and step.job is job:
        return step
    if job._passage and job._passage.running and CURRENT.get(None) is not job:
        advice = "start the thread's function with contextvars.copy_context().run, or with asyncio.to_thread"
        raise RuntimeError(f"a step of {job._title} runs, and this thread may or may not be a part of it; {advice}")
    return None


def listing(job: Job) -> Join | None:
    """If the caller runs inside an iterable that lists child jobs of `job`, returns the `Join` that waits for those
    children. Otherwise returns `None`.
    """
    return join if (join := _JOIN.get(None)) and join._passage is job._passage and join.is_open else None


def note_stray(passage: Passage, message: Message) -> None:
    """Remembers a message that could get lost, so that the library can warn if it does.

    `message` was added while a step was running or child jobs were being listed, but from outside that code's
    context. So it is stored only when the job ends. If this run stops before that, the message is lost, because
    later runs skip the code that added it.
    """
    steps = [step._name for step in passage.running.copy() if isinstance(step, Step) and step.is_open]
    for name in *steps, *passage.listing.copy():
        passage.strays[name] = message.topic


def _warn_of_dropped(job: Job, batch: Batch, title: str) -> None:
    """Warns that messages are dropped. They were added by a step, or while child jobs were listed, and that
    operation has failed.

    If several jobs share a callback, some of the dropped messages can belong to other jobs.
    """
    if topics := ", ".join(sorted({message.topic for message in batch.messages})):
        text = "%s drops the messages to %s that were added in the context of %s, which has failed"
        logging.getLogger("wiber").warning(text, job._title, topics, title)


class Step:
    def __init__(self, passage: Passage, name: str, function: Callable[[], Any], returns: Any) -> None:
        self.job, self._passage, self._name, self._function = passage.job, passage, name, function
        self.title = f"the step {name!r}"
        if not callable(function):
            raise TypeError(f"{self.title} takes a function, and not its value; write `lambda: …`")
        self._codec = step_values.codec_for(self.title, returns, function)
        self._batch = Batch(self.job._limits, self.title)
        #: Whether its function runs.
        self.is_open = False
        self._began, self._is_refused = 0.0, False
        self._outer = outer if (outer := STEP.get(None)) in passage.running else None
        self._storing: Future[Any] | None = None

    def _note_refusal(self) -> None:
        self._is_refused = True

    @validating
    def add(self, *messages: Message) -> None:
        if not self.is_open:
            raise RuntimeError(f"{self.title} has ended, so this message is not stored; await its work in the step")
        self._batch.add(*messages)

    def check_stored(self) -> None:
        if not (self._storing and self._storing.done() and not self._storing.exception()):
            advice = "use its handle after the step, or wait for it with job.join"
            raise RuntimeError(f"this job exists only when {self.title} is stored; {advice}")

    def _may_be_stored(self) -> bool:
        return bool(self._storing and not (self._storing.done() and self._storing.exception()))

    def is_skipped(self) -> bool:
        """Returns whether later runs of the job can skip this step's function. They can if this step or an
        enclosing one is stored, or is being stored.
        """
        return self._may_be_stored() or bool(self._outer and self._outer.is_skipped())

    def run(self) -> Any:
        with self._claimed():
            if not (stored := blocking(self._passage.find)(Find("step", self._name))):
                with self._opened():
                    value = self._function()
                if inspect.iscoroutine(value):
                    value.close()
                    raise TypeError(f"the function of {self.title} is async; write `await job.astep(…)`")
                stored = self._store(value).result()
            return step_values.load(self.title, self._codec, stored)

    async def arun(self) -> Any:
        with self._claimed():
            if not (stored := await on_loop(self._passage.find)(Find("step", self._name))):
                with self._opened():
                    value = self._function()
                    value = await value if inspect.isawaitable(value) else value
                # Store the value even if this task is cancelled, because the function has already run.
                storing = asyncio.wrap_future(self._store(value))
                storing.add_done_callback(lambda _: storing.cancelled() or storing.exception())
                stored = await asyncio.shield(storing)
            return step_values.load(self.title, self._codec, stored)

    @contextmanager
    def _claimed(self) -> Iterator[None]:
        passage, is_nested = self._passage, self._outer is not None
        with passage.claim(self._name, is_nested):
            passage.running.add(self)
            passage.failed.pop(self._name, None)
            passage.refused.pop(self._name, None)
            try:
                yield
            except BaseException as error:
                if not is_nested and isinstance(error, Exception):
                    passage.failure = error
                # Warn of dropped messages only if the step is certainly not stored. A step that is cancelled during its
                # commit may still be stored.
                if self._began and not self._may_be_stored():
                    _warn_of_dropped(self.job, self._batch, self.title)
                    if not (is_nested or isinstance(error, Defer)):
                        passage.failed[self._name] = type(error).__name__
                    if self._is_refused or is_refusal(error):
                        passage.refused[self._name] = self
                raise
            finally:
                if self._storing:
                    self._storing.add_done_callback(lambda _: passage.release(self))
                else:
                    passage.release(self)

    @contextmanager
    def _opened(self) -> Iterator[None]:
        self.job.check()
        self.is_open, self._began = True, threads.now()
        own, current, told = STEP.set(self), CURRENT.set(self.job), ON_REFUSAL.set(self._note_refusal)
        try:
            yield
        finally:
            self.is_open = False
            STEP.reset(own)
            CURRENT.reset(current)
            ON_REFUSAL.reset(told)

    @validating
    def _store(self, value: Any) -> Future[Any]:
        """Stores the step's value, and returns a future that resolves to the stored document. If another worker
        stored the step first, the document contains that worker's value.
        """
        content_type, body = step_values.dump(self.title, self._codec, value)
        sent = content_type, self._batch.reserve_value(body, f"the value of {self.title}")
        write = Write("step", self._name, {"ran": ms(threads.now() - self._began)}, sent, self._batch.messages)

        async def store() -> Any:
            return await self._passage.write(write) or step_values.document_of(sent)

        self._storing = threads.submit(store())
        return self._storing


class _Sleeper:
    """The base class of the calls that can put the job to sleep: waiting for a signal, and waiting for child jobs."""

    def __init__(self, passage: Passage, kind: Kind, name: str) -> None:
        self._passage, self._name, self._wanted, self._failure = passage, name, Find(kind, name), passage.failure
        self._title = f"the {kind} {name!r}"
        if step := enclosing(passage.job):
            raise RuntimeError(f"{self._title} cannot be inside of {step.title}; put it before or after that")
        if (join := _JOIN.get(None)) and join._passage is passage and join._name in passage.listing:
            raise RuntimeError(f"{self._title} cannot be inside of {join._title}; put it before that")

    def _find(self) -> Any:
        if self._passage.holds_up(self._name) and asyncio._get_running_loop():
            raise RuntimeError(f"{self._title} would block the running steps; use job.await_signal or job.ajoin")
        return blocking(self._passage.find)(self._wanted)

    async def _afind(self) -> Any:
        # Yield once, so that the steps of the same `gather` begin first.
        await asyncio.sleep(0)
        return await on_loop(self._passage.find)(self._wanted)

    def _write(self, write: Write) -> Any:
        return blocking(self._passage.write_alone)(write, self._failure)

    async def _awrite(self, write: Write) -> Any:
        # Before the job sleeps, wait for its other running steps. Call `holds_up` on the handler's own event loop. On
        # another loop, the call could fall between two steps of a concurrent task, and wrongly find no step running.
        while write.may_sleep and self._passage.holds_up(self._name):
            await on_loop(self._passage.wait_for_others)(self._name)
        return await on_loop(self._passage.write_alone)(write, self._failure)


class Wait(_Sleeper):
    def __init__(self, passage: Passage, name: str, timeout: Seconds | None, returns: Any) -> None:
        super().__init__(passage, "wait", name)
        # Treat a negative timeout as 0. A handler may compute the timeout from a date. When the job wakes and the
        # handler runs again, that date can be in the past.
        if isinstance(timeout, timedelta):
            timeout = timeout.total_seconds()
        if isinstance(timeout, int | float) and timeout < 0:
            timeout = 0
        if (ms(timeout) or 0) > _MAX_WAIT_MS:
            raise ValueError("the timeout of a wait is at most 3650 days, in seconds; leave it out to wait for ever")
        self._request = Write("wait", name, {"timeout": ms(timeout)})
        self._codec = step_values.codec_for(self._title, returns)

    def run(self) -> Any:
        with self._passage.claim(self._name):
            return self._data(self._find() or self._write(self._request))

    async def arun(self) -> Any:
        with self._passage.claim(self._name):
            return self._data(await self._afind() or await self._awrite(self._request))

    def _data(self, stored: dict[str, Any]) -> Any:
        return None if stored["state"] == "timed_out" else step_values.load(self._title, self._codec, stored, True)


class Join(_Sleeper):
    """Enqueues child jobs and waits for them.

    Sends the children in batches ("pieces"), so that only one batch is in memory at a time.
    """

    def __init__(self, passage: Passage, name: str, waits: bool) -> None:
        super().__init__(passage, "join", name)
        self._waits, self._position, self._piece, self._bytes = waits, 0, list[Message](), 0
        #: Whether its iterable runs.
        self.is_open = True
        #: The messages that its iterable adds. A step stores them, because later runs skip the iterable.
        self.batch = Batch(passage.job._limits, self._title)

    def _close(self) -> Step | None:
        self.is_open, messages, self.batch.messages = False, self.batch.messages, []
        if not messages:
            return None
        return Step(self._passage, f"{self._name}: messages", lambda: STEP.get().add(*messages), None)

    def run(self, children: Iterable[Message]) -> Children:
        with self._claimed():
            if not (stored := self._find()):
                for child in children:
                    if (piece := self._add(child)) and (stored := self._write(piece)):
                        break
            if step := self._close():
                step.run()
            for piece in self._last_pieces():
                stored = stored or self._write(piece)
            return self._children(stored)

    async def arun(self, children: Iterable[Message] | AsyncIterable[Message]) -> Children:
        async def each(plain: Iterable[Message]) -> AsyncIterable[Message]:
            for child in plain:
                yield child

        with self._claimed():
            if not (stored := await self._afind()):
                async for child in children if isinstance(children, AsyncIterable) else each(children):
                    if (piece := self._add(child)) and (stored := await self._awrite(piece)):
                        break
            if step := self._close():
                await step.arun()
            for piece in self._last_pieces():
                stored = stored or await self._awrite(piece)
            return self._children(stored)

    @contextmanager
    def _claimed(self) -> Iterator[None]:
        with self._passage.claim(self._name):
            self._passage.listing.add(self._name)
            own = _JOIN.set(self)
            try:
                yield
            except Exception as error:
                self._passage.failure = error
                _warn_of_dropped(self._passage.job, self.batch, self._title)
                raise
            finally:
                self.is_open = False
                self._passage.release(self._name)
                _JOIN.reset(own)

    def _last_pieces(self) -> Iterator[Write]:
        # If the job is also waiting for something else, send the remaining children now. Otherwise that other wait
        # could put the job to sleep before they are sent, and they would not run in the meantime.
        if self._waits and len(self._passage.calls) > 1:
            if self._piece:
                yield self._take_piece(has_more=True)
            self._passage.release(self._name)
        yield self._take_piece(has_more=False)

    def _add(self, child: Message) -> Write | None:
        """Adds `child` to the current batch of children. If the batch is already full, starts a new one with
        `child`, and returns the request that stores the full batch.
        """
        if not (isinstance(child, Message) and child.declaration):
            raise TypeError(f"a child comes from task.message(…) or queue.message(…), not {type(child).__name__}")
        child = self._passage.job._limits.admit(child, "a child")
        is_full = len(self._piece) == MAX_BATCH or (self._piece and self._bytes + child.size > PIECE_BYTES)
        piece = self._take_piece(has_more=True) if is_full else None
        self._piece.append(child)
        self._bytes += child.size
        return piece

    def _take_piece(self, has_more: bool) -> Write:
        options: dict[str, object] = {"from": self._position, "more": has_more, "no_wait": not self._waits}
        piece, self._piece, self._bytes = self._piece, [], 0
        self._position += len(piece)
        return Write("join", self._name, options, messages=piece)

    def _children(self, stored: dict[str, Any]) -> Children:
        return Children(stored["children"], self._read, self._name if self._waits else None)

    async def _read(self, position: int) -> Any:
        page = await self._passage.ask(ReadChildren(self._name, position))
        if page.get("retry_due"):
            self._passage.due_retries.add(self._name)
        return page
