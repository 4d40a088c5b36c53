"""Queues: their settings, their jobs, lanes and schedules."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Literal, overload

from . import compat
from .client import Client, default_client
from .cluster import no_older_form
from .errors import Refused, Seconds, WiberError
from .handle import JobHandle
from .message import GROUP, JobOptions, Message, escaped, job_message, line, ms, required, settings, word
from .records import JobFilter, JobSummary, State, Steered, filter_options, summary_of
from .schedules import Schedule, Schedules
from .store import Stored, pieces, store
from .threads import blocking, on_loop
from .worker import DECORATED, Handler, Worker

if TYPE_CHECKING:
    from typing_extensions import Unpack

Limit = int | Literal["none"] | None
_MAX_PAGE = 1_000


class Queue:
    """A job queue. Its first use creates it, or changes the settings that are given; the others stay as they are.

    A rate is a text such as `10/s` or `500/15m`, and `"none"` removes a limit. Each result is kept for `keep_result`;
    with 0, the jobs of this object store none.
    """

    def __init__(
        self,
        name: str,
        *,
        client: Client | None = None,
        order: Literal["key", "none"] | None = None,
        max_deliveries: int | None = None,
        backoff: Sequence[Seconds] | None = None,
        jitter: float | None = None,
        ack_timeout: Seconds | None = None,
        on_exhausted: Literal["dead_letter", "hold"] | None = None,
        lanes: int | None = None,
        rate: str | None = None,
        max_running: Limit = None,
        lane_rate: str | None = None,
        lane_max_running: Limit = None,
        keep_done: Seconds | None = None,
        keep_result: Seconds = 3600,
    ) -> None:
        self.name = word(name, "the name of a queue")
        self._client, self._keep_result_ms = client, ms(keep_result)
        given = settings(
            order=order,
            max_deliveries=max_deliveries,
            backoff=None if backoff is None else ",".join(str(ms(delay)) for delay in backoff or [0]),
            jitter=jitter,
            ack_timeout=ms(ack_timeout),
            on_exhausted=on_exhausted,
            lanes=lanes,
            rate=rate,
            max_running=max_running,
            lane_rate=lane_rate,
            lane_max_running=lane_max_running,
            keep_done=ms(keep_done),
        )
        self._declaration = line("QUEUE", self.name, **given)

    @property
    def client(self) -> Client:
        return self._client or default_client()

    @on_loop
    async def adeclare(self) -> None:
        """Creates or changes the queue now, instead of at its first use."""
        self.client._cluster.declarations.forget(self._declaration)
        await self.client._cluster.declarations.ensure(self._declaration)

    declare = blocking(adeclare)

    def message(self, data: Any = None, **options: Unpack[JobOptions]) -> Message:
        """Returns a job for `enqueue_many` or `Client.batch`."""
        return job_message(self.name, self._declaration, self._keep_result_ms, data, options)

    def _handle(self, client: Client, job: Stored) -> JobHandle:
        return JobHandle(client, self.name, job.id, job.offset, client._cluster.id, job.serial, job.duplicate)

    @on_loop
    async def aenqueue(self, data: Any = None, **options: Unpack[JobOptions]) -> JobHandle:
        """Adds a job. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""
        client = self.client
        [stored] = await store(client._cluster, [self.message(data, **options)], False)
        return self._handle(client, stored)

    enqueue = blocking(aenqueue)

    async def aenqueue_many(self, jobs: Iterable[Any], **options: Unpack[JobOptions]) -> list[JobHandle]:
        """Adds any number of jobs in their order. Each is its data, which gets `options`, or comes from `message`.

        A duplicate does not refuse the others. Many jobs take several commits, so an error lists those that were
        `enqueued` before it.
        """
        return await self._enqueue_all(self._messages(jobs, options))

    def enqueue_many(self, jobs: Iterable[Any], **options: Unpack[JobOptions]) -> list[JobHandle]:
        """The plain form of `aenqueue_many`."""
        return blocking(self._enqueue_all)(self._messages(jobs, options))

    def _messages(self, jobs: Iterable[Any], options: JobOptions) -> list[Message]:
        """Runs in the caller's thread, because `jobs` may read a database."""

        def message_of(job: Any) -> Message:
            if not isinstance(job, Message):
                return self.message(job, **options)
            if not job.declaration or job.topic != self.name or options:
                raise TypeError(f"a message must come from the queue {self.name}, and takes no further options")
            return job

        if isinstance(jobs, str | bytes | dict):
            raise TypeError("enqueue_many takes a list of jobs")
        if "id" in options:
            raise TypeError("jobs cannot share an id; give each its own with queue.message")
        return list(map(message_of, jobs))

    @on_loop
    async def _enqueue_all(self, messages: list[Message]) -> list[JobHandle]:
        client, enqueued = self.client, list[JobHandle]()

        async def add(piece: list[Message]) -> None:
            try:
                return enqueued.extend(
                    [self._handle(client, job) for job in await store(client._cluster, piece, False)]
                )
            except WiberError as error:
                if not (isinstance(error, Refused) and error.code == "already_stored" and len(piece) > 1):
                    if isinstance(error, Refused) and (error.index is not None or len(piece) == 1):
                        error.index = len(enqueued) + (error.index or 0)
                    error.enqueued = enqueued
                    raise
            # Before log format 5, a duplicate refuses its batch.
            await add(piece[: len(piece) // 2])
            await add(piece[len(piece) // 2 :])

        for piece in pieces(messages):
            await add(piece)
        return enqueued

    def job(self, id: str | int) -> JobHandle:
        """Returns a handle for the newest job with this id, which any program may have enqueued."""
        return JobHandle(self.client, self.name, word(id, "an id"))

    @overload
    def worker(self, handler: Handler) -> Worker: ...

    @overload
    def worker(
        self,
        *,
        concurrency: int = 1,
        max_run: Seconds = 3600,
        cron: str | None = None,
        zone: str | None = None,
        name: str | None = None,
        version: str | None = None,
    ) -> Callable[[Handler], Worker]: ...

    def worker(self, handler: Handler | None = None, **options: Any) -> Worker | Callable[[Handler], Worker]:
        """Makes a function a `Worker` of this queue. `python -m wiber work MODULE` runs all such functions."""

        def decorate(handler: Handler) -> Worker:
            DECORATED.append(Worker(self, handler, **options))
            return DECORATED[-1]

        return decorate if handler is None else decorate(handler)

    async def _ask(self, verb: str, changes: bool = False, /, **options: object) -> Any:
        command = line(verb, self.name, GROUP, **options)
        return (await self.client._cluster.ask(command, changes=changes, needs=[self._declaration])).document

    @on_loop
    async def acounts(self) -> dict[State, int]:
        """Returns the number of jobs in each state."""
        command = line("QUEUES", name=self.name)
        for queue in (await self.client._cluster.ask(command, needs=[self._declaration])).document:
            return {**queue["counts"], "delayed": queue["scheduled"]}
        raise Refused(f"no_group: the queue {self.name} was deleted")

    counts = blocking(acounts)

    @on_loop
    async def ajobs(self, state: State | None = None, *, after: int = 0, limit: int = 100) -> list[dict[str, Any]]:
        """Lists jobs `after` an offset, each with its `offset`, `id`, `key`, `state`, `attempt` and `error`.

        Delayed jobs are listed only by their state, and have no offset.
        """
        if state != "delayed":
            return list((await self._ask("JOBS", **settings(state=state, after=after, limit=limit)))["jobs"])
        if after != 0:
            raise ValueError("a delayed job has no offset to list after; raise the limit instead")
        if await self.client._cluster.has_records():
            found = await self.asearch(state=state, limit=limit)
        else:
            found = await compat.delayed(self.client._cluster, self.name, int(limit))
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
        """Runs the delayed and retrying jobs that meet the conditions now, and the dead ones again."""
        return await self._steer("retry", conditions)

    retry_matching = blocking(aretry_matching)

    @on_loop
    async def acancel_matching(self, **conditions: Unpack[JobFilter]) -> Steered:
        """Cancels the jobs that meet the conditions."""
        return await self._steer("cancel", conditions)

    cancel_matching = blocking(acancel_matching)

    async def _steer(self, steering: str, conditions: JobFilter) -> Steered:
        # A variable that is None by mistake must not select every job.
        if not conditions or None in conditions.values():
            raise ValueError(f"to {steering} jobs, give at least one condition, and a value for each")
        steps = [step async for step in self._steps({**filter_options(conditions), steering: True}, True)]
        return Steered(sum(step["count"] for step in steps), sum(step["skipped"] for step in steps))

    async def _steps(self, options: dict[str, object], changes: bool) -> AsyncIterator[Any]:
        """Yields the steps of a search. A queue that does not exist yet has none."""
        cluster, position, id = self.client._cluster, None, ""
        try:
            while position or not id:
                command = line("SEARCH", self.name, **options, next=position)
                answer = await cluster.ask(command, changes=changes, reads=not changes, older=no_older_form, cluster=id)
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
        """Lists the lanes, each with its counts, its settings, and `why` it waits."""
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
        """Changes the given settings of one lane."""
        flag = None if paused is None else "yes" if paused else "no"
        given = settings(weight=weight, rate=rate, max_running=max_running, paused=flag)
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
        """Lets the cluster enqueue `data` by `cron` in a `zone`, or `every` so long.

        Replaces this queue's schedule of the same name.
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
        """Leaves out the runs of a schedule until it is resumed. Declaring it again does not resume it."""
        await self._schedules.steer(name, pause=True)

    pause_schedule = blocking(apause_schedule)

    @on_loop
    async def aresume_schedule(self, name: str) -> None:
        await self._schedules.steer(name, resume=True)

    resume_schedule = blocking(aresume_schedule)

    @on_loop
    async def arun_schedule(self, name: str) -> JobHandle:
        """Enqueues the job of a schedule now, also if that is paused."""
        return self._handle(self.client, await self._schedules.run(name))

    run_schedule = blocking(arun_schedule)

    @property
    def _schedules(self) -> Schedules:
        return Schedules(self.client._cluster, self.name, self._declaration)

    def __repr__(self) -> str:
        return f"<Queue {self.name}>"
