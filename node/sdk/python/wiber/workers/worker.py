"""The public `Worker` API: options, starting and stopping."""

from __future__ import annotations

import asyncio
import functools
import inspect
import weakref
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypedDict

from ..connections import threads
from ..connections.cluster import log
from ..connections.threads import blocking, on_loop
from ..forms.errors import Seconds, UnknownTask, seconds
from ..forms.message import label, printable, refuse_others
from ..forms.notices import is_overridden, warn_once
from ..jobs.job import CURRENT, Job
from ..jobs.middleware import OnDead, checked_hook
from .attempt import Caller
from .shift import Shift
from .tasks import Task, add_task

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from .processes import Pool
    from .queues import Queue

Handler = Callable[[Job], Any]
#: The workers that `Queue.worker` has made.
DECORATED: list[Worker] = []
_started: weakref.WeakSet[Shift] = weakref.WeakSet()


class WorkerOptions(TypedDict, total=False):
    """The options of a worker."""

    concurrency: int
    """So many jobs run at once, up to 1,024. Default: 1, or the number of `--processes`."""
    max_run: Seconds
    """An attempt that runs so long is stopped and has failed, unless its task has its own limit. Default: an hour."""
    grace: Seconds | None
    """So long after a stop, running handlers are signalled, and their jobs go back without losing an attempt.
    Default: the stop waits for them."""
    on_dead: OnDead | None
    """Is called with the job and the error after the last failure, also if that was a crash. Default: none."""
    cron: str | None
    """The worker sets a schedule with the name of the queue. Tasks have their own `cron`. Default: none."""
    zone: str | None
    """The time zone of `cron`, such as `Europe/Berlin`. Default: UTC."""
    name: str | None
    """The worker's name in the record of each attempt. Default: `<host>:<pid>`."""
    version: str | None
    """The version of your program in the record of each attempt. Default: none."""


