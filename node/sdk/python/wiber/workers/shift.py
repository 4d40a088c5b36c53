"""The lifecycle of a worker, from start to stop: the worker joins its queue, rejoins after failures, and receives
jobs.
"""

from __future__ import annotations

import asyncio
import functools
import json
import os
import socket
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..connections.cluster import DENIED_SECONDS, log
from ..connections.connection import PATIENT_TICKS, Connection, NodeFailed
from ..forms.errors import Denied, Refused, WiberError
from ..forms.message import GROUP, escaped, line, ms
from ..jobs.batch import Limits
from ..jobs.job import Job
from ..jobs.schedules import Schedules
from .attempt import Caller, Ended
from .contact import Contact
from .exclusion import excludes_others
from .failure import report_crashes
from .lease import Lease
from .turns import Seat

if TYPE_CHECKING:
    from .processes import Pool
    from .worker import Worker

_PING_SECONDS = 0.5
#: A job gets its timers at most this long after its arrival.
_WATCH_SECONDS = 0.05
_CRASH_POLL_SECONDS = 2
#: After the grace time, a stop waits so long for the handlers to end and for the cluster to take their jobs.
_LEAVE_SECONDS = 5
#: Each handler that cannot be stopped and keeps its job takes a connection. With more, the worker ends.
_MAX_STUCK = 256


