"""A producer's handle to a job. With it, the producer can read the job's details and result, and retry or cancel
the job.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic
from urllib.parse import quote

from ..connections.threads import blocking, on_loop
from ..forms.errors import Denied, Refused, ResultMissing, Seconds, seconds
from ..forms.message import JSON_TYPE, escaped, label, line, new_id
from ..forms.notices import warn_once
from ..forms.records import (
    JobFields,
    JobRecord,
    JobRef,
    State,
    StepRecord,
    outcome_of,
    record_of,
    result_type_of,
    step_of,
)
from ..forms.trailer import fitted, other_forms
from ..messages.client import Client
from .children import Children
from .step_values import dump_by_class

__all__ = ["JobHandle", "State"]
_MAX_SIGNAL_BYTES = 256 << 10
_OTHER_SIGNAL = "has a signal of this name with other data"

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    from .steps import Step

    T_co = TypeVar("T_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    T_co = TypeVar("T_co", covariant=True)


class JobHandle(Generic[T_co]):
    """Refers to a job. Another program can get a handle for the same job with `Queue.job(id)`."""

    #: The step that has enqueued the job, and stores it.
    _step: Step | None = None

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
        self._is_in_outbox = False
        self._rebuild: Callable[[Any, str | None], T_co] = lambda value, _: value

    @on_loop
    async def aget(self) -> JobRecord | None:
        """Returns the job's details, or `None` if the cluster does not know the job or has deleted it."""
        job = await self._ask("")
        return record_of(job) if job else None

    get = blocking(aget)

    @on_loop
    async def astate(self) -> State | None:
        """Returns the job's state, or `None` if the cluster does not know the job or has deleted it.

        A sleeping job counts as "retrying" here. The details from `get` say "sleeping".
        """
        job = await self._ask("")
        return "retrying" if job.get("state") == "sleeping" else job.get("state")

    state = blocking(astate)

    async def aresult(self, timeout: Seconds | None = None, *, ahead: bool = False) -> T_co:
        """Waits for the job to end, and returns its handler's return value. With `ahead`, the wait can begin before
        the job is enqueued.

        Raises `JobFailed`, `JobCancelled`, `JobLost` or `ResultMissing`. Raises `TimedOut` after `timeout`.
        """
        return self._rebuild(*await self._result(timeout, ahead))

    def result(self, timeout: Seconds | None = None, *, ahead: bool = False) -> T_co:
        """Waits for the job to end, and returns its handler's return value. With `ahead`, the wait can begin before
        the job is enqueued.

        Raises `JobFailed`, `JobCancelled`, `JobLost` or `ResultMissing`. Raises `TimedOut` after `timeout`.
        """
        if asyncio._get_running_loop():
            warn_once(f"a wait for a job of {self.queue} blocks the event loop; write `await job.aresult()`")
        return self._rebuild(*blocking(self._result)(timeout, ahead))

    @on_loop
    async def _result(self, timeout: Seconds | None, ahead: bool) -> tuple[Any, str | None]:
        self._check_stored()
        limit = None if timeout is None else seconds(timeout)
        ahead = ahead or (self._is_in_outbox and self._job.serial is None)
        return self._outcome(await self._client._cluster.waits.ended(self._job, ahead, limit))

    @on_loop
    async def aretry(self) -> bool:
        """Starts a delayed or retrying job immediately, or runs a dead job again. Returns whether the job was
        affected.
        """
        return bool((await self._ask(" --retry")).get("count"))

    retry = blocking(aretry)

    @on_loop
    async def acancel(self, *, kill: bool = False) -> bool:
        """Cancels the job, even if it is delayed or running. Returns whether the job is now cancelled.

        With `kill`, a worker that uses `--processes` kills the handler's process. This also works if the job was
        cancelled earlier.
        """
        if kill:
            return (await self._ask(" --cancel --kill")).get("state") == "cancelled"
        try:
            steered = await self._ask(" --cancel")
        except Denied as error:
            # The user may not cancel this job. But the right `publish` is enough to cancel a plain delayed message.
            try:
                if await self._cancel_delayed_message():
                    return True
                state = (await self._ask("")).get("state")
            except Denied:
                raise error from None
            if state not in (None, "done", "lost", "cancelled"):
                raise
            return state == "cancelled"
        return bool(steered.get("count")) or steered.get("state") == "cancelled"

    cancel = blocking(acancel)

    async def _cancel_delayed_message(self) -> bool:
        cluster = self._client._cluster
        if self._job.offset is not None and self._job.cluster == cluster.id:
            # A job with an offset is not delayed, so a delayed message with its id is another job.
            return False
        try:
            await cluster.ask(line("CANCEL", self.queue, self.id, id=new_id()), changes=True, final=["not_delayed"])
        except Refused as error:
            if error.code != "not_delayed":
                raise
            return False
        return True

    async def asignal(self, name: str, data: Any = None) -> None:
        """Sends a signal that ends the job's `wait` of this name. The wait need not have begun yet. `data` is JSON,
        a dataclass or a model.

        Raises `Refused` if the job is unknown or has ended, if the wait has timed out, or if this signal was
        already sent with other data.
        """
        kind, body = dump_by_class("the data of a signal", data)
        is_json = kind.startswith(JSON_TYPE)
        if is_json:
            body = fitted(body, _MAX_SIGNAL_BYTES, "the data of a signal")
        if len(body) > _MAX_SIGNAL_BYTES:
            raise Refused("too_large: a signal has at most 256 KiB; store the data elsewhere, and send its name")
        try:
            await self._signal(name, None if data is None else kind, body)
        except Refused as error:
            if not (is_json and _OTHER_SIGNAL in str(error)):
                raise
            # The same signal may be stored in another form.
            for form in other_forms(body):
                try:
                    if len(form) <= _MAX_SIGNAL_BYTES:
                        return await self._signal(name, kind, form)
                except Refused as other:
                    if _OTHER_SIGNAL not in str(other):
                        raise
            raise

    async def _signal(self, name: str, content_type: str | None, body: bytes) -> None:
        options = {"type": content_type, "data": quote(body) or None} if content_type else {}
        if not await self._ask_steps("SIGNAL", name=escaped(label(name, "a signal's name"), "a name"), **options):
            raise Refused(f"signal_refused the job {self.id} of {self.queue} is unknown, or not stored yet")

    signal = blocking(asignal)

    async def asteps(self) -> list[StepRecord]:
        """Returns the job's steps, waits and joins with their values. An unknown job has none."""
        steps, position = list[StepRecord](), 0
        while position is not None and (page := await self._ask_steps("STEPS", **{"from": position})):
            steps += map(step_of, page["steps"])
            position = page["next"]
        return steps

    steps = blocking(asteps)

    async def achildren(self, join: str) -> Children | None:
        """Returns the child jobs of the job's `join` step with this name, or `None` if there is no such step."""
        name = escaped(label(join, "a join's name"), "a name")

        async def read(position: int) -> Any:
            if page := await self._ask_steps("CHILDREN", join=name, **{"from": position}):
                return page
            raise ResultMissing(f"the job {self.id} of {self.queue} was deleted, and with it the list of its children")

        first = await self._ask_steps("CHILDREN", join=name, limit=1)
        return Children(first["counts"], read) if first else None

    children = blocking(achildren)

    @on_loop
    async def _ask_steps(self, verb: str, **options: object) -> Any:
        return await self._document(
            lambda cluster: line(verb, self._job.words(cluster, "--id "), **options), changes=verb == "SIGNAL"
        )

    def _check_stored(self) -> None:
        if self._step:
            self._step.check_stored()

    async def _document(self, command: Callable[[str], bytes], changes: bool) -> Any:
        self._check_stored()
        try:
            answer = await self._client._cluster.ask(command, changes=changes, reads=not changes)
        except Refused as error:
            if error.code != "no_group":
                raise
            return None
        return answer.document

    async def _ask(self, steering: str) -> JobFields:
        found = await self._document(lambda cluster: line("JOB", self._job.words(cluster) + steering), bool(steering))
        job: JobFields = found or {}
        self._pin_to(job)
        return job

    def _pin_to(self, job: JobFields) -> None:
        """Pins the handle to this job, even if a later job reuses its id."""
        if "serial" in job:
            self._job = JobRef(self.queue, self.id, self._client._cluster.id, job["serial"], job.get("offset"))

    def _outcome(self, job: JobFields) -> tuple[Any, str | None]:
        self._pin_to(job)
        return outcome_of(f"the job {self.id} of {self.queue}", job), result_type_of(job)

    def __repr__(self) -> str:
        return f"<JobHandle {self.queue} {self.id}>"
