"""The base class of `Queue` that reads and controls the queue's jobs, lanes and schedules."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any, Literal, overload

from ..connections.declarations import by
from ..connections.threads import blocking, on_loop
from ..forms.errors import Refused, Seconds
from ..forms.message import GROUP, escaped, line, required, settings
from ..forms.notices import with_unit
from ..forms.records import JobFilter, JobSummary, State, Status, Steered, filter_options, summary_of
from ..messages.client import Client, default_client
from ..messages.store import Stored
from .handle import JobHandle
from .schedules import Schedule, Schedules

if TYPE_CHECKING:
    from typing_extensions import Unpack

Limit = int | Literal["none"] | None
_MAX_PAGE = 1_000


class Steering:
    name: str
    _client: Client | None
    _declaration: bytes

    @property
    def client(self) -> Client:
        return self._client or default_client()

    @property
    def _as_reader(self) -> bytes:
        """Returns the queue declaration that a read-only request needs: one that changes no settings.

        If the client has already sent the full declaration, returns that instead, so that no second one is sent.
        """
        is_declared = self.client._cluster.declarations.has(self._declaration)
        return self._declaration if is_declared else by(self._declaration, "reader")

    def _handle(self, client: Client, job: Stored) -> JobHandle:
        return JobHandle(client, self.name, job.id, job.offset, client._cluster.id, job.serial, job.duplicate)

    async def _ask(self, verb: str, changes: bool = False, /, **options: object) -> Any:
        command = line(verb, self.name, GROUP, **options)
        # `LANE` needs the full declaration, because a lane's settings depend on the queue settings that the code
        # specifies.
        need = self._declaration if verb == "LANE" else self._as_reader
        return (await self.client._cluster.ask(command, changes=changes, needs=[need])).document

    @overload
    async def acounts(self) -> dict[State, int]: ...

    @overload
    async def acounts(self, *, sleeping: bool) -> dict[Status, int]: ...

    async def acounts(self, *, sleeping: bool = False) -> dict[Any, int]:
        """The `async` form of `counts`."""
        return await self._counts(sleeping)

    @overload
    def counts(self) -> dict[State, int]: ...

    @overload
    def counts(self, *, sleeping: bool) -> dict[Status, int]: ...

    def counts(self, *, sleeping: bool = False) -> dict[Any, int]:
        """Returns the number of jobs in each state. Sleeping jobs are counted as retrying, unless `sleeping` is
        true.
        """
        return blocking(self._counts)(sleeping)

    @on_loop
    async def _counts(self, sleeping: bool) -> dict[Status, int]:
        command = line("QUEUES", name=self.name)
        for queue in (await self.client._cluster.ask(command, needs=[self._as_reader])).document:
            counts: dict[Status, int] = {**queue["counts"], "delayed": queue["scheduled"]}
            if sleeping:
                counts["sleeping"] = queue.get("sleeping", 0)
                counts["retrying"] -= counts["sleeping"]
            return counts
        raise Refused(f"no_group: the queue {self.name} was deleted")

    @on_loop
    async def ajobs(self, state: State | None = None, *, after: int = 0, limit: int = 100) -> list[dict[str, Any]]:
        """Lists the jobs that follow the offset `after`. Each item has `offset`, `id`, `key`, `state`, `attempt`
        and `error`.

        Delayed jobs have no offset, and are listed only if `state` is "delayed".
        """
        if state != "delayed":
            return list((await self._ask("JOBS", **settings(state=state, after=after, limit=limit)))["jobs"])
        if after != 0:
            raise ValueError("a delayed job has no offset to list after; raise the limit instead")
        found = await self.asearch(state=state, limit=limit)
        rest = {"offset": None, "state": state, "attempt": 0, "error": None, "worker": None}
        return [{"id": job["id"], "key": job["key"], **rest} for job in found]

    jobs = blocking(ajobs)

    @on_loop
    async def asearch(self, *, limit: int | None = 100, **conditions: Unpack[JobFilter]) -> list[JobSummary]:
        """Returns the newest jobs that meet the conditions, delayed ones included. `limit=None` returns all."""
        if limit is not None and not (isinstance(limit, int) and limit >= 1):
            raise ValueError(f"a limit is a whole number from 1 up, not {limit!r}")
        found: list[JobSummary] = []
        async for step in self._steps(
            {**filter_options(conditions), "limit": min(limit or _MAX_PAGE, _MAX_PAGE)}, False
        ):
            found += map(summary_of, step["jobs"])
            if limit and len(found) >= limit:
                break
        return found[:limit]

    search = blocking(asearch)

    @on_loop
    async def aretry_matching(self, **conditions: Unpack[JobFilter]) -> Steered:
        """Retries the jobs that meet the conditions. Delayed and retrying jobs become ready now, and dead jobs run
        again.
        """
        return await self._steer("retry", conditions)

    retry_matching = blocking(aretry_matching)

    @on_loop
    async def acancel_matching(self, **conditions: Unpack[JobFilter]) -> Steered:
        """Cancels the jobs that meet the conditions."""
        return await self._steer("cancel", conditions)

    cancel_matching = blocking(acancel_matching)

    async def _steer(self, steering: str, conditions: JobFilter) -> Steered:
        # Refuse empty conditions and `None`, so that a variable that is `None` by mistake does not select every job.
        if not conditions or None in conditions.values():
            raise ValueError(f"to {steering} jobs, give at least one condition, and a value for each")
        steps = [step async for step in self._steps({**filter_options(conditions), steering: True}, True)]
        return Steered(sum(step["count"] for step in steps), sum(step["skipped"] for step in steps))

    async def _steps(self, options: dict[str, object], changes: bool) -> AsyncIterator[Any]:
        """Yields the result pages of a search. Yields nothing if the queue does not exist yet."""
        cluster, position, id = self.client._cluster, None, ""
        try:
            while position or not id:
                command = line("SEARCH", self.name, **options, next=position)
                answer = await cluster.ask(command, changes=changes, reads=not changes, cluster=id)
                step = answer.document
                position, id = step.get("next"), cluster.id
                yield step
        except Refused as error:
            if error.code != "no_group":
                raise

    @on_loop
    async def acancel_key(self, key: str | int) -> None:
        """Cancels all jobs of a key, except the delayed ones."""
        await self._ask("CANCEL", True, key=required(key, "a key"))

    cancel_key = blocking(acancel_key)

    @on_loop
    async def apause(self) -> None:
        await self._ask("PAUSE", True)

    pause = blocking(apause)

    @on_loop
    async def aresume(self) -> None:
        await self._ask("RESUME", True)

    resume = blocking(aresume)

    @on_loop
    async def alanes(self) -> list[dict[str, Any]]:
        """Lists the lanes. Each item has the lane's counts, its settings, and `why`: the reason that the lane is
        waiting.
        """
        lanes: list[dict[str, Any]] = []
        after = None
        while True:
            page = await self._ask("LANES", after=escaped(after, "a lane"))
            lanes += page["lanes"]
            if (after := page["next_after"]) is None:
                return lanes

    lanes = blocking(alanes)

    @on_loop
    async def aset_lane(
        self,
        lane: str,
        *,
        weight: int | None = None,
        rate: str | None = None,
        max_running: Limit = None,
        paused: bool | None = None,
    ) -> None:
        """Changes the given settings of one lane.

        Args:
            weight: Its share of the turns. Default: 1.
            rate: The most starts in a period, such as `10/s`. Default: the queue's `lane_rate`.
            max_running: The most jobs that run at once. Default: the queue's `lane_max_running`.
            paused: Whether its jobs wait. Default: `False`.
        """
        flag = None if paused is None else "yes" if paused else "no"
        given = settings(weight=weight, rate=with_unit(rate), max_running=max_running, paused=flag)
        await self._ask("LANE", True, lane=escaped(lane, "a lane"), **given)

    set_lane = blocking(aset_lane)

    @on_loop
    async def aschedule(
        self,
        name: str,
        data: Any = None,
        *,
        cron: str | None = None,
        zone: str | None = None,
        every: Seconds | None = None,
        key: str | None = None,
        overlap: Literal["allow", "skip"] | None = None,
        job_name: str | None = None,
    ) -> None:
        """Creates a schedule that makes the cluster enqueue `data`, either at the times of `cron` or at the
        interval `every`.

        If this queue already has a schedule with this name, replaces it.

        Args:
            cron: An expression such as `30 2 * * *`. Pass either `cron` or `every`.
            zone: The time zone of `cron`, such as `Europe/Berlin`. Default: UTC.
            every: The seconds between two runs.
            key: The key of the enqueued jobs. Default: none.
            overlap: With "skip", a run is skipped if the previous run's job has not ended. Default: "allow".
            job_name: The name of the enqueued jobs, such as `task.name`. Default: none.
        """
        await self._schedules.set(
            name, data, cron=cron, zone=zone, every=every, key=key, overlap=overlap, job_name=job_name
        )

    schedule = blocking(aschedule)

    @on_loop
    async def aunschedule(self, name: str) -> None:
        """Deletes a schedule of this queue, if it exists."""
        await self._schedules.delete(name)

    unschedule = blocking(aunschedule)

    @on_loop
    async def aschedules(self) -> list[Schedule]:
        """Lists this queue's schedules, each with its last runs."""
        return await self._schedules.list()

    schedules = blocking(aschedules)

    @on_loop
    async def apause_schedule(self, name: str) -> None:
        """Pauses a schedule: its runs are skipped until it is resumed. Declaring the schedule again does not resume
        it.
        """
        await self._schedules.steer(name, pause=True)

    pause_schedule = blocking(apause_schedule)

    @on_loop
    async def aresume_schedule(self, name: str) -> None:
        await self._schedules.steer(name, resume=True)

    resume_schedule = blocking(aresume_schedule)

    @on_loop
    async def arun_schedule(self, name: str) -> JobHandle:
        """Enqueues a schedule's job now, even if the schedule is paused."""
        return self._handle(self.client, await self._schedules.run(name))

    run_schedule = blocking(arun_schedule)

    @property
    def _schedules(self) -> Schedules:
        return Schedules(self.client._cluster, self.name, self._declaration)