class Shift:
    def __init__(self, worker: Worker, caller: Caller, pool: Pool | None) -> None:
        self.worker, self.name, self.caller, self.pool = worker, worker.queue.name, caller, pool
        self.cluster = worker.queue.client._cluster
        tasks = list((worker._tasks or {}).values())
        self.declarations = dict.fromkeys([worker.queue._declaration, *(task.queue._declaration for task in tasks)])
        self.longest_run = max([worker.max_run, *(task.max_run or 0 for task in tasks)])
        #: The options of each schedule that the worker declares.
        self.crons: dict[str, dict[str, Any]] = {
            of.name: {"data": {}, "cron": of.cron, "zone": of.zone, "job_name": of.name} for of in tasks if of.cron
        }
        if worker.cron:
            self.crons[self.name] = {"cron": worker.cron, "zone": worker.zone}
        self.stopping, self._is_overdue = asyncio.Event(), asyncio.Event()
        self._error: WiberError | None = None
        # Limit the concurrency in the worker, too. After a lost connection, the worker joins again, and the new
        # membership does not count the jobs that are still running.
        self.places = asyncio.Semaphore(worker.concurrency)
        self.running: set[Lease] = set()
        self._stuck: set[Lease] = set()
        self.limits = Limits()
        self._crash_watcher: asyncio.Task[None] | None = None
        self._must_rejoin = self._has_rested = False
        self._known_settings: dict[str, Any] = {}
        #: The newest lease of each job.
        self.leases: dict[tuple[int, str], Lease] = {}
        self.tasks: set[asyncio.Task[None]] = set()
        self.has_joined = self.is_joined = False
        #: The cluster in which the worker has last set its schedule.
        self.scheduled_in = ""
        self.watch: asyncio.TimerHandle | None = None
        self.introduction = line(
            "WORKER",
            escaped(worker.name or f"{socket.gethostname()[:64]}:{os.getpid()}", "a name"),
            *(f"--schedule {escaped(name, 'a name')}" for name in self.crons),
            version=escaped(worker.version, "a version"),
            host=escaped(socket.gethostname()[:64] or None, "a host"),
            steps=True,
        )
        self.ended = threads.submit(self._run())

    def stop(self, grace: float | None) -> None:
        self.stopping.set()
        for lease in self.running:
            lease.job._announce_shutdown()
        if grace is not None:
            asyncio.get_running_loop().call_later(grace, self._end_grace)

    def fail(self, cause: str) -> None:
        if not self.stopping.is_set():
            self._error = WiberError(f"the worker of {self.name} stops, because {cause}")
            log.error("%s", self._error)
            self.stop(self.worker.grace)

    def _end_grace(self) -> None:
        for lease in self.running:
            lease.end_grace()
        asyncio.get_running_loop().call_later(_LEAVE_SECONDS, self._is_overdue.set)

    async def _run(self) -> None:
        joining, stopping = threads.spawn(self._stay_joined()), threads.spawn(self.stopping.wait())
        await asyncio.wait([joining, stopping], return_when=asyncio.FIRST_COMPLETED)
        self.stop(None)
        # Cancel repeatedly: before Python 3.12, `asyncio.wait_for` swallows a cancellation that comes just as a
        # connection opens.
        while joining.cancel():
            await asyncio.wait([joining], timeout=_PING_SECONDS)
        await threads.first_of(self._drain(), self._is_overdue.wait())
        for lease in self.running:
            log.warning("%s may lose an attempt, because the grace time has ended before its answer", lease.job._title)
        for task in self.tasks:
            task.cancel()
        if not joining.cancelled():
            joining.result()
        if self._error:
            raise self._error

    async def _drain(self) -> None:
        while self.tasks:
            await asyncio.wait(self.tasks)

    async def _settings(self) -> dict[str, Any]:
        """Returns the queue's settings, or an empty result if the cluster does not report them."""
        try:
            return next(iter((await self.cluster.ask(line("QUEUES", name=self.name))).document), {})
        except WiberError as error:
            log.debug("cannot read the settings of %s: %s", self.name, error)
            return {}

    async def outwait(self, lease: Lease, ended: asyncio.Future[Ended]) -> None:
        """Waits for an unstoppable handler to end, if its job holds a key or a unique name. Reporting the job's
        outcome releases that key or name, so an earlier report would let the next job start while this handler
        still runs.
        """
        if not await excludes_others(self.cluster, lease.job):
            return
        text = "%s cannot be stopped, and keeps its key or unique name while it runs; --processes would kill it"
        log.error(text, lease.job._title)
        self._stuck.add(lease)
        # Rejoin the queue, so that the stuck job no longer counts towards this worker's concurrency limit and another
        # job can be delivered.
        self._must_rejoin = True
        if len(self._stuck) > _MAX_STUCK:
            self.fail(f"more than {_MAX_STUCK} of its handlers cannot be stopped")
        while not (ended.done() or (self.stopping.is_set() and self.running <= self._stuck)):
            await asyncio.wait([ended], timeout=_PING_SECONDS)

    async def _learn_settings(self) -> None:
        """Reads the queue's settings if its worker takes turns with others."""
        if self.pool and self.pool.turns:
            self._known_settings = await self._settings()

    async def _watch_crashes(self) -> None:
        while True:
            await report_crashes(self.cluster, self.caller, self._track_task)
            await asyncio.sleep(_CRASH_POLL_SECONDS)
            await self._learn_settings()

    def _track_task(self, task: asyncio.Task[None]) -> None:
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def _stay_joined(self) -> None:
        cluster, problem = self.cluster, ""
        denied_since: float | None = None
        if cluster.capture:
            # Do not consume jobs while a test captures enqueues. A worker can start during such a test, because the
            # test can run an application's lifespan hooks.
            await self.stopping.wait()
            return
        while True:
            try:
                for declaration in self.declarations:
                    await cluster.declarations.ensure(declaration)
                if self.crons:
                    await self._schedule()
                await self._learn_settings()
                await cluster.retry(functools.partial(self._take_turns, cluster.id))
                problem, denied_since = "", None
            except WiberError as error:
                denied_since = (denied_since or threads.now()) if isinstance(error, Denied) else None
                if cluster.is_stranded or (denied_since and threads.now() - denied_since >= DENIED_SECONDS):
                    log.error(
                        "the worker of %s ends, because it cannot get back into its cluster: %s", self.name, error
                    )
                    self.stop(self.worker.grace)
                    raise
                if isinstance(error, Refused) and error.code == "no_group":
                    cluster.declarations.forget_queue(self.worker.queue._declaration)
                elif isinstance(error, Refused) and not self.has_joined:
                    log.error("the worker of %s cannot start: %s", self.name, error)
                    raise
                if str(error) != problem:
                    log.warning("the worker of %s waits: %s", self.name, problem := str(error))
                await asyncio.sleep(_PING_SECONDS)

    async def _schedule(self) -> None:
        """Sets the worker's schedules.

        The first call creates or replaces them all, and so does the first call after the cluster was replaced. Other
        calls only recreate missing schedules, so that they do not undo a newer worker's changes.
        """
        cluster, worker = self.cluster, self.worker
        schedules = Schedules(cluster, self.name, worker.queue._declaration)
        try:
            existing = [schedule["name"] for schedule in await schedules.list()] if self.has_joined else []
            for name, options in self.crons.items():
                if name not in existing or self.scheduled_in != cluster.id:
                    await schedules.set(name, **options, declared=True)
            self.scheduled_in = cluster.id
        except Refused as error:
            if not self.has_joined:
                raise
            log.warning("the worker of %s cannot set its schedule again: %s", self.name, error)

    async def _take_turns(self, prepared: str) -> None:
        """Joins the queue, and rejoins it after each pause in which other queues use the child processes (see
        `turns.py`). `is_joined` stays true throughout.
        """
        try:
            await self._be_member(prepared, False)
            while self._has_rested:
                try:
                    await self._be_member(prepared, True)
                except NodeFailed as failure:
                    log.info("the worker of %s has lost its node: %s", self.name, failure)
        finally:
            self.is_joined = False
            if self._crash_watcher:
                self._crash_watcher.cancel()
                self._crash_watcher = None

    async def _be_member(self, prepared: str, has_turn: bool) -> None:
        """Connects to a node, joins the queue, and returns when the connection is lost. Returns at once if the
        node's cluster id differs from `prepared`.
        """
        cluster, worker, last_receipt = self.cluster, self.worker, None
        self._has_rested, turns = False, self.pool.turns if self.pool else None
        seat: Seat | None = None
        connection, is_member = await cluster.open(), True
        if connection.cluster != prepared:
            return connection.close()
        contact = Contact(connection, self.name)

        async def take(text: str) -> None:
            nonlocal last_receipt
            if text.startswith("RECORD ") and is_member:
                fields = json.loads(text[7:])
                last_receipt = fields["receipt"]
                contact.confirm()
                lease = self._accept_delivery(Job(fields), connection, contact.has_stalled())
                if turns and seat:
                    seat.add(lease)
                    turns.note_job()
            elif text.startswith("ENDED "):
                if text.split()[2] == "no_group":
                    cluster.declarations.forget_queue(worker.queue._declaration)
                connection.close(text)
            elif text.startswith("SKIPPED "):
                log.warning("the jobs %s to %s of %s were deleted before they ran", *text.split()[3:5], self.name)

        def rest(after: str | None) -> None:
            nonlocal is_member, last_receipt
            is_member, last_receipt = False, after
            connection.send(line("STOP", self.name, GROUP, after=after))

        hold = line("HOLD", self.name, GROUP, **{"for": ms(self.longest_run)})
        self._must_rejoin = False
        try:
            await cluster.revoke_lost(connection)
            welcome = await connection.ask(self.introduction)
            self.limits = Limits(message_bytes=welcome.document["max_message_bytes"])
            limit = worker.concurrency
            if turns:
                limit = turns.limit(limit, self.running, self._known_settings) if has_turn else limit
                drain = functools.partial(connection.send, line("DRAIN", self.name, GROUP))
                seat = Seat(self.running, worker.concurrency, limit, self._known_settings, rest, drain)
            work = line("WORK", self.name, GROUP, max_in_flight=seat.limit if seat else limit)
            # Keep this connection open until `_leave` returns, even if the node stops responding. The cluster would
            # count a closed connection as a worker crash.
            connection.on_push, connection.closes_when_silent = take, False
            try:
                await _ask_keeping_open(connection, work + hold, 2)
            except NodeFailed as failure:
                cluster.note_failure(connection, failure)
                raise
            contact.confirm()
            self.has_joined = self.is_joined = True
            if not has_turn:
                log.info("the worker of %s has joined at %s", self.name, connection.address)
            ends: list[asyncio.Future[Any]] = [connection.closed]
            if turns and seat:
                turns.enter(seat)
                ends.append(seat.has_turn)
            self._crash_watcher = self._crash_watcher or threads.spawn(self._watch_crashes())
            try:
                while not self._must_rejoin:
                    await asyncio.wait(ends, timeout=_PING_SECONDS, return_when=asyncio.FIRST_COMPLETED)
                    contact.has_stalled()
                    if seat and seat.has_turn.done():
                        self._must_rejoin = self._has_rested = True
                    else:
                        await _ask_keeping_open(connection, b"PING\n")
            except NodeFailed as failure:
                log.info("the worker of %s has lost its node: %s", self.name, failure)
        finally:
            is_member = False
            if turns and seat:
                turns.leave(seat)
            if not (self.stopping.is_set() or self._must_rejoin):
                cluster.avoid(connection.address)
            self._track_task(leaving := threads.spawn(self._leave(connection, last_receipt)))
            leaving.add_done_callback(lambda _: connection.close())

    async def _leave(self, connection: Connection, last_receipt: str | None) -> None:
        """Gives back the jobs that are still in transit, and waits until the running jobs have ended."""
        try:
            await _ask_keeping_open(connection, line("STOP", self.name, GROUP, after=last_receipt))
        except (NodeFailed, Refused) as error:
            log.debug("the worker of %s could not leave in order: %s", self.name, error)
        while not connection.closed.done() and connection.leases:
            await asyncio.wait(
                list[asyncio.Future[Any]]([connection.closed, *connection.leases]), return_when=asyncio.FIRST_COMPLETED
            )

    def _accept_delivery(self, job: Job, connection: Connection, may_be_stale: bool) -> Lease:
        name = job.offset, job.id
        lease = self.leases.get(name)
        if lease and lease.takes_receipts:
            # The job was redelivered while it still runs here, so renew its lease instead of running it again.
            lease.renew(job, connection)
        else:
            lease = self.leases[name] = Lease(self, job, connection)
            self.running.add(lease)
            lease.task = threads.spawn(lease.run(may_be_stale))
            self._track_task(lease.task)
        connection.leases.add(lease.task)
        lease.task.add_done_callback(connection.leases.discard)
        if not self.watch:
            delay = min(_WATCH_SECONDS, job._fields["ack_timeout_ms"] / 3000, lease.max_run)
            self.watch = asyncio.get_running_loop().call_later(delay, self._watch_leases)
        return lease

    def _watch_leases(self) -> None:
        self.watch = None
        for lease in self.running:
            lease.watch()

    def forget(self, lease: Lease) -> None:
        self.running.discard(lease)
        self._stuck.discard(lease)
        if self.leases.get(name := (lease.job.offset, lease.job.id)) is lease:
            del self.leases[name]


async def _ask_keeping_open(connection: Connection, commands: bytes, count: int = 1) -> None:
    """Like `Connection.ask`, but does not close the connection if the node does not answer."""
    asking = threads.shared(connection.ask(commands, count))
    while not (await asyncio.wait([asking], timeout=_PING_SECONDS))[0]:
        if connection.silent_ticks > PATIENT_TICKS:
            raise NodeFailed(f"{connection.address}: no answer", may_be_done=True)
    asking.result()
