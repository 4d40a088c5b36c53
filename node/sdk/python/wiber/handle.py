"""A job as its producer sees it: its record, its result, its retry and its cancellation."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic

from . import compat, threads
from .client import Client
from .cluster import no_older_form
from .errors import Denied, JobCancelled, JobFailed, JobLost, Refused, ResultMissing, Seconds, seconds
from .message import decoded
from .notices import warn_once
from .records import JobFields, JobRecord, JobRef, State, record_of
from .threads import blocking, on_loop

__all__ = ["JobHandle", "State"]

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    T_co = TypeVar("T_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    T_co = TypeVar("T_co", covariant=True)


class JobHandle(Generic[T_co]):
    """Names a job. Another program gets the same with `Queue.job(id)`."""

    def __init__(
        self,
        client: Client,
        queue: str,
        id: str,
        offset: int | None = None,
        cluster: str = "",
        serial: int | None = None,
        duplicate: bool = False,
    ) -> None:
        self.queue, self.id = queue, id
        #: Whether the enqueue has stored nothing, because this job already had the id or the unique name.
        self.duplicate = duplicate
        self._client, self._job = client, JobRef(queue, id, cluster, serial, offset)
        #: The job is a row of an outbox, so the cluster may not have it yet.
        self._is_ahead = False
        self._rebuild: Callable[[Any], T_co] = lambda value: value

    @on_loop
    async def aget(self) -> JobRecord | None:
        """Returns the job's record, or `None` for a job that the cluster does not know, or no longer."""
        job = await self._ask("")
        return record_of(job) if job else None

    get = blocking(aget)

    @on_loop
    async def astate(self) -> State | None:
        """Returns `None` for a job that the cluster does not know, or no longer."""
        cluster = self._client._cluster
        job = await (self._ask("") if await cluster.has_records() else compat.look(cluster, self._job))
        return job.get("state")

    state = blocking(astate)

    async def aresult(self, timeout: Seconds | None = None, *, ahead: bool = False) -> T_co:
        """Waits for the job's end, and returns the value of its handler. With `ahead`, it need not be stored yet.

        Raises `JobFailed`, `JobCancelled`, `JobLost` or `ResultMissing`, and after `timeout`, `TimedOut`.
        """
        return self._rebuild(await self._result(timeout, ahead))

    def result(self, timeout: Seconds | None = None, *, ahead: bool = False) -> T_co:
        """Waits for the job's end, and returns the value of its handler. With `ahead`, it need not be stored yet.

        Raises `JobFailed`, `JobCancelled`, `JobLost` or `ResultMissing`, and after `timeout`, `TimedOut`.
        """
        if asyncio._get_running_loop():
            warn_once(f"a wait for a job of {self.queue} blocks the event loop; write `await job.aresult()`")
        return self._rebuild(blocking(self._result)(timeout, ahead))

    @on_loop
    async def _result(self, timeout: Seconds | None, ahead: bool) -> Any:
        cluster, until = self._client._cluster, None if timeout is None else threads.now() + seconds(timeout)
        ahead = ahead or (self._is_ahead and self._job.serial is None)

        def left() -> float | None:
            return until and max(until - threads.now(), 0)

        while True:
            try:
                if not cluster.is_older:
                    return self._outcome(await cluster.waits.ended(self._job, ahead, left()))
            except Refused as error:
                if error.code not in ("unknown", "needs_upgrade"):
                    raise
            if (job := await compat.poll(cluster, self._job, ahead, left())) is not None:
                return self._outcome(job)

    @on_loop
    async def aretry(self) -> bool:
        """Runs a delayed or retrying job now, and a dead one again. Returns whether it has done so."""
        if not await self._client._cluster.has_records(asks_again=True):
            return await compat.retry(self._client._cluster, self._job)
        return bool((await self._ask(" --retry")).get("count"))

    retry = blocking(aretry)

    @on_loop
    async def acancel(self) -> bool:
        """Ends the job, also if it is delayed or runs. Returns whether it is cancelled now."""
        if not await self._client._cluster.has_records(asks_again=True):
            return await compat.cancel(self._client._cluster, self._job)
        try:
            steered = await self._ask(" --cancel")
        except Denied as error:
            # With the older verbs, `publish` and `subscribe` are enough to cancel anybody's delayed job.
            try:
                return await compat.cancel(self._client._cluster, copy.copy(self._job))
            except Denied:
                raise error from None
        return bool(steered.get("count")) or steered.get("state") == "cancelled"

    cancel = blocking(acancel)

    async def _ask(self, steering: str) -> JobFields:
        try:
            answer = await self._client._cluster.ask(
                lambda cluster: f"JOB {self._job.words(cluster)}{steering}\n".encode(),
                changes=bool(steering),
                reads=not steering,
                older=no_older_form,
            )
        except Refused as error:
            if error.code != "no_group":
                raise
            return {}
        job: JobFields = answer.document or {}
        self._keep_to(job)
        return job

    def _keep_to(self, job: JobFields) -> None:
        """Makes the handle name this job, also when its id is used again."""
        if "serial" in job:
            self._job = JobRef(self.queue, self.id, self._client._cluster.id, job["serial"], job.get("offset"))

    def _outcome(self, job: JobFields) -> Any:
        self._keep_to(job)
        name, state, successor = f"the job {self.id} of {self.queue}", job.get("state"), job.get("successor")
        if state == "done" and not job.get("result_missing"):
            return decoded(job.get("result_type"), job.get("result"), job.get("result_base64"))
        if state == "done":
            raise ResultMissing(f"{name} is done, but has no result: {job['result_missing']}")
        if state == "dead":
            failed = JobFailed(f"{name} is dead: {job['error'] or 'its workers have crashed or timed out'}")
            failed.kind = job.get("error_kind")
            raise failed
        if state == "cancelled":
            cancelled = JobCancelled(f"{name} was cancelled" + (f", and replaced by {successor}" if successor else ""))
            cancelled.successor = successor
            raise cancelled
        if state == "lost":
            raise JobLost(f"{name} was deleted before its end, by a limit or its time to live")
        raise ResultMissing(f"{name} is unknown or has ended, and its result has expired or was not kept")

    def __repr__(self) -> str:
        return f"<JobHandle {self.queue} {self.id}>"
