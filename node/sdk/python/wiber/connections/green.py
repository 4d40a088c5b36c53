"""Runs the library's event loops under gevent.

Under gevent, each thread is really a greenlet, but asyncio records the running loop per system thread. So every
other greenlet would see our loop as running: Django would refuse its queries, and `asyncio.run` would fail. To
prevent that, we swap the recorded loop on every greenlet switch. From Python 3.14 on, we also swap the recorded
running task.
"""

import asyncio
import sys
from collections.abc import Callable
from typing import Any


def is_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def _swap_task(loop: asyncio.AbstractEventLoop | None, task: object) -> object:
    return vars(asyncio.tasks)["_swap_current_task"](loop, task) if loop and sys.version_info >= (3, 14) else None


class Greenlets:
    """The greenlets that run event loops."""

    def __init__(self) -> None:
        #: The running loop and task that each saw last. All other greenlets share the key `None`.
        self._seen: dict[Any, tuple[asyncio.AbstractEventLoop | None, object]] = {None: (None, None)}
        self._other_tracer = sys.modules["greenlet"].settrace(self._on_switch)

    def start(self, serve: Callable[[], None]) -> None:
        self._seen[sys.modules["gevent"].spawn(serve)] = None, None

    def kill(self) -> None:
        """Kills the greenlets after a fork. Unlike threads, they would keep running in the child."""
        for greenlet in self._seen.keys() - {None}:
            greenlet.kill(block=False)

    def _on_switch(self, event: str, pair: tuple[object, object]) -> None:
        (origin, target), seen = pair, self._seen
        if origin in seen or target in seen:
            loop = asyncio._get_running_loop()
            seen[origin if origin in seen else None] = loop, _swap_task(loop, None)
            loop, task = seen.get(target, seen[None])
            asyncio._set_running_loop(loop)
            _swap_task(loop, task)
        if self._other_tracer:
            self._other_tracer(event, pair)
