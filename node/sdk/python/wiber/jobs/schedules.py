"""The schedules of a queue."""

from __future__ import annotations

import secrets
from typing import Any, Literal, TypedDict

from ..connections.cluster import Cluster, log
from ..forms.errors import Refused, Seconds
from ..forms.message import TYPE, encoded, escaped, header_options, label, line, ms, settings, word
from ..forms.records import State
from ..messages.store import Stored


class ScheduleRun(TypedDict):
    at_ms: int
    outcome: Literal["stored", "skipped", "refused"]
    job_id: str | None
    state: State | None
    #: Why the run was refused.
    error: str | None


class Schedule(TypedDict):
    """A schedule of a queue. Times are milliseconds since the Unix epoch."""

    name: str
    cron: str | None
    zone: str | None
    every_ms: int | None
    text: str | None
    key: str | None
    overlap: Literal["allow", "skip"]
    job_name: str | None
    paused: bool
    #: Whether a worker has declared it. It is `abandoned` if no connected worker does so any more.
    declared: bool
    abandoned: bool
    next_run_ms: int
    #: The last ten, newest first.
    runs: list[ScheduleRun]


def _check_name(name: str) -> str:
    return word(name, "the name of a schedule")


class Schedules:
    def __init__(self, cluster: Cluster, queue: str, declaration: bytes) -> None:
        self._cluster, self._queue, self._declaration = cluster, queue, declaration

    async def set(
        self,
        name: str,
        data: Any = None,
        *,
        cron: str | None = None,
        zone: str | None = None,
        every: Seconds | None = None,
        key: str | None = None,
        overlap: str | None = None,
        job_name: str | None = None,
        declared: bool = False,
    ) -> None:
        """Creates or replaces a schedule. `declared` is true if the schedule comes from a worker's code."""
        if isinstance(data, bytes | bytearray | memoryview):
            raise TypeError("the data of a schedule is text or JSON")
        kind, body = encoded(data, f"the data of the schedule {name}")
        job_name = escaped(label(job_name, "the name of a job"), "a name")
        command = line(
            "SCHEDULE",
            _check_name(name),
            *header_options({TYPE: kind}),
            cron=escaped(cron, "a cron expression"),
            key=escaped(key, "a key"),
            text=escaped(body.decode() or None, "the data"),
            **settings(zone=zone, every=ms(every), overlap=overlap),
            queue=self._queue,
            job_name=job_name,
            declared=declared,
        )
        answer = await self._cluster.ask(command, changes=True, needs=[self._declaration], stores=True)
        if warning := answer.document.get("warning"):
            log.warning("the schedule %s: %s", name, warning)

    async def delete(self, name: str) -> None:
        command = line("SCHEDULE", _check_name(name), queue=self._queue, delete=True)
        final = ["no_schedule", "no_group"]
        try:
            await self._cluster.ask(command, changes=True, final=final)
        except Refused as error:
            if error.code not in final:
                raise

    async def list(self) -> list[Schedule]:
        found: list[Schedule] = []
        after = None
        try:
            while True:
                command = line("SCHEDULES", queue=self._queue, after=after)
                page = (await self._cluster.ask(command)).document
                found += page["schedules"]
                if (after := page["next_after"]) is None:
                    return found
        except Refused as error:
            if error.code != "no_group":
                raise
            return []

    async def steer(self, name: str, **options: object) -> Any:
        command = line("SCHEDULE", _check_name(name), queue=self._queue, **options)
        return (await self._cluster.ask(command, changes=True)).document

    async def run(self, name: str) -> Stored:
        """Enqueues a run of the schedule now. A random token ensures that a retried request makes only one run."""
        job = await self.steer(name, run=True, token=1 + secrets.randbits(48))
        return Stored(job["id"], serial=job.get("serial"))
