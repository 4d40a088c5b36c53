"""Workers: they join a queue, stay in it through failures, and call their handler."""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import os
import signal
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

from . import threads, tracing
from .cluster import log
from .connection import PATIENT_TICKS, Connection, NodeFailed
from .contact import Contact
from .errors import Defer, Refused, Seconds, WiberError, seconds
from .job import Job
from .lease import Ended, Lease
from .message import GROUP, escaped, label, line, ms
from .schedules import Schedules
from .threads import blocking, on_loop

if TYPE_CHECKING:
    from typing_extensions import Self

    from .queues import Queue

Handler = Callable[[Job], Any]
#: The workers that `Queue.worker` has made.
DECORATED: list[Worker] = []
_PING_SECONDS = 0.5
#: A job gets its timers at most this long after its arrival.
_WATCH_SECONDS = 0.05


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class Worker:
    """Calls `handler` for each job, for up to `concurrency` at once: a plain function in threads, an `async` one in tasks.

    A job that runs for `max_run` is stopped and has failed. With `cron` and `zone`, the worker also sets a schedule with
    the name of the queue. Use it in `with` or `async with`, or pass it to `run`.

    The record of a job has the `name` of each attempt's worker, by default `<host>:<pid>`, and the `version` of your
    program.
    """

    def __init__(
        self,
        queue: Queue,
        handler: Handler,
        *,
        concurrency: int = 1,
        max_run: Seconds = 3600,
        cron: str | None = None,
        zone: str | None = None,
        name: str | None = None,
        version: str | None = None,
    ) -> None:
        if not callable(handler) or inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
            raise TypeError(f"a handler is a function that returns, not {handler!r}")
        if not 1 <= concurrency <= 1024:
            raise ValueError(f"the concurrency is 1 to 1024, not {concurrency}")
        functools.update_wrapper(self, handler, updated=())
        self.queue, self.handler, self.concurrency, self.max_run = queue, handler, concurrency, seconds(max_run)
        self.cron, self.zone = cron, zone
        self.name, self.version = label(name, "the name of a worker"), label(version, "a version")
        self._shifts: dict[object, _Shift] = {}

    def __call__(self, job: Job) -> Any:
        return self.handler(job)

    def start(self) -> None:
        """Starts to take jobs, and waits for no cluster. An `async` handler runs on the current event loop, if any."""
        if threads.process not in self._shifts:
            self._shifts[threads.process] = _Shift(self, _running_loop() or threads.loop("wiber handlers"))

    @on_loop
    async def astop(self) -> None:
        """Takes no further jobs, and waits for the running ones. Raises if the cluster has refused the worker."""
        if shift := self._shifts.pop(threads.process, None):
            shift.stopping.set()
            await asyncio.shield(asyncio.wrap_future(shift.ended))

    def stop(self) -> None:
        """The plain form of `astop`."""
        shift = self._shifts.get(threads.process)
        if shift and shift.loop is _running_loop() and inspect.iscoroutinefunction(self.handler):
            raise RuntimeError("this would block the loop of the handler; use `async with` or `await astop()`")
        blocking(self.astop)()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await self.astop()


