"""A child process of a worker that runs with `--processes`.

Synchronous handlers run in its main thread. Meanwhile, the library's event loop listens to the parent process.
"""

from __future__ import annotations

import asyncio
import copy
import faulthandler
import io
import itertools
import os
import pickle
import queue
import signal
import socket
import sys
from collections.abc import Callable
from typing import Any

from ..connections import threads
from ..connections.cluster import log
from ..forms.errors import Sleeping
from ..forms.message import Message
from ..jobs.job import Job
from ..jobs.step_requests import StepRequest, Write
from .attempt import Caller, Ended
from .failure import report
from .processes import frame, names_of, receive

_PR_SET_PDEATHSIG = 1


def end_with_parent(parent: int, number: int) -> None:
    """On Linux, asks the kernel to send signal `number` to this process when the parent exits. This works even if
    the interpreter is blocked.
    """
    if sys.platform == "linux":
        try:
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(number))
        except (ImportError, OSError) as error:
            log.debug("cannot ask for a signal at the parent's end: %s", error)
        if os.getppid() != parent:
            sys.exit("wiber: the parent process has ended")


def _resident_bytes() -> int:
    try:
        with open("/proc/self/statm") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except FileNotFoundError:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def _leave_signals_to_parent() -> None:
    """Ignores the stop signals, which systemd sends to every process of a service.

    It installs a handler instead of `SIG_IGN`, because programs that this process starts would inherit
    `SIG_IGN`.
    """
    own = os.getpid()

    def on_signal(number: int, _: object) -> None:
        if os.getpid() != own:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, on_signal)


def _portable(message: Message) -> Message:
    """Returns a copy of the message without any of the application's objects, so that it can be sent to the parent."""
    own = copy.copy(message)
    own._given, own.headers = {}, {str(name): str(value) for name, value in message.headers.items()}
    return own


class _Parent:
    """Forwards a job's step requests to the parent process, because the parent holds the job's receipt."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer, self._numbers = writer, itertools.count()
        self.replies: dict[int, asyncio.Future[Any]] = {}

    async def ask(self, request: StepRequest) -> Any:
        if isinstance(request, Write):
            request = request._replace(messages=list(map(_portable, request.messages)))
        self._writer.write(frame(("step", number := next(self._numbers), request)))
        self.replies[number] = asyncio.get_running_loop().create_future()
        if isinstance(reply := await self.replies[number], Exception):
            raise reply
        return reply


async def _attempt(caller: Caller, job: Job, writer: asyncio.StreamWriter) -> None:
    try:
        running = caller.call(job)
        assert running, "the library's loop for handlers is never closed"
        ended = await running.ended
        if job._passage and ended.error is not None:
            job._passage.warn_of_strays()
        if job._passage and isinstance(job._passage.exit, Sleeping):
            ended = Ended(error=Sleeping())
        elif ended.error is not None:
            # If the job was told to stop, leave the error report to the parent process. The parent kills this process
            # if it is slow to stop, which could interrupt a report made here.
            ended = Ended(error=job.stopped or await report(caller, job, ended))
        if job._finish:
            job._finish.messages = list(map(_portable, job._finish.messages))
        writer.write(frame((ended, job._finish, _resident_bytes())))
        job._link = None
    except Exception:  # noqa: BLE001 - The parent fails the job.
        log.exception("cannot answer for %s", job._title)
        os._exit(1)


async def _serve(descriptor: int, callers: dict[tuple[str, int], Caller]) -> None:
    threads.process.sockets.add(link := socket.socket(fileno=descriptor))
    reader, writer = await asyncio.open_connection(sock=link)
    writer.write(frame("ready"))
    job, parent = None, _Parent(writer)
    while message := await receive(reader):
        match message:
            case "job", worker, fields, limits:
                job = Job(fields)
                job._link, job._limits = parent.ask, limits
                threads.spawn(_attempt(callers[worker], job, writer))
            case "reply", number, reply:
                threads.settle(parent.replies.pop(number), reply)
            case "signal", stopping, stopped if job:
                job.stopping = stopping
                if stopped:
                    job._stop(stopped)
                if job._stack:
                    writer.write(frame(("stack", job._stack)))
    if job and (not job._has_ended or (job._passage and job._passage.running)):
        # Kill this process group: the parent has died, so the job already runs elsewhere.
        os.killpg(0, signal.SIGKILL)
    writer.close()


def main(descriptor: int) -> None:
    _leave_signals_to_parent()
    faulthandler.enable()
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Flush each line, so that killing this child does not lose what earlier jobs have printed.
        sys.stdout.reconfigure(line_buffering=True)
    os.set_inheritable(descriptor, False)
    os.set_blocking(descriptor, True)
    with open(descriptor, "rb", closefd=False) as link:
        sys.argv, parent, load, wanted, dumps = pickle.loads(link.read(int.from_bytes(link.read(8), "big")))
    os.set_inheritable(dumps, False)
    end_with_parent(parent, signal.SIGKILL)
    workers = pickle.loads(load)()
    _leave_signals_to_parent()
    faulthandler.register(signal.SIGVTALRM, dumps, chain=True)
    inbox: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
    callers = {name: Caller(worker, None, inbox.put) for name, worker in zip(names_of(workers), workers, strict=True)}
    if missing := set(wanted) - callers.keys():
        sys.exit(f"wiber: the program no longer has a worker of {missing.pop()[0]}; restart it")
    serving = threads.submit(_serve(descriptor, callers))
    serving.add_done_callback(lambda _: inbox.put(None))
    while work := inbox.get():
        work()
    serving.result()
