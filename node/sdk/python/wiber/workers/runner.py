"""Runs the workers of a program until a signal stops them."""

from __future__ import annotations

import os
import queue
import signal
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, Protocol

from ..connections import threads
from ..connections.cluster import log
from ..forms.errors import Seconds, seconds
from . import probes
from .tasks import DECLARED, Task
from .worker import DECORATED, Worker

if TYPE_CHECKING:
    from typing_extensions import Self

    from .processes import Pool


class Companion(Protocol):
    """A service that runs beside the workers: the relay of an outbox."""

    #: Each is called with `None` at a stop, or with the error that has ended the service.
    _waiting: list[Callable[[Exception | None], None]]

    def __enter__(self) -> Self: ...

    def __exit__(self, *_: object) -> None: ...


#: The relays that the program has not started itself. They run beside its workers.
UNSTARTED: set[Companion] = set()
NO_WORKER = "there is no worker; decorate a function with @queue.task or @queue.worker"
_SIGNAL_SECONDS = 0.5
_signal_handlers: dict[signal.Signals, Any] = {}


def _restore_signals() -> None:
    while _signal_handlers:
        signal.signal(*_signal_handlers.popitem())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_restore_signals)


def workers_of(tasks: Collection[Task[..., Any]]) -> list[Worker]:
    """Returns a worker for each queue of these tasks."""
    queues: dict[object, list[Task[..., Any]]] = {}
    for task in tasks:
        queues.setdefault(task.queue._queue_identity, []).append(task)
    return [Worker(own[0].queue, own) for own in queues.values()]


def declared_workers() -> list[Worker]:
    """Returns the workers declared with `@queue.worker`, plus one worker for each queue that has tasks."""
    of_tasks = workers_of(DECLARED.values())
    for worker in of_tasks:
        if any(other.queue._queue_identity == worker.queue._queue_identity for other in DECORATED):
            cause = f"the queue {worker.queue.name} has tasks, and a @queue.worker that would take their jobs"
            raise ValueError(f"{cause}; make that a task, or give the tasks another queue")
    return DECORATED + of_tasks


def run(*workers: Worker, grace: Seconds | None = None, probe: int | str | None = None) -> None:
    """Runs the given workers until SIGTERM or Ctrl-C, then waits for their running jobs to end. Without workers,
    runs all tasks and decorated functions.

    The first signal is also passed to the program's own signal handler. A second signal ends the process at
    once. Call this function from the main thread.

    Args:
        grace: How long to wait after the signal. Jobs that are still running then return to the queue without using
            up an attempt. Default: each worker's own setting.
        probe: A port, or `host:port`, for serving `GET /alive` and `GET /ready`. Default: none.
    """
    if wrong := [worker for worker in workers if not isinstance(worker, Worker)]:
        raise TypeError(f"run takes workers, such as wiber.Worker(queue, [task]), and not {wrong[0]!r}")
    serve(workers or declared_workers(), None if grace is None else seconds(grace), probe, None)


def _next_of(news: queue.SimpleQueue[object]) -> object:
    """Waits for the next item, with repeated timeouts so that signal handlers can run.

    A signal does not interrupt the wait if another thread gets it, or if it arrives just before the wait.
    """
    while True:
        with suppress(queue.Empty):
            return news.get(timeout=_SIGNAL_SECONDS)


def serve(workers: Sequence[Worker], grace: float | None, probe: int | str | None, pool: Pool | None) -> None:
    if not workers:
        raise ValueError(NO_WORKER)
    for worker in workers:
        worker._check()
    news: queue.SimpleQueue[object] = queue.SimpleQueue()

    def on_signal(number: int, frame: object) -> None:
        own = _signal_handlers.get(signal.Signals(number))
        news.put(None)
        if callable(own) and own is not signal.default_int_handler:
            own(number, frame)

    for number in (signal.SIGTERM, signal.SIGINT):
        _signal_handlers[number] = signal.signal(number, on_signal)
    with ExitStack() as stack:
        stack.callback(_restore_signals)
        if probe is not None:
            stack.enter_context(probes.serving(probe, workers))
        for relay in list(UNSTARTED):
            stack.enter_context(relay)._waiting.append(news.put)
        if pool:
            stack.enter_context(pool).ended.add_done_callback(news.put)
        for worker in workers:
            worker._start_pool = pool
            worker.start()
            (worker._shift or worker._start(pool)).ended.add_done_callback(news.put)
        cause = _next_of(news)
        for number in _signal_handlers:
            signal.signal(number, signal.SIG_DFL)
        log.info("stopping when the running jobs have ended")
        stops = [threads.submit(worker._astop(grace)) for worker in workers]
        for error in [*(stop.exception() for stop in stops), cause]:
            if isinstance(error, BaseException):
                raise error
