"""One job in a worker: extends its deadline while the handler runs, and answers with the handler's outcome."""

from __future__ import annotations

import asyncio
import functools
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

from . import compat, threads
from .cluster import Cluster, Request, log
from .connection import Connection
from .errors import (
    Conflict,
    Defer,
    Denied,
    JobCancelled,
    JobLost,
    Refused,
    Reject,
    Retry,
    TimedOut,
    Unavailable,
    WiberError,
)
from .job import Job
from .message import GROUP, RESULT_TTL, Encoded, encoded, escaped, joined, line, ms, needs_of

#: Only the answer to an extension tells of a cancellation. After the loss of a node, the cluster waits just 6 s for one.
_EXTEND_SECONDS, _HURRIED_SECONDS = 3, 0.5
#: After `max_run`, a handler has this long to stop.
_STOP_SECONDS = 5
_NO_ROOM_SECONDS = 60
_MAX_DELAY_SECONDS = 30 * 86_400
#: A node reads no larger result. It decides itself about a smaller one.
_MAX_RESULT_BYTES = 8 << 20
#: So many characters of an error's start, and of its end, fit into a line. The node cuts it further.
_ERROR_HALF = 32_768
_OVER = ("receipt_expired", "cancelled", "no_group")


@dataclass
class Ended:
    """What a handler has returned or raised."""

    value: Any = None
    error: BaseException | None = None


def _end(ended: asyncio.Future[Ended], outcome: Ended) -> None:
    if not ended.done():
        ended.set_result(outcome)


def _sendable(text: str) -> str:
    text = f"{text[:_ERROR_HALF]}…{text[-_ERROR_HALF:]}" if len(text) > 2 * _ERROR_HALF else text
    return text.encode(errors="replace").decode()


