"""Jobs on a cluster before log format 5, where nodes identify jobs only by offset.

On these clusters a job is a published message, and its result is a record in `results.<queue>`. Waiting for a
result uses polling. Schedule names are global, not per queue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any
from weakref import WeakKeyDictionary

from ..connections import threads
from ..connections.cluster import Cluster, Request, log, needs_upgrade
from ..connections.waits import timed_out
from ..forms.errors import Denied, Refused, Unavailable
from ..forms.message import (
    GROUP,
    JOB_NAME,
    RESULT_TTL,
    TYPE,
    Encoded,
    Message,
    Record,
    escaped,
    joined,
    line,
    new_id,
    type_of,
)
from ..forms.records import JobFields, JobRef, progress_of

_RESULT_GROUP, _RESULT_OFFSET, _RESULT_ERROR = "job-group", "job-offset", "result-error"
_OPEN = ("delayed", "waiting", "running", "retrying")
#: The waits of one client ask in turn, so that thousands of them do not delay its other requests.
_poll_semaphores: WeakKeyDictionary[Cluster, asyncio.Semaphore] = WeakKeyDictionary()


def published(first: bytes, messages: Sequence[Message], ids: Sequence[str] = ()) -> Request | None:
    """Builds a request: the command `first`, then one `PUBLISH` per message.

    Returns `None` if a message has job options that need log format 5.
    """
    if any(message.terms for message in messages):
        return None
    parts = [message.encode(ids[at] if ids else message.id, True) for at, message in enumerate(messages)]
    return joined(first, parts), len(messages) + bool(first)


class Finish:
    """Acknowledges a job, and stores its result as a message. If the result cannot be stored, the job must still
    not run again.

    If `result` is a `str`, it is not a result but the reason why the handler's value cannot be sent.
    """

    def __init__(self, job: Record, result: Encoded | str | None) -> None:
        self._job = job
        self._result: Message | None = None
        if result and not job.topic.startswith("dead.") and len(job.topic.encode()) <= 241:
            self._set(result)

    def _set(self, result: Encoded | str) -> None:
        job, text = self._job, self._job.headers[RESULT_TTL]
        kind, body = result if isinstance(result, tuple) else ("application/json", b"null")
        ttl = ((int(text) if text.isdecimal() and len(text) <= 15 else 0) or 3_600_000) / 1000
        headers = {TYPE: kind, _RESULT_GROUP: GROUP, _RESULT_OFFSET: str(job.offset)}
        if isinstance(result, str):
            headers[_RESULT_ERROR] = result[:200]
        self._result = Message(f"results.{job.topic}", body, key=job.id, ttl=ttl, headers=headers)

    def request(self, receipt: str, further: list[Message]) -> Request | None:
        messages = [*further, self._result] if self._result else further
        verb = f"BATCH {len(messages)} --ack" if messages else "ACK"
        return published(line(verb, self._job.topic, GROUP, receipt=receipt), messages)

    def drops_result(self, error: Exception) -> bool:
        """Drops the result if it may have caused `error`, the cluster's refusal of the request. Returns whether it
        did drop the result.
        """
        if not (self._result and isinstance(error, Refused)):
            return False
        if error.code in ("too_large", "usage") and _RESULT_ERROR not in self._result.headers:
            self._set(str(error))
        elif error.code == "usage" or (isinstance(error, Denied) and self._result.topic in str(error)):
            self._result = None
        else:
            return False
        log.warning("the result of the job %s of %s cannot be stored: %s", self._job.id, self._job.topic, error)
        return True


def failure(queue: str, receipt: str, text: str, rejects: bool, delay_ms: int | None) -> Request:
    """Returns the `NACK` or `REJECT` that replaces `FAIL` on an older cluster. The cluster keeps the last 1,024
    bytes of the error, because a traceback ends with the cause.
    """
    error = escaped(text[-1024:], "an error")
    return line("REJECT" if rejects else "NACK", queue, GROUP, receipt=receipt, delay=delay_ms, error=error), 1


async def look(cluster: Cluster, job: JobRef) -> JobFields:
    """Returns the job's fields from the queue's listing. Returns no fields if the job is unknown."""
    before = None
    while True:
        while job.offset is None or job.cluster != cluster.id:
            found = (await cluster.ask(line("FIND", job.queue, job.id, before=before))).document
            job.offset, job.serial, job.cluster = found["offset"] if found["is"] == "stored" else None, None, cluster.id
            if found["is"] not in ("stored", "earlier"):
                return {} if found["is"] == "unknown" else {"state": found["is"]}
            before = found["offset"] if found["is"] == "earlier" else None
        jobs = (await cluster.ask(line("JOBS", job.queue, GROUP, offset=job.offset))).document["jobs"]
        if job.cluster == cluster.id:
            return next((listed for listed in jobs if listed["id"] in (None, job.id)), {})


async def poll(cluster: Cluster, job: JobRef, is_ahead: bool, timeout: float | None) -> JobFields | None:
    """Polls until the job has ended, and returns its details. Returns `None` if the cluster upgrades to log format
    5 in the meantime.
    """
    began, turns = threads.now(), _poll_semaphores.setdefault(cluster, asyncio.Semaphore(4))
    known = "no node has answered yet"

    async def ended() -> JobFields | None:
        nonlocal known
        listed = await look(cluster, job)
        known = progress_of(listed)
        # Also keep waiting for a lost job that still has a worker. It was deleted while it ran, and its worker can
        # still finish it.
        if listed.get("state") in _OPEN or (listed.get("state") == "lost" and listed["worker"]):
            return None
        found = await _with_result(cluster, job, listed)
        return None if is_ahead and "state" not in found and job.offset is None else found

    async def repeat() -> JobFields | None:
        nonlocal known
        while True:
            try:
                async with turns:
                    if (found := await ended()) or not cluster.is_older:
                        return found
            except Denied:
                if await cluster.has_records(asks_again=True):
                    return None
                raise
            except Unavailable as error:
                known = str(error)
            await asyncio.sleep(min(0.5, 0.002 + (threads.now() - began) / 8))

    try:
        return await asyncio.wait_for(repeat(), timeout)
    except asyncio.TimeoutError:
        raise timed_out(job, known) from None


async def _with_result(cluster: Cluster, job: JobRef, listed: JobFields) -> JobFields:
    if listed.get("state") in ("dead", "cancelled"):
        return listed
    command = line("READ", f"results.{job.queue}", key=escaped(job.id, "an id"), last=16)
    for result in reversed((await cluster.ask(command)).records):
        offset, missing = result.headers.get(_RESULT_OFFSET), result.headers.get(_RESULT_ERROR)
        is_of_job = offset is None or job.offset is None or offset == str(job.offset)
        is_deletion = result.ends_key and missing is None
        if is_of_job and result.headers.get(_RESULT_GROUP, GROUP) == GROUP and not is_deletion:
            value = {"result": result.text, "result_base64": result._fields.get("data")}
            return {"state": "done", **value, "result_type": type_of(result.headers), "result_missing": missing}
    return {**listed, "result_missing": "it has expired or was not kept"}


async def cancel(cluster: Cluster, job: JobRef) -> bool:
    listed = await look(cluster, job)
    if listed.get("state") == "delayed":
        try:
            command = line("CANCEL", job.queue, job.id, id=new_id())
            return bool(await cluster.ask(command, changes=True, final=["not_delayed"]))
        except Refused as error:
            if error.code != "not_delayed":
                raise
        listed = await look(cluster, job)
    if listed.get("state") in (*_OPEN, "dead") and job.offset:
        command = line("CANCEL", job.queue, GROUP, offsets=job.offset)
        if (await cluster.ask(command, changes=True, cluster=job.cluster)).document:
            return True
        listed = await look(cluster, job)
    return listed.get("state") == "cancelled"


async def retry(cluster: Cluster, job: JobRef) -> bool:
    async def ask(verb: str, offset: int | None) -> Any:
        command = line(verb, job.queue, GROUP, offsets=offset)
        return (await cluster.ask(command, changes=True, cluster=job.cluster)).document

    listed = await look(cluster, job)
    if listed.get("state") == "delayed":
        raise needs_upgrade("running a delayed job now")
    if listed.get("state") == "retrying":
        return bool(await ask("RUN", job.offset))
    if listed.get("state") != "dead" or not listed.get("dead_offset"):
        return False
    return bool((await ask("REDRIVE", listed["dead_offset"]))["count"])


async def delayed(cluster: Cluster, queue: str, limit: int) -> list[Any]:
    """Lists delayed jobs. The cluster does not report their keys."""
    answer = await cluster.ask(line("DELAYED", queue, limit=limit))
    return [{"id": job["id"], "key": None} for job in answer.document]


async def schedule_owner(cluster: Cluster, name: str) -> str | None:
    """Returns the topic of the schedule with this name, if there is one."""
    try:
        found = (await cluster.ask(line("SCHEDULES", name))).document["schedules"]
    except Refused as error:
        if error.code != "no_schedule":
            raise
        return None
    return str(found[0]["topic"]) if found else None


async def schedule_target(cluster: Cluster, queue: str, name: str, job_name: str | None) -> dict[str, object]:
    """Returns the options that assign a schedule to a queue. Raises if another queue has a schedule of that name."""
    if (owner := await schedule_owner(cluster, name) or queue) != queue:
        raise needs_upgrade(f"{owner} has a schedule {name}, so choose another name. Using it twice")
    return {"topic": queue, "header": job_name and f"{JOB_NAME}={job_name}"}


def schedules_of(queue: str, schedules: list[Any]) -> list[Any]:
    """Selects the schedules of a queue from those of the cluster, and adds the keys that older nodes lack."""
    lacking = {"paused": False, "declared": False, "abandoned": False, "runs": []}
    return [{**lacking, **of, "job_name": of["headers"].get(JOB_NAME)} for of in schedules if of["topic"] == queue]
