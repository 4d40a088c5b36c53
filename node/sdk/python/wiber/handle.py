"""A job as its producer sees it: its state, its result and its cancellation."""

from __future__ import annotations

import asyncio
import time
from typing import Any, Literal
from weakref import WeakKeyDictionary

from .client import Client
from .cluster import Cluster
from .errors import JobCancelled, JobFailed, JobLost, Refused, ResultMissing, Seconds, TimedOut, Unavailable, seconds
from .message import Record, escaped, line, new_id
from .threads import blocking, on_loop

State = Literal["delayed", "waiting", "running", "retrying", "dead", "done", "cancelled", "lost"]
GROUP = "workers"
#: The headers of the convention for results.
RESULT_TTL, RESULT_GROUP, RESULT_OFFSET, RESULT_ERROR = "result-ttl-ms", "job-group", "job-offset", "result-error"
_OPEN = ("delayed", "waiting", "running", "retrying")
#: The waits of one client ask in turn, so that thousands of them do not delay its other requests.
_turns: WeakKeyDictionary[Cluster, asyncio.Semaphore] = WeakKeyDictionary()


class JobHandle:
    """Names a job. Another program gets the same with `Queue.job(id)`."""

    def __init__(self, client: Client, queue: str, id: str, offset: int | None = None, cluster: str = "") -> None:
        self.queue, self.id = queue, id
        self._client, self._offset, self._cluster_id = client, offset, cluster

    @on_loop
    async def astate(self) -> State | None:
        """Returns `None` for a job that the cluster does not know, or no longer."""
        state: State | None = (await self._look()).get("state")
        return state

    state = blocking(astate)

    @on_loop
    async def aresult(self, timeout: Seconds | None = None) -> Any:
        """Waits for the job's end, and returns the value of its handler.

        Raises `JobFailed`, `JobCancelled`, `JobLost` or `ResultMissing`, and after `timeout`, `TimedOut`.
        """
        known = ["no node has answered yet"]
        try:
            return await asyncio.wait_for(self._wait(known), None if timeout is None else seconds(timeout))
        except asyncio.TimeoutError:
            raise TimedOut(f"the job {self.id} of {self.queue} has no result yet: {known[0]}") from None

    result = blocking(aresult)

    @on_loop
    async def acancel(self) -> bool:
        """Ends the job, also if it is delayed or runs. Returns whether it is cancelled now."""
        cluster = self._client._cluster
        job = await self._look()
        if job.get("state") == "delayed":
            try:
                command = line("CANCEL", self.queue, self.id, id=new_id())
                return bool(await cluster.ask(command, changes=True, final=["not_delayed"]))
            except Refused as error:
                if error.code != "not_delayed":
                    raise
            job = await self._look()
        if job.get("state") in (*_OPEN, "dead") and self._offset:
            command = line("CANCEL", self.queue, GROUP, offsets=self._offset)
            if (await cluster.ask(command, changes=True, cluster=self._cluster_id)).document:
                return True
            job = await self._look()
        return job.get("state") == "cancelled"

    cancel = blocking(acancel)

    async def _wait(self, known: list[str]) -> Any:
        began, turns = time.monotonic(), _turns.setdefault(self._client._cluster, asyncio.Semaphore(4))
        while True:
            try:
                async with turns:
                    job = await self._look()
                    # A job that is deleted while it runs can still be finished.
                    if job.get("state") not in _OPEN and not (job.get("state") == "lost" and job["worker"]):
                        return self._outcome(job, await self._stored_result())
                known[0] = f"it is {job['state']}" + (f" after {job['error']}" if job.get("error") else "")
            except Unavailable as error:
                known[0] = str(error)
            await asyncio.sleep(min(0.5, 0.002 + (time.monotonic() - began) / 8))

    def _outcome(self, job: dict[str, Any], result: Record | None) -> Any:
        name, state = f"the job {self.id} of {self.queue}", job.get("state")
        if state == "dead":
            raise JobFailed(f"{name} is dead: {job['error'] or 'its workers have crashed or timed out'}")
        if state == "cancelled":
            raise JobCancelled(f"{name} was cancelled")
        if result and RESULT_ERROR in result.headers:
            raise ResultMissing(f"{name} is done, but its result could not be stored: {result.headers[RESULT_ERROR]}")
        if result:
            return result.data
        if state == "lost":
            raise JobLost(f"{name} was deleted before its end, by a limit or its time to live")
        raise ResultMissing(f"{name} is {state or 'unknown or has ended'}, and its result has expired or was not kept")

    async def _stored_result(self) -> Record | None:
        command = line("READ", f"results.{self.queue}", key=escaped(self.id, "an id"), last=16)
        for result in reversed((await self._client._cluster.ask(command)).records):
            offset = result.headers.get(RESULT_OFFSET)
            is_of_job = offset is None or self._offset is None or offset == str(self._offset)
            is_deletion = result.ends_key and RESULT_ERROR not in result.headers
            if is_of_job and result.headers.get(RESULT_GROUP, GROUP) == GROUP and not is_deletion:
                return result
        return None

    async def _look(self) -> dict[str, Any]:
        """Returns the job as the queue lists it, or nothing."""
        cluster, before = self._client._cluster, None
        while True:
            while self._offset is None or self._cluster_id != cluster.id:
                found = (await cluster.ask(line("FIND", self.queue, self.id, before=before))).document
                self._offset, self._cluster_id = found["offset"] if found["is"] == "stored" else None, cluster.id
                if found["is"] not in ("stored", "earlier"):
                    return {} if found["is"] == "unknown" else {"state": found["is"]}
                before = found["offset"] if found["is"] == "earlier" else None
            jobs = (await cluster.ask(line("JOBS", self.queue, GROUP, offset=self._offset))).document["jobs"]
            if self._cluster_id == cluster.id:
                return next((job for job in jobs if job["id"] in (None, self.id)), {})

    def __repr__(self) -> str:
        return f"<JobHandle {self.queue} {self.id}>"
