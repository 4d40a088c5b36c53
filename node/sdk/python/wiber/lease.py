"""One job in a worker: extends its deadline while the handler runs, and answers with the handler's outcome."""

from __future__ import annotations

import asyncio
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

from . import threads
from .client import batch_of, needs_of
from .cluster import Cluster, log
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
from .handle import GROUP, RESULT_ERROR, RESULT_GROUP, RESULT_OFFSET, RESULT_TTL
from .job import Job
from .message import Message, escaped, line, ms

#: Only the answer to an extension tells of a cancellation. After the loss of a node, the cluster waits just 6 s for one.
_EXTEND_SECONDS, _HURRIED_SECONDS = 3, 0.5
#: After `max_run`, a handler has this long to stop.
_STOP_SECONDS = 5
_NO_ROOM_SECONDS = 60
_MAX_DELAY_SECONDS = 30 * 86_400
_OVER = ("receipt_expired", "cancelled", "no_group")


@dataclass
class Ended:
    """What a handler has returned or raised."""

    value: Any = None
    error: BaseException | None = None


class Lease:
    task: asyncio.Task[None]

    def __init__(self, cluster: Cluster, job: Job, via: Connection, max_run: float, stopping: asyncio.Event) -> None:
        self._cluster, self._job, self._max_run, self._stopping = cluster, job, max_run, stopping
        self._name = f"the job {job.id} of {job.topic}"
        #: It ends before any answer but a finish, because such an answer can bring the job back at once.
        self.takes_receipts = True
        self.renew(job, via)

    def renew(self, delivery: Job, via: Connection) -> None:
        self._receipt, self._via = delivery._fields["receipt"], via
        self._timeout = delivery._fields["ack_timeout_ms"] / 1000

    async def run(self, places: asyncio.Semaphore, call: Callable[[Job], Future[Ended]], may_be_stale: bool) -> None:
        extending = threads.spawn(self._extend())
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
            extending.cancel()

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
        ended = asyncio.wrap_future(ending)
        if not (await asyncio.wait([ended], timeout=self._max_run))[0]:
            self._job._stop(TimedOut(f"the job has run for more than {self._max_run:g} s"))
            if not (await asyncio.wait([ended], timeout=_STOP_SECONDS))[0]:
                return Ended(error=self._job.stopped)
        return ended.result()

    async def _extend(self) -> None:
        job, waited, expired = self._job, 0.0, None
        while True:
            pause = min(_HURRIED_SECONDS, self._timeout / 3)
            await asyncio.sleep(pause)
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

    def _result(self, value: Any, problem: str = "") -> list[Message]:
        """Returns the job's result, if it asks for one. A value that cannot be stored must not repeat the job."""
        job = self._job
        if RESULT_TTL not in job.headers or job.topic.startswith("dead.") or len(job.topic.encode()) > 241:
            return []
        text = job.headers[RESULT_TTL]
        ttl = ((int(text) if text.isdecimal() else 0) or 3_600_000) / 1000
        headers = {RESULT_GROUP: GROUP, RESULT_OFFSET: str(job.offset)}
        if problem:
            log.warning("the result of %s cannot be stored: %s", self._name, problem)
            headers[RESULT_ERROR] = problem[:200]
        try:
            return [Message(f"results.{job.topic}", value, key=job.id, ttl=ttl, headers=headers)]
        except Exception as error:  # noqa: BLE001 - It becomes the result.
            return self._result(None, repr(error))

    async def _finish(self, value: Any) -> BaseException | None:
        """Ends the job together with its messages. Returns an error if the job must be given back instead."""
        job, further, result, waits_since = self._job, self._job._messages, self._result(value), None
        while True:
            receipt, messages = self._receipt, further + result
            try:
                if messages:
                    first = line("BATCH", len(messages), "--ack", job.topic, GROUP, receipt=receipt)
                    command = batch_of(first, messages, (message.id for message in messages))
                else:
                    command = line("ACK", job.topic, GROUP, receipt=receipt)
                await self._cluster.ask(command, len(messages) + 1, needs=needs_of(messages))
                return None
            except WiberError as error:
                code = error.code if isinstance(error, Refused) else "outage"
                if code in _OVER and receipt == self._receipt:
                    log.info("%s was ended before this answer, or belongs to another worker: %s", self._name, error)
                    return None
                if code in _OVER:
                    continue
                if isinstance(error, Conflict) and "mismatch" not in code and error.index is not None:
                    if code == "id_conflict":
                        log.warning("%s leaves out a message to %s: %s", self._name, further[error.index].topic, error)
                    del further[error.index]
                elif code in ("too_large", "usage") and result and RESULT_ERROR not in result[0].headers:
                    result = self._result(None, str(error))
                elif code in ("too_large", "usage"):
                    return Reject(f"its messages were refused: {error}")
                elif isinstance(error, Denied) and result and result[0].topic in str(error):
                    log.warning("%s is done without a result: %s", self._name, error)
                    result = []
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
        job, options = self._job, dict[str, object]()
        if job.stopped:
            log.info("%s was stopped: %s", self._name, job.stopped)
            error = job.stopped if isinstance(job.stopped, TimedOut) else Defer(0)
        if isinstance(error, Defer | Retry):
            options["delay"] = ms(min(error.delay, _MAX_DELAY_SECONDS))
        if isinstance(error, Defer):
            verb, options["scope"] = "DEFER", error.scope.replace("queue", "group")
        else:
            # The first frame is the library's.
            error = error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)
            log.warning("%s has failed in attempt %d", self._name, job.attempt, exc_info=error)
            # The cluster keeps the last 1,024 bytes, where a traceback has its cause.
            text = "".join(traceback.format_exception(error)).strip()[-1024:].encode(errors="replace").decode()
            verb, options["error"] = "REJECT" if isinstance(error, Reject) else "NACK", escaped(text, "an error")
        while True:
            try:
                await self._cluster.ask(line(verb, job.topic, GROUP, receipt=self._receipt, **options))
                return
            except Unavailable:
                if self._via.closed.done() or self._stopping.is_set():
                    raise
