"""Reads and writes a job's steps while its handler runs. The job can be delivered again meanwhile, so each request
uses the newest delivery's receipt.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..connections.cluster import Cluster, log
from ..forms.errors import (
    JobCancelled,
    JobLost,
    OutcomeUnknown,
    Refused,
    Reject,
    Sleeping,
    Unavailable,
    WiberError,
    WorkerStopped,
)
from ..forms.message import GROUP, escaped, joined, line, needs_of
from ..forms.notices import warn_once
from ..jobs.step_requests import Find, ReadChildren, Report, StepRequest, Write, WriteProgress
from . import refusals
from .relisting import relisted

if TYPE_CHECKING:
    from .lease import Lease

_MAX_STEPS = 1_000
_PAUSE_SECONDS = 0.5
#: A node that lags cannot tell which id of a step is taken. The step is sent so often before that refusal counts.
_UNCLEAR_TRIES = 5


def _progress_options(report: Report | None) -> dict[str, object]:
    return {"progress": f"{report[0]:.6f}", "text": escaped(report[1], "a text")} if report else {}


class Journal:
    def __init__(self, lease: Lease, cluster: Cluster) -> None:
        self._lease, self._cluster, self._job = lease, cluster, lease.job
        #: The documents of the job's steps. That of a step that this run has written is `None` until it is read.
        self._steps: dict[Find, dict[str, Any] | None] = {}
        self._reading = asyncio.Lock()
        self._unstored: dict[str, Reject] = {}
        #: The wait or join in which the job sleeps once its handler has ended.
        self.postponed: Write | None = None

    async def serve(self, request: StepRequest) -> Any:
        if isinstance(request, Find):
            return await self._find(request)
        if isinstance(request, Write):
            if request.kind == "join":
                *parts, request = await relisted(self._ask, self._job.topic, request)
                for part in parts:
                    if await self._write(part) == "known":
                        return "known"
            if request.may_sleep:
                return await self._write_staying(request)
            return await (self._store if request.kind == "step" else self._write)(request)
        if isinstance(request, ReadChildren):
            return await self._read("CHILDREN", request.position, join=escaped(request.join, "a name"))
        return await self._write_progress(request)

    async def _find(self, wanted: Find) -> dict[str, Any] | None:
        async with self._reading:
            # Read the steps again if the job was redelivered during this run, because another worker may have stored
            # further steps.
            while receipt := self._lease.unread_steps:
                await self._load()
                if self._lease.unread_steps == receipt:
                    self._lease.unread_steps = None
        if wanted not in self._steps:
            if len(self._steps) < _MAX_STEPS:
                return None
            advice = "make them larger, or give the work to children"
            raise Refused(f"step_refused a job has at most {_MAX_STEPS} steps: {advice}")
        if not self._steps[wanted]:
            await self._load(wanted.name)
        return step if (step := self._steps[wanted]) and step["state"] != "open" else None

    async def _load(self, name: str | None = None) -> None:
        position = 0
        while position is not None:
            page = await self._read("STEPS", position, name=escaped(name, "a name"))
            self._steps |= {Find(of["kind"], of["name"]): of for of in page["steps"] if of["state"] != "early"}
            position = page["next"]

    async def _read(self, verb: str, position: int, **options: object) -> Any:
        options["from"] = position
        if page := await self._ask(lambda receipt: line(verb, self._job.topic, receipt=receipt, **options)):
            return page
        raise self._end(JobLost("the job was deleted while it ran"))

    async def _store(self, write: Write) -> str:
        """Stores a step whose function has run. If the cluster refuses the step, the job must not be retried,
        because a retry would run the function again.
        """
        job, messages, unclear = self._job, list(write.messages), 0
        title = f"the step {write.name!r} of {job._title}"
        job._unstored = self._unstored
        while True:
            try:
                answer = await self._write(write._replace(messages=messages))
                self._unstored.pop(write.name, None)
                return answer
            except (Refused, Unavailable, OutcomeUnknown) as error:
                if refusals.leave_out(title, messages, error):
                    continue
                text = f"{error}; the step {write.name!r} has run but is not stored, so a retry runs it again"
                unclear += refusals.is_id_taken(error)
                waits = unclear < _UNCLEAR_TRIES if refusals.is_id_taken(error) else refusals.lacks_room(error)
                if not (waits or job.stopped):
                    self._unstored.pop(write.name, None)
                    error.args, error._is_final = (text,), True
                    raise
                if write.name not in self._unstored:
                    log.warning("%s waits: %s", title, error)
                self._unstored[write.name] = Reject(text)
            if job.stopped:
                raise job.stopped
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _write_staying(self, write: Write) -> str:
        """Asks the cluster to let the job wait for a signal or for child jobs.

        With `--stay`, a job that has a unique name or a key sleeps only after its handler has ended. Otherwise a
        cancellation could free the name or the key while the handler's `finally` blocks still run.
        """
        if (answer := await self._write(write._replace(options={**write.options, "stay": True}))) != "leaving":
            return answer
        if isinstance(position := write.options.get("from"), int):
            write = Write("join", write.name, {"from": position + len(write.messages)})
        self.postponed = write._replace(progress=None)
        return "sleeping"

    async def sleep(self) -> None:
        if self.postponed:
            await self._write(self.postponed)

    async def _write(self, write: Write) -> str:
        lease, (content_type, body) = self._lease, write.value or (None, b"")
        options = {"name" if write.kind == "step" else write.kind: escaped(write.name, "a name"), **write.options}
        options |= {"type": content_type, **_progress_options(write.progress), "with": len(write.messages) or None}
        rest = joined(body + b"\n", [message.encode(message.id) for message in write.messages])
        if write.may_sleep:
            # Stop this run of the handler from taking over later deliveries. The request can put the job to sleep, and
            # the job can be delivered again even before the answer arrives. That delivery must start a new run.
            lease.takes_receipts = False
        try:
            answer: str = await self._ask(
                lambda receipt: line("STEP", self._job.topic, len(body), receipt=receipt, **options) + rest, write
            )
            if answer == "sleeping":
                lease.exit = Sleeping()
            self._steps[Find(write.kind, write.name)] = None
            return answer
        except Refused as error:
            if write.kind == "join" and refusals.is_id_taken(error):
                error._is_final = refusals.repeats_id(self._job, write.messages)
            if error.code != "other_children":
                raise
            lease.exit = Reject(str(error))
            raise lease.exit from None
        finally:
            if write.may_sleep or lease.exit:
                lease.takes_receipts = not (lease.exit or self._job.stopped or self._job._has_ended)

    async def _ask(self, command: Callable[[str], bytes], write: Write | None = None) -> Any:
        """Sends a command, and keeps retrying through an outage. Giving up would lose the step's value, and the
        step would run again.
        """
        job, needs, has_waited = self._job, needs_of(write.messages if write else ()), False
        fails_at = refusals.FULL_DISK if write and write.kind == "step" else None
        while not self._lease.task.done():
            receipt = self._lease.receipt
            try:
                asking = self._cluster.ask(
                    command(receipt), needs=needs, stores=bool(needs), reads=not write, fails_at=fails_at
                )
                return (await asking).document
            except Unavailable as error:
                if fails_at and refusals.lacks_room(error):
                    raise
                if job.stopped or job.stopping:
                    raise self._end(WorkerStopped(f"the worker stops, and cannot reach the steps: {error}")) from None
                if not has_waited:
                    log.warning("a step of %s waits: %s", job._title, error)
                has_waited = True
                await asyncio.sleep(_PAUSE_SECONDS)
            except Refused as error:
                if error.code == "cancelled":
                    raise self._end(JobCancelled("the job was cancelled")) from None
                if not refusals.ends_delivery(error, job.topic):
                    raise
                if write and write.may_sleep and await self._has_slept(receipt):
                    return "sleeping"
                if receipt == self._lease.receipt:
                    break
        raise self._end(JobLost("the job is no longer this worker's, and may run elsewhere"))

    async def _has_slept(self, receipt: str) -> bool:
        """Returns whether the receipt is no longer valid because the job already sleeps as requested. That happens
        if the request was sent before and took effect, but its answer was lost.
        """
        try:
            answer = await self._cluster.ask(line("RECEIPT", self._job.topic, GROUP, receipt=receipt), reads=True)
        except WiberError as error:
            log.debug("cannot find out whether %s sleeps: %s", self._job._title, error)
            return False
        return bool(answer.document == "deferred")

    def _end(self, reason: WiberError) -> WiberError:
        """Stops the run, so that no further step begins. Returns `reason`, or the earlier reason if the run was
        already stopped.
        """
        self._lease.takes_receipts = False
        self._job._stop(reason)
        return self._job.stopped or reason

    async def _write_progress(self, request: WriteProgress) -> bool:
        """Stores a progress report. A failed report must not fail the job."""
        job, options = self._job, _progress_options(request.progress)
        command = line("STEP", job.topic, 0, receipt=self._lease.receipt, **options, last=request.is_last) + b"\n"
        try:
            return bool((await self._cluster.ask(command)).document != "too_soon")
        except WiberError as error:
            log.debug("cannot store the progress of %s: %s", job._title, error)
            if isinstance(error, Refused) and error.code not in ("receipt_expired", "cancelled"):
                warn_once(f"the progress of the jobs of {job.topic} is not stored: {error}")
            return isinstance(error, Refused)
