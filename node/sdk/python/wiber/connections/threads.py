"""The library's threads.

All connections run on one event loop, which has its own thread. Blocking and `async` calls therefore share one
implementation, and a handler that blocks cannot delay a connection. A forked child starts new threads, and
closes the sockets that it inherited.
"""

import asyncio
import contextlib
import functools
import logging
import os
import queue
import socket
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any, ParamSpec, TypeVar

from . import green

P = ParamSpec("P")
T = TypeVar("T")
HANDLERS = "wiber handlers"
_POOL_EXIT_SECONDS = 1
#: The unfinished calls of `asyncio.to_thread` that the handler of this context has made on the library's loop.
POOLED: ContextVar[set[Future[Any]]] = ContextVar("wiber.pooled")
#: Monotonic seconds that go on under freezegun, which replaces `time.monotonic` in every module.
now: Callable[[], float] = (
    functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    if hasattr(time, "clock_gettime")
    else functools.partial(time.monotonic)
)


class _Loop(asyncio.SelectorEventLoop):
    def time(self) -> float:
        return now()

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """Resolves the host name in one of the library's threads. In asyncio's executor, a slow DNS lookup would
        prevent the process from exiting.
        """
        return await off_loop(lambda: socket.getaddrinfo(host, port, **options))


class _Process:
    def __init__(self) -> None:
        self.pid = os.getpid()
        self.greenlets: green.Greenlets | None = None
        self.loops: dict[str, asyncio.AbstractEventLoop] = {}
        self.tasks: set[asyncio.Task[Any]] = set()
        self.sockets: set[Any] = set()
        self.idle_threads: list[queue.SimpleQueue[Callable[[], None]]] = []


process = _Process()
_inherited: list[_Process] = []
_forks: dict[int, threading.Lock] = {}


def _after_fork() -> None:
    global process
    # Close the inherited sockets. If the forked child kept a worker's connection open, the cluster would not notice
    # when the worker exits.
    with open(os.devnull) as nothing:
        for inherited in process.sockets:
            if inherited.fileno() >= 0:
                os.dup2(nothing.fileno(), inherited.fileno(), inheritable=False)
    if process.greenlets:
        process.greenlets.kill()
    # Keep the inherited objects alive, because their finalizers would change the epoll instance that the child shares
    # with its parent.
    _inherited.append(process)
    process = _Process()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def this_process() -> _Process:
    """Returns the library's state for this process. Also detects a fork that has bypassed Python's hooks, as
    uWSGI's does.
    """
    if process.pid != os.getpid():
        with _forks.setdefault(os.getpid(), threading.Lock()):
            if process.pid != os.getpid():
                _after_fork()
    return process


