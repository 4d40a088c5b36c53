"""The library's threads.

All connections live on one event loop in a thread of their own. So plain and `async` code share one implementation,
and a handler that blocks delays no connection. A forked child starts new threads, and lets go of its parent's sockets.
"""

import asyncio
import functools
import os
import queue
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class _Process:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.loops: dict[str, asyncio.AbstractEventLoop] = {}
        self.tasks: set[asyncio.Task[Any]] = set()
        self.sockets: set[Any] = set()
        self.idle_threads: list[queue.SimpleQueue[Callable[[], None]]] = []


process = _Process()
_inherited: list[_Process] = []


def _after_fork() -> None:
    global process
    # A child that kept a worker's connection open would hide the worker's end from the cluster.
    with open(os.devnull) as nothing:
        for socket in process.sockets:
            if socket.fileno() >= 0:
                os.dup2(nothing.fileno(), socket.fileno(), inheritable=False)
    # Finalizers would change the epoll instance, which the child shares with its parent.
    _inherited.append(process)
    process = _Process()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def loop(name: str = "wiber") -> asyncio.AbstractEventLoop:
    """Returns the event loop of this name, and starts its thread if needed."""
    with process.lock:
        if name not in process.loops:
            process.loops[name] = asyncio.new_event_loop()
            threading.Thread(target=process.loops[name].run_forever, name=name, daemon=True).start()
        return process.loops[name]


def spawn(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task, and keeps it from the garbage collector."""
    task = asyncio.create_task(work)
    process.tasks.add(task)
    task.add_done_callback(process.tasks.discard)
    return task


def shared(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task for several waiters, all of which may be gone before it fails."""
    task = spawn(work)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task


def submit(work: Coroutine[Any, Any, T]) -> Future[T]:
    return asyncio.run_coroutine_threadsafe(work, loop())


def in_thread(work: Callable[[], None]) -> None:
    """Runs `work` in an idle thread or a new one. Unlike in an executor, a stuck thread keeps no process alive."""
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


def on_loop(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Makes a method run on the library's loop, wherever it is awaited."""

    @functools.wraps(method)
    async def awaited(*args: P.args, **kwargs: P.kwargs) -> T:
        if asyncio.get_running_loop() is loop():
            return await method(*args, **kwargs)
        return await asyncio.wrap_future(submit(method(*args, **kwargs)))

    return awaited


def blocking(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Returns the plain form of an `async` method."""

    @functools.wraps(method, assigned=("__module__", "__doc__"))
    def called(*args: P.args, **kwargs: P.kwargs) -> T:
        future = submit(method(*args, **kwargs))
        try:
            return future.result()
        finally:
            future.cancel()

    return called
