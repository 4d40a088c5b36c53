"""Captures a handler's stack when the handler times out, and converts the stack to a traceback for logs and error
trackers.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
import threading
from collections.abc import Callable
from traceback import walk_stack
from types import FrameType, FunctionType, TracebackType
from typing import Any

from ..connections import green
from ..forms.notices import LAYERS
from ..jobs.job import Stack

_ATTEMPT_FILE = os.path.join(os.path.dirname(__file__), "attempt.py")
_CORE_FOLDERS = {os.path.join(os.path.dirname(os.path.dirname(__file__)), layer) for layer in LAYERS}


def _of_handler(stack: Stack) -> Stack:
    """Strips the frames of the handler's callers from `stack`. Returns an empty stack if the thread is not running
    a handler.
    """
    starts = [at for at, (file, _, _) in enumerate(stack) if file == _ATTEMPT_FILE]
    stack = stack[: max(starts, default=0)]
    while stack and os.path.dirname(stack[-1][0]) in _CORE_FOLDERS:
        stack.pop()
    return stack


def watcher(task: asyncio.Task[Any] | None = None) -> Callable[[], Stack]:
    """Returns a function that reads the stack of the current thread, or of `task` if given. The function can be
    called from another thread.
    """
    thread, greenlet = threading.get_ident(), sys.modules["greenlet"].getcurrent() if green.is_patched() else None

    def read() -> Stack:
        frames = list[FrameType]()
        awaited: Any = task and task.get_coro()
        if task and not getattr(awaited, "cr_running", False):
            while frame := getattr(awaited, "cr_frame", None):
                frames, awaited = [frame, *frames], awaited.cr_await
        elif top := (greenlet.gr_frame if greenlet else sys._current_frames().get(thread)):
            frames = [frame for frame, _ in walk_stack(top)]
        return _of_handler([(of.f_code.co_filename, of.f_lineno or 1, of.f_code.co_name) for of in frames])

    return read


def in_dump(dump: bytes) -> Stack:
    """Extracts the handler's stack from a `faulthandler` dump. `faulthandler` can write a dump even while a handler
    blocks the interpreter.
    """
    for thread in dump.decode("unicode_escape", "replace").split("\n\n"):
        calls = re.findall(r'File "(.*)", line (\d+) in (.*)', thread)
        if stack := _of_handler([(file, int(line), name) for file, line, name in calls]):
            return stack
    return []


def traceback_of(stack: Stack) -> TracebackType | None:
    def blank() -> Any:
        yield

    traceback = None
    for file, line, name in stack:
        code = blank.__code__.replace(co_filename=file, co_name=name, co_firstlineno=line)
        # Put `__name__` in the frame's globals. Without that key, Sentry does not show the frame's source code.
        traceback = TracebackType(traceback, FunctionType(code, {"__name__": None})().gi_frame, -1, line)
    return traceback