def _loop_for_handlers() -> asyncio.AbstractEventLoop:
    new = asyncio.new_event_loop()
    # Import `ThreadPoolExecutor` as late as possible. The import creates a lock, and gevent must have patched the lock
    # type by then. During interpreter shutdown, the import raises `RuntimeError`. Ignore that error, because
    # `to_thread` cannot work during shutdown anyway.
    with contextlib.suppress(RuntimeError):
        from concurrent.futures import ThreadPoolExecutor

        class Pool(ThreadPoolExecutor):
            def submit(self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
                future, pooled = super().submit(work, *args, **kwargs), POOLED.get(set())
                pooled.add(future)
                future.add_done_callback(pooled.discard)
                return future

        new.set_default_executor(Pool(thread_name_prefix="asyncio"))
    return new


def loop(name: str = "wiber") -> asyncio.AbstractEventLoop:
    """Returns the event loop called `name`, and starts its thread if needed.

    This function uses no lock, because a lock created before gevent's monkey patching would block all greenlets.
    """
    own = this_process()
    if name not in own.loops:
        new = _loop_for_handlers() if name == HANDLERS else _Loop()
        if own.loops.setdefault(name, new) is not new:
            new.close()
        elif green.is_patched():
            own.greenlets = own.greenlets or green.Greenlets()
            own.greenlets.start(lambda: _serve(new, name))
        else:
            threading.Thread(target=_serve, args=(new, name), name=name, daemon=True).start()
    return own.loops[name]


def _serve(loop: asyncio.AbstractEventLoop, name: str) -> None:
    """Runs an event loop, and restarts it whenever a handler has stopped it."""
    while True:
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            # On the handlers' loop, only log these exceptions. On any other loop, re-raise them: there they can only
            # come from a signal, which gevent can deliver to any greenlet.
            if name != HANDLERS:
                raise
            logging.getLogger("wiber").warning("a handler's task or callback has raised %r; the worker goes on", error)


def spawn(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task, and stores a reference to it so that it is not garbage-collected."""
    task = asyncio.create_task(work)
    process.tasks.add(task)
    task.add_done_callback(process.tasks.discard)
    return task


def shared(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task that several callers await. If the task fails after all callers have stopped waiting, asyncio
    does not log "Task exception was never retrieved".
    """
    task = spawn(work)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task


def submit(work: Coroutine[Any, Any, T]) -> Future[T]:
    return asyncio.run_coroutine_threadsafe(work, loop())


def in_thread(work: Callable[[], None]) -> None:
    """Runs `work` in an idle thread, or starts a new thread. Unlike an executor's threads, these threads do not
    prevent the process from exiting if they get stuck.
    """
    idle = process.idle_threads

    def serve() -> None:
        while True:
            inbox.get()()
            idle.append(inbox)

    if idle:
        inbox = idle.pop()
    else:
        inbox = queue.SimpleQueue()
        threading.Thread(target=serve, name="wiber handler", daemon=True).start()
    inbox.put(work)


@functools.cache
def give_up_pools_at_exit() -> None:
    """Limits how long Python waits at exit for pool threads that handlers have started.

    Python normally waits for every `ThreadPoolExecutor` thread, including those of `asyncio.to_thread`. The
    limit applies only to daemon threads, because that is the kind that handlers start.
    """

    def join(thread: threading.Thread, until: float, timeout: float | None = None) -> None:
        threading.Thread.join(thread, max(until - now(), 0))
        if thread.is_alive():
            logging.getLogger("wiber").warning("the process ends, although the thread %s still runs", thread.name)

    def bound_joins() -> None:
        for thread in list(pools._threads_queues):
            if thread.daemon:
                thread.join = functools.partial(join, thread, now() + _POOL_EXIT_SECONDS)

    # Make `bound_joins` run before the thread pools join their threads at exit. The import registers the pools' exit
    # function, and exit functions run in reverse order, so register `bound_joins` after it.
    #
    # A `RuntimeError` means that shutdown has begun and the threads are already joined.
    with contextlib.suppress(RuntimeError):
        from concurrent.futures import thread as pools

        threading._register_atexit(bound_joins)  # type: ignore[attr-defined]


async def off_loop(work: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, with `in_thread`."""
    future = Future[T]()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - The caller raises it.
            future.set_exception(error)

    in_thread(run)
    return await asyncio.wrap_future(future)


async def first_of(*works: Coroutine[Any, Any, object]) -> None:
    """Waits until one of the coroutines has ended, and cancels the others."""
    tasks = list(map(spawn, works))
    try:
        for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
            task.result()
    finally:
        for task in tasks:
            task.cancel()


def settle(future: asyncio.Future[T], value: T) -> None:
    if not future.done():
        future.set_result(value)


def on_loop(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Makes a method run on the library's loop, wherever it is awaited."""

    @functools.wraps(method)
    async def awaited(*args: P.args, **kwargs: P.kwargs) -> T:
        if asyncio.get_running_loop() is loop():
            return await method(*args, **kwargs)
        return await asyncio.wrap_future(submit(method(*args, **kwargs)))

    return awaited


def blocking(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Wraps an `async` method in a blocking method."""

    @functools.wraps(method, assigned=("__module__", "__doc__"))
    def called(*args: P.args, **kwargs: P.kwargs) -> T:
        future = submit(method(*args, **kwargs))
        try:
            return future.result()
        finally:
            future.cancel()

    return called