class Worker:
    """Runs the jobs of a queue. Blocking functions run in threads, and `async` functions run on an event loop.

    `handler` is either a list of tasks, or one function that is called with every `Job`. The default is all
    tasks of `queue`. See `WorkerOptions` for the options. Use the worker in `with` or `async with`, or pass it
    to `run`.
    """

    #: The processes that `start` uses, under `--processes`.
    _start_pool: Pool | None = None

    def __init__(
        self, queue: Queue, handler: Handler | Sequence[Task[..., Any]] | None = None, **options: Unpack[WorkerOptions]
    ) -> None:
        if isinstance(queue, Task | str):
            raise TypeError(f"a worker takes a queue, such as wiber.Queue(name) or task.queue, and not {queue!r}")
        self.queue = queue
        self.handler: Handler = self._route
        #: `None` if one handler takes every job.
        self._tasks: dict[str, Task[..., Any]] | None = None
        if handler is None:
            self._tasks = queue._tasks
        elif isinstance(handler, Task | Sequence):
            self._tasks = {}
            for task in [handler] if isinstance(handler, Task) else handler:
                if not isinstance(task, Task) or task.queue.name != queue.name:
                    raise TypeError(f"{task!r} is no task of the queue {queue.name}")
                add_task(self._tasks, task)
        elif not callable(handler) or inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
            raise TypeError(f"a handler is a function that returns, not {handler!r}")
        else:
            functools.update_wrapper(self, handler, updated=())
            self.handler = handler
        self._configure(options)
        self._shifts: dict[object, Shift] = {}

    def _configure(self, options: WorkerOptions) -> None:
        refuse_others(options, WorkerOptions.__optional_keys__, "a worker")
        self._options = options
        self.concurrency, self.max_run = options.get("concurrency", 1), seconds(options.get("max_run", 3600))
        self.grace = None if (grace := options.get("grace")) is None else seconds(grace)
        self.cron, self.zone = options.get("cron"), options.get("zone")
        self.on_dead = checked_hook(options.get("on_dead"))
        self.name = label(options.get("name"), "the name of a worker")
        self.version = label(options.get("version"), "a version")
        if not 1 <= self.concurrency <= 1024:
            raise ValueError(f"the concurrency is 1 to 1024, not {self.concurrency}")
        if self.cron and self._tasks is not None:
            raise TypeError("a worker of tasks has no cron; write @queue.task(cron=…)")
        if self.cron and is_overridden(self.queue.aschedule):
            warn_once(f"the cron of the worker of {self.queue.name} skips your aschedule; call that method yourself")
        if self.zone and not self.cron:
            warn_once(f"the worker of {self.queue.name} has a zone without a cron, which has no effect")

    def __call__(self, job: Job) -> Any:
        return self.handler(job)

    def _task_of(self, job: Job) -> Task[..., Any] | None:
        return self._tasks.get(job.name or "") if self._tasks else None

    def _kind_of(self, job: Job, error: BaseException) -> str:
        return "".join(filter(str.isprintable, type(error).__name__))[:64]

    def _route(self, job: Job) -> Any:
        if task := self._task_of(job):
            return task._run(job)
        wanted = f"the task {printable(job.name)}" if job.name else "jobs without a name"
        raise UnknownTask(f"this worker does not know {wanted}, only {', '.join(self._tasks or ())}")

    @property
    def _shift(self) -> Shift | None:
        return self._shifts.get(threads.this_process())

    @property
    def alive(self) -> bool:
        """Whether the worker has started and has not ended. Stays true during an outage, and while the worker is
        stopping.
        """
        return bool((shift := self._shift) and not shift.ended.done())

    @property
    def joined(self) -> bool:
        """Whether the worker is currently a member of its queue at some node, and so can receive jobs."""
        return bool((shift := self._shift) and shift.is_joined and not shift.stopping.is_set())

    def start(self) -> None:
        """Starts the worker, and returns without waiting for a connection to the cluster. An `async` handler runs
        on the current event loop, if there is one.
        """
        self._start(self._start_pool)

    def _check(self) -> None:
        if self._tasks == {}:
            raise ValueError(f"the worker of {self.queue.name} has no task; import the modules that define them first")
        for task in (self._tasks or {}).values():
            task._codecs  # noqa: B018 - It raises for a wrong annotation.

    def _start(self, pool: Pool | None) -> Shift:
        if (shift := self._shift) and not shift.stopping.is_set():
            return shift
        self._check()
        for other in [shift.worker for shift in _started.copy() if not shift.stopping.is_set()]:
            if (
                other.queue._queue_identity == self.queue._queue_identity
                and other.alive
                and other._handler_identity != self._handler_identity
            ):
                advice = "each gets any of its jobs; make the functions tasks of one worker, or use two queues"
                log.warning("the queue %s has two workers with different functions, and %s", self.queue.name, advice)
                break
        shift = self._shifts[threads.process] = Shift(self, Caller(self, asyncio._get_running_loop()), pool)
        _started.add(shift)
        return shift

    @property
    def _handler_identity(self) -> object:
        """Returns a key that identifies the worker's tasks or handler code. Used to warn when two workers of one
        queue run different functions.
        """
        return set(self._tasks) if self._tasks else getattr(inspect.unwrap(self.handler), "__code__", self.handler)

    @on_loop
    async def astop(self, grace: Seconds | None = None) -> None:
        """Stops accepting jobs, and waits for the running jobs to end. If an error ended the worker, raises that
        error.

        `grace` overrides the worker's own grace period. When called from one of this worker's handlers, returns
        without waiting.
        """
        if not (shift := self._shift):
            return
        shift.stop(self.grace if grace is None else seconds(grace))
        if (job := CURRENT.get(None)) and any(lease.job is job for lease in shift.running):
            return
        try:
            await asyncio.shield(asyncio.wrap_future(shift.ended))
        finally:
            if self._shift is shift and shift.ended.done():
                del self._shifts[threads.process]

    def stop(self, grace: Seconds | None = None) -> None:
        """The plain form of `astop`."""
        shift, loop = self._shift, asyncio._get_running_loop()
        functions = [self.handler, *(task.function for task in (self._tasks or {}).values())]
        if shift and loop and shift.caller.given_loop is loop and any(map(inspect.iscoroutinefunction, functions)):
            raise RuntimeError("this would block the loop of the handler; use `async with` or `await astop()`")
        blocking(self._astop)(grace)

    async def _astop(self, grace: Seconds | None) -> None:
        """Calls `astop`, and passes `grace` only if it is set. A subclass can override `astop` without that
        parameter.
        """
        await (self.astop() if grace is None else self.astop(grace))

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await self.astop()
