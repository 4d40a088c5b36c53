"""Queues: their settings, their jobs, lanes and schedules."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal, overload

from .client import Client, default_client
from .cluster import log
from .errors import Refused, Seconds
from .handle import GROUP, RESULT_TTL, JobHandle, State
from .message import Message, Options, escaped, header_options, line, ms, required, word
from .threads import blocking, on_loop
from .worker import DECORATED, Handler, Worker

if TYPE_CHECKING:
    from typing_extensions import Unpack

Limit = int | Literal["none"] | None


def _settings(**values: object) -> dict[str, str]:
    given = {name: value for name, value in values.items() if value is not None}
    return {name: word(str(value).replace(" ", ""), name) for name, value in given.items()}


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
        settings = _settings(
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
        self._declaration = line("QUEUE", self.name, **settings)

    @property
    def client(self) -> Client:
        return self._client or default_client()

    @on_loop
    async def adeclare(self) -> None:
        """Creates or changes the queue now, instead of at its first use."""
        self.client._cluster.forget(self._declaration)
        await self.client._cluster.declare(self._declaration)

    declare = blocking(adeclare)

    def message(self, data: Any = None, **options: Unpack[Options]) -> Message:
        """Returns a job for `Client.batch`."""
        if self._keep_result_ms:
            options["headers"] = {RESULT_TTL: str(self._keep_result_ms), **(options.get("headers") or {})}
        message = Message(self.name, data, **options)
        message.declaration = self._declaration
        return message

    @on_loop
    async def aenqueue(self, data: Any = None, **options: Unpack[Options]) -> JobHandle:
        """Adds a job. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""
        client = self.client
        [stored] = await client.abatch([self.message(data, **options)])
        return JobHandle(client, self.name, stored.id, stored.offset, client._cluster.id)

    enqueue = blocking(aenqueue)

    def job(self, id: str | int) -> JobHandle:
        """Returns a handle for the newest job with this id, which any program may have enqueued."""
        return JobHandle(self.client, self.name, word(id, "an id"))

    @overload
    def worker(self, handler: Handler) -> Worker: ...

    @overload
    def worker(
        self, *, concurrency: int = 1, max_run: Seconds = 3600, cron: str | None = None, zone: str | None = None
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
        """Lists jobs `after` an offset, each with its `offset`, `id`, `key`, `state`, `attempt` and `error`."""
        return list((await self._ask("JOBS", **_settings(state=state, after=after, limit=limit)))["jobs"])

    jobs = blocking(ajobs)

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
        settings = _settings(weight=weight, rate=rate, max_running=max_running, paused=flag)
        await self._ask("LANE", True, lane=escaped(lane, "a lane"), **settings)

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
    ) -> None:
        """Lets the cluster enqueue `data` by `cron` in a `zone`, or `every` so long. Replaces a schedule of this name."""
        message = Message(self.name, data)
        if isinstance(data, bytes | bytearray | memoryview):
            raise TypeError("the data of a schedule is text or JSON")
        command = line(
            "SCHEDULE",
            word(name, "the name of a schedule"),
            *header_options({"content-type": message.headers["content-type"]}),
            topic=self.name,
            cron=escaped(cron, "a cron expression"),
            key=escaped(key, "a key"),
            text=escaped(message.body.decode() or None, "the data"),
            **_settings(zone=zone, every=ms(every), overlap=overlap),
        )
        answer = await self.client._cluster.ask(command, changes=True, needs=[self._declaration])
        if warning := answer.document.get("warning"):
            log.warning("the schedule %s: %s", name, warning)

    schedule = blocking(aschedule)

    @on_loop
    async def aunschedule(self, name: str) -> None:
        """Deletes a schedule, if it exists."""
        command = line("SCHEDULE", word(name, "the name of a schedule"), delete=True)
        try:
            await self.client._cluster.ask(command, changes=True, final=["no_schedule"])
        except Refused as error:
            if error.code != "no_schedule":
                raise

    unschedule = blocking(aunschedule)

    def __repr__(self) -> str:
        return f"<Queue {self.name}>"