class _Shift:
    """A worker from its start to its stop."""

    def __init__(self, worker: Worker, loop: asyncio.AbstractEventLoop) -> None:
        self.worker, self.name, self.loop = worker, worker.queue.name, loop
        self.client = worker.queue.client
        self.stopping = asyncio.Event()
        # After a lost connection, the new node does not count the jobs that still run.
        self.places = asyncio.Semaphore(worker.concurrency)
        self.leases: dict[tuple[int, str], Lease] = {}
        self.tasks: set[asyncio.Task[None]] = set()
        self.has_joined = False
        #: The cluster in which the worker has last set its schedule, and whether it had log format 5.
        self.scheduled_in = "", False
        self.watch: asyncio.TimerHandle | None = None
        self.introduction = line(
            "WORKER",
            escaped(worker.name or f"{socket.gethostname()[:64]}:{os.getpid()}", "a name"),
            version=escaped(worker.version, "a version"),
            schedule=escaped(self.name, "a name") if worker.cron else None,
        )
        self.ended = threads.submit(self._run())

    async def _run(self) -> None:
        joining, stopping = threads.spawn(self._stay_joined()), threads.spawn(self.stopping.wait())
        await asyncio.wait([joining, stopping], return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        # Before Python 3.12, `asyncio.wait_for` swallows a cancellation that comes just as a connection opens.
        while joining.cancel():
            await asyncio.wait([joining], timeout=_PING_SECONDS)
        while self.tasks:
            await asyncio.wait(self.tasks)
        if not joining.cancelled():
            joining.result()

    def _keep(self, task: asyncio.Task[None]) -> None:
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def _stay_joined(self) -> None:
        cluster, problem = self.client._cluster, ""
        while True:
            try:
                await cluster.declarations.ensure(self.worker.queue._declaration)
                if self.worker.cron:
                    await self._schedule()
                await cluster.retry(functools.partial(self._be_member, cluster.id))
                problem = ""
            except WiberError as error:
                if isinstance(error, Refused) and error.code == "no_group":
                    cluster.declarations.forget_queue(self.worker.queue._declaration)
                elif isinstance(error, Refused) and not self.has_joined:
                    log.error("the worker of %s cannot start: %s", self.name, error)
                    raise
                if str(error) != problem:
                    log.warning("the worker of %s waits: %s", self.name, problem := str(error))
                await asyncio.sleep(_PING_SECONDS)

    async def _schedule(self) -> None:
        """Sets the schedule once in each cluster and format.

        Later it only replaces a missing one, because a newer worker may have changed it.
        """
        cluster, worker = self.client._cluster, self.worker
        schedules = Schedules(cluster, self.name, worker.queue._declaration)
        try:
            exists = self.has_joined and any(schedule["name"] == self.name for schedule in await schedules.list())
            has_records = await cluster.has_records()
            if not exists or self.scheduled_in != (cluster.id, has_records):
                await schedules.set(self.name, cron=worker.cron, zone=worker.zone, declared=True)
            self.scheduled_in = cluster.id, has_records
        except Refused as error:
            if not self.has_joined:
                raise
            log.warning("the worker of %s cannot set its schedule again: %s", self.name, error)

    async def _be_member(self, prepared: str) -> None:
        """Joins at one node of the cluster that is `prepared`, and returns when that is lost."""
        cluster, worker, last_receipt = self.client._cluster, self.worker, None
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
                self._take(Job(fields), connection, contact.has_stalled())
            elif text.startswith("ENDED "):
                if text.split()[2] == "no_group":
                    cluster.declarations.forget_queue(worker.queue._declaration)
                connection.close(text)
            elif text.startswith("SKIPPED "):
                log.warning("the jobs %s to %s of %s were deleted before they ran", *text.split()[3:5], self.name)

        work = line("WORK", self.name, GROUP, max_in_flight=worker.concurrency)
        hold = line("HOLD", self.name, GROUP, **{"for": ms(worker.max_run)})
        try:
            await cluster.revoke_lost(connection)
            await connection.ask_if_known(self.introduction)
            # The end of this connection counts as a crash, so only `_leave` closes it.
            connection.on_push, connection.closes_when_silent = take, False
            try:
                await _unless_silent(connection, work + hold, 2)
            except NodeFailed as failure:
                cluster.note_failure(connection, failure)
                raise
            contact.confirm()
            self.has_joined = True
            log.info("the worker of %s has joined at %s", self.name, connection.address)
            try:
                while True:
                    await asyncio.wait([connection.closed], timeout=_PING_SECONDS)
                    contact.has_stalled()
                    await _unless_silent(connection, b"PING\n")
            except NodeFailed as failure:
                log.info("the worker of %s has lost its node: %s", self.name, failure)
        finally:
            is_member = False
            if not self.stopping.is_set():
                cluster.avoid(connection.address)
            self._keep(threads.spawn(self._leave(connection, last_receipt)))

    async def _leave(self, connection: Connection, last_receipt: str | None) -> None:
        """Gives back the jobs that are on their way, and closes the connection when the others have ended."""
        try:
            await _unless_silent(connection, line("STOP", self.name, GROUP, after=last_receipt))
        except (NodeFailed, Refused) as error:
            log.debug("the worker of %s could not leave in order: %s", self.name, error)
        while not connection.closed.done() and connection.leases:
            await asyncio.wait(
                list[asyncio.Future[Any]]([connection.closed, *connection.leases]), return_when=asyncio.FIRST_COMPLETED
            )
        connection.close()

    def _take(self, job: Job, connection: Connection, may_be_stale: bool) -> None:
        name = job.offset, job.id
        lease = self.leases.get(name)
        if lease and lease.takes_receipts:
            # The job has come back while it runs here, and need not run again.
            lease.renew(job, connection)
        else:
            lease = self.leases[name] = Lease(self.client._cluster, job, connection, self.worker.max_run, self.stopping)
            lease.task = threads.spawn(lease.run(self.places, self._call, may_be_stale))
            lease.task.add_done_callback(lambda _: self.leases.get(name) is lease and self.leases.pop(name))
            self._keep(lease.task)
        connection.leases.add(lease.task)
        lease.task.add_done_callback(connection.leases.discard)
        if not self.watch:
            delay = min(_WATCH_SECONDS, job._fields["ack_timeout_ms"] / 3000, self.worker.max_run)
            self.watch = asyncio.get_running_loop().call_later(delay, self._watch_leases)

    def _watch_leases(self) -> None:
        self.watch = None
        for lease in self.leases.values():
            lease.watch()

    def _call(self, job: Job) -> Future[Ended]:
        """Starts the handler outside of the library's loop."""
        handler, ended = self.worker.handler, Future[Ended]()

        async def in_task(start: Callable[[], Awaitable[Any]]) -> None:
            task = asyncio.current_task()
            job._interrupt = lambda: task and not ended.done() and self.loop.call_soon_threadsafe(task.cancel)
            try:
                job.check()
                with tracing.span(job.topic, job.id, job.headers):
                    value = await start()
                ended.set_result(Ended(value))
            except BaseException as error:  # noqa: BLE001 - It becomes the job's error.
                ended.set_result(Ended(error=error))

        def in_thread() -> None:
            try:
                with tracing.span(job.topic, job.id, job.headers):
                    value = handler(job)
                if inspect.isawaitable(value):
                    asyncio.run_coroutine_threadsafe(in_task(lambda: value), self.loop)
                else:
                    ended.set_result(Ended(value))
            except BaseException as error:  # noqa: BLE001 - It becomes the job's error.
                ended.set_result(Ended(error=error))

        if not inspect.iscoroutinefunction(handler):
            threads.in_thread(in_thread)
        elif self.loop.is_closed():
            log.error("the worker of %s stops, because the event loop of its handler is closed", self.name)
            self.stopping.set()
            ended.set_result(Ended(error=Defer(0)))
        else:
            asyncio.run_coroutine_threadsafe(in_task(lambda: handler(job)), self.loop)
        return ended


async def _unless_silent(connection: Connection, commands: bytes, count: int = 1) -> None:
    """Like `Connection.ask`, but a silent node keeps its connection."""
    asking = threads.shared(connection.ask(commands, count))
    while not (await asyncio.wait([asking], timeout=_PING_SECONDS))[0]:
        if connection.silent_ticks > PATIENT_TICKS:
            raise NodeFailed(f"{connection.address}: no answer", may_be_done=True)
    asking.result()


_signal_handlers: dict[signal.Signals, Any] = {}


def _restore_signals() -> None:
    while _signal_handlers:
        signal.signal(*_signal_handlers.popitem())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_restore_signals)


def run(*workers: Worker) -> None:
    """Runs these workers, or else all decorated functions, until SIGTERM or Ctrl-C. Then lets their jobs end.

    The program's own handler gets the first signal, too. A second one ends the process at once. Call it in the main thread.
    """
    workers = workers or tuple(DECORATED)
    if not workers:
        raise ValueError("there is no worker; decorate a function with @queue.worker")
    news = SimpleQueue[object]()

    def on_signal(number: int, frame: object) -> None:
        own = _signal_handlers.get(signal.Signals(number))
        news.put(None)
        if callable(own) and own is not signal.default_int_handler:
            own(number, frame)

    for number in (signal.SIGTERM, signal.SIGINT):
        _signal_handlers[number] = signal.signal(number, on_signal)
    try:
        for worker in workers:
            worker.start()
            worker._shifts[threads.process].ended.add_done_callback(news.put)
        news.get()
        for number in _signal_handlers:
            signal.signal(number, signal.SIG_DFL)
        log.info("stopping when the running jobs have ended")
        stops = [threads.submit(worker.astop()) for worker in workers]
        for error in [stop.exception() for stop in stops]:
            if error:
                raise error
    finally:
        _restore_signals()