class Lease:
    task: asyncio.Task[None]

    def __init__(self, cluster: Cluster, job: Job, via: Connection, max_run: float, stopping: asyncio.Event) -> None:
        self._cluster, self._job, self._max_run, self._stopping = cluster, job, max_run, stopping
        self._name = f"the job {job.id} of {job.topic}"
        #: It ends before any answer but a finish, because such an answer can bring the job back at once.
        self.takes_receipts = True
        self._taken = time.monotonic()
        self._extending: asyncio.Task[None] | None = None
        #: The handler's start and its end, while it runs.
        self._running: tuple[float, asyncio.Future[Ended]] | None = None
        self._deadline: asyncio.Task[None] | None = None
        self.renew(job, via)

    def renew(self, delivery: Job, via: Connection) -> None:
        self._receipt, self._via = delivery._fields["receipt"], via
        self._timeout = delivery._fields["ack_timeout_ms"] / 1000

    async def run(self, places: asyncio.Semaphore, call: Callable[[Job], Future[Ended]], may_be_stale: bool) -> None:
        try:
            if may_be_stale and await self._has_left():
                return
            error = await self._work(places, call)
            self.takes_receipts = False
            if error is not None:
                await self._give_back(error)
        except WiberError as error:
            if not (isinstance(error, Refused) and error.code in _OVER):
                log.warning("%s may run again, because its answer may not be stored: %s", self._name, error)
        finally:
            self.takes_receipts = False
            if self._extending:
                self._extending.cancel()

    def watch(self) -> None:
        """Starts the tasks for extensions and for `max_run`. The worker calls it late, so that a short job needs none."""
        if not (self._extending or self.task.done()):
            self._extending = threads.spawn(self._extend())
            if self._running:
                self._deadline = threads.spawn(self._limit(*self._running))

    async def _has_left(self) -> bool:
        """Returns whether the cluster has given the job back while it was on its way."""
        receipt = self._receipt
        try:
            await self._cluster.ask(line("EXTEND", self._job.topic, GROUP, receipt=receipt))
        except WiberError as error:
            log.debug("cannot extend %s before its start: %s", self._name, error)
            if isinstance(error, Refused) and error.code == "cancelled":
                # The job keeps its key until it is answered.
                self._job._stop(JobCancelled("the job was cancelled"))
                return False
            return isinstance(error, Refused) and error.code in _OVER and receipt == self._receipt
        return False

    async def _work(self, places: asyncio.Semaphore, call: Callable[[Job], Future[Ended]]) -> BaseException | None:
        """Returns why the job must be given back. The node holds a job without an answer for `max_run`."""
        try:
            async with places:
                is_wanted = not (self._stopping.is_set() or self._job.stopped)
                ended = await self._await_handler(call(self._job)) if is_wanted else Ended(error=Defer(0))
            return await self._finish(ended.value) if ended.error is None else ended.error
        except Exception as error:  # noqa: BLE001 - It becomes the job's error.
            return error

    async def _await_handler(self, ending: Future[Ended]) -> Ended:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[Ended] = loop.create_future()
        ending.add_done_callback(lambda done: loop.call_soon_threadsafe(_end, ended, done.result()))
        self._running = time.monotonic(), ended
        if self._extending:
            self._deadline = threads.spawn(self._limit(*self._running))
        try:
            return await ended
        finally:
            self._running = None
            if self._deadline:
                self._deadline.cancel()

    async def _limit(self, started: float, ended: asyncio.Future[Ended]) -> None:
        await asyncio.sleep(started + self._max_run - time.monotonic())
        self._job._stop(TimedOut(f"the job has run for more than {self._max_run:g} s"))
        await asyncio.sleep(_STOP_SECONDS)
        _end(ended, Ended(error=self._job.stopped))

    async def _extend(self) -> None:
        job, waited, expired, late = self._job, 0.0, None, time.monotonic() - self._taken
        while True:
            pause = min(_HURRIED_SECONDS, self._timeout / 3)
            await asyncio.sleep(pause - late)
            late = 0
            waited, receipt = waited + pause, self._receipt
            if expired == receipt:
                job._stop(JobLost("the job is no longer this worker's, and may run elsewhere"))
            elif waited >= min(_EXTEND_SECONDS, self._timeout / 3) or self._via.closed.done() or self._via.silent_ticks:
                waited = 0
                try:
                    command = line("EXTEND", job.topic, GROUP, receipt=receipt)
                    self._timeout = (await self._cluster.ask(command)).document / 1000
                except WiberError as error:
                    log.debug("cannot extend %s: %s", self._name, error)
                    if isinstance(error, Refused) and error.code == "cancelled":
                        return job._stop(JobCancelled("the job was cancelled"))
                    # The next pause gives a new delivery the time to arrive.
                    expired = receipt if isinstance(error, Refused) and error.code in _OVER else None

    def _result(self, value: Any) -> Encoded | str | None:
        """Returns the job's result, if it asks for one, or a text that says why the value cannot be sent."""
        if RESULT_TTL not in self._job.headers:
            return None
        try:
            result = encoded(value)
            if len(result[1]) <= _MAX_RESULT_BYTES:
                return result
            problem = f"too_large: the value has more than {_MAX_RESULT_BYTES} bytes"
        except Exception as error:  # noqa: BLE001 - It must not repeat the job.
            problem = _sendable(repr(error))
        log.warning("the result of %s cannot be stored: %s", self._name, problem)
        return problem

    def _ending(self, result: Encoded | str | None) -> bytes:
        """Returns the command that ends the job, without the further messages that follow it."""
        job, count = self._job, len(self._job._messages)
        if result is None:
            return line(f"BATCH {count} --ack" if count else "ACK", job.topic, GROUP, receipt=self._receipt)
        kind, body = result if isinstance(result, tuple) else (None, b"")
        options = {"type": kind, "missing": None if kind else escaped(result, "a cause"), "with": count or None}
        return line("DONE", job.topic, len(body), receipt=self._receipt, **options) + body + b"\n"

    async def _finish(self, value: Any) -> BaseException | None:
        """Ends the job together with its messages. Returns an error if the job must be given back instead."""
        job, further, result, waits_since = self._job, self._job._messages, self._result(value), None
        older: compat.Finish | None = None

        def older_form() -> Request | None:
            nonlocal older
            older = older or compat.Finish(job, result)
            return older.request(receipt, further)

        while True:
            receipt = self._receipt
            try:
                await self._cluster.ask(
                    joined(self._ending(result), [message.encode(message.id) for message in further]),
                    len(further) + 1,
                    needs=needs_of(further),
                    stores="enqueued" if further else None,
                    older=older_form,
                )
                return None
            except WiberError as error:
                code = error.code if isinstance(error, Refused) else "outage"
                if code in _OVER and receipt == self._receipt:
                    log.info("%s was ended before this answer, or belongs to another worker: %s", self._name, error)
                    return None
                if code in _OVER or (older and older.drops_result(error)):
                    continue
                if isinstance(error, Conflict) and "mismatch" not in code and error.index is not None:
                    if code == "id_conflict":
                        log.warning("%s leaves out a message to %s: %s", self._name, further[error.index].topic, error)
                    del further[error.index]
                elif code.startswith(("too_large", "usage", "bad_")):
                    return Reject(f"its messages were refused: {error}")
                elif not (isinstance(error, Denied) or code.startswith(("outage", "topic_full", "too_many", "needs_"))):
                    return error
                elif self._stopping.is_set() or (waits_since and time.monotonic() - waits_since > self._max_run):
                    log.warning("%s will run again, because its end cannot be stored: %s", self._name, error)
                    return None if code == "outage" else Defer(_NO_ROOM_SECONDS)
                else:
                    if not waits_since:
                        log.warning("the end of %s waits: %s", self._name, error)
                    waits_since = waits_since or time.monotonic()
                    await asyncio.sleep(_HURRIED_SECONDS)

    async def _give_back(self, error: BaseException) -> None:
        job, receipt, older = self._job, self._receipt, None
        if job.stopped:
            log.info("%s was stopped: %s", self._name, job.stopped)
            error = job.stopped if isinstance(job.stopped, TimedOut) else Defer(0)
        delay = ms(min(error.delay, _MAX_DELAY_SECONDS)) if isinstance(error, Defer | Retry) else None
        if isinstance(error, Defer):
            scope = error.scope.replace("queue", "group")
            command = line("DEFER", job.topic, GROUP, receipt=receipt, delay=delay, scope=scope)
        else:
            # The first frame is the library's.
            error = error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)
            log.warning("%s has failed in attempt %d", self._name, job.attempt, exc_info=error)
            text, rejects = _sendable("".join(traceback.format_exception(error)).strip()), isinstance(error, Reject)
            kind = "".join(filter(str.isprintable, type(error).__name__))[:64] or None
            about = {"error": escaped(text, "an error"), "kind": escaped(kind, "a kind")}
            command = line("FAIL", job.topic, receipt=receipt, **about, delay=delay, reject=rejects)
            older = functools.partial(compat.failure, job.topic, receipt, text, rejects, delay)
        while True:
            try:
                await self._cluster.ask(command, older=older)
                return
            except Unavailable:
                if self._via.closed.done() or self._stopping.is_set():
                    raise
