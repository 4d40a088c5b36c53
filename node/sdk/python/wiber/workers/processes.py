"""Runs jobs in child processes, one job in each, so that a crash or a kill hits no other job.

Only the parent process joins queues and holds the jobs' leases. A child is a new interpreter that loads the
program itself, so it inherits no connection and no lock. The two talk over a private pair of sockets, and pickle
only the library's own objects.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..connections.cluster import log
from ..forms.errors import JobCrashed, JobLost, TimedOut, WiberError
from ..jobs.job import Job
from ..jobs.step_requests import StepRequest
from . import stacks
from .attempt import Ended, Running
from .turns import Turns
from .worker import Worker

if TYPE_CHECKING:
    from typing_extensions import Self

Load = Callable[[], Sequence[Worker]]
#: A child that is no longer needed has so long for its `atexit` functions.
_EXIT_SECONDS = 3
#: After so many failed starts of a child in a row, the workers stop.
_MAX_STARTS = 3
_POLL_SECONDS = 0.5
_BOOT = "import sys; sys.path[:] = sys.argv[2:]; from wiber.workers.child import main; main(int(sys.argv[1]))"


def frame(message: object) -> bytes:
    data = pickle.dumps(message)
    return len(data).to_bytes(8, "big") + data


async def receive(reader: asyncio.StreamReader) -> Any:
    """Returns the next message, or `None` when the other side has ended."""
    try:
        return pickle.loads(await reader.readexactly(int.from_bytes(await reader.readexactly(8), "big")))
    except (EOFError, OSError):
        return None


def names_of(workers: Sequence[Worker]) -> list[tuple[str, int]]:
    """Names each worker by its queue and its position among that queue's workers, such as `("mail", 0)`. The parent
    and the child then agree on the names, even if they import their modules in a different order.
    """
    queues = [worker.queue.name for worker in workers]
    return [(queue, queues[:at].count(queue)) for at, queue in enumerate(queues)]


def cause_of(status: int) -> str:
    if status >= 0:
        return f"has exited with the status {status}"
    name = next((known.name for known in signal.Signals if known == -status), f"signal {-status}")
    meaning = "probably for lack of memory" if name == "SIGKILL" else signal.strsignal(-status)
    return f"was killed by {name} ({meaning})"


class _Child:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def __init__(self) -> None:
        self.socket, theirs = socket.socketpair()
        self._dumps, their_dumps = socket.socketpair()
        self.dump_descriptor = their_dumps.fileno()
        with theirs, their_dumps:
            # Pass this interpreter's command-line flags on to the child, as `multiprocessing` does.
            flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
            command = [sys.executable, *flags, "-c", _BOOT, str(theirs.fileno()), *map(str, sys.path)]
            # Start the child in its own session, so that it gets no Ctrl-C and can be killed together with the
            # processes that it starts.
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno(), self.dump_descriptor],
                start_new_session=True,
            )
        self.work: tuple[Job, Running] | None = None

    def send(self, *message: object) -> None:
        if not self.writer.is_closing():
            self.writer.write(frame(message))

    async def answer(self) -> Any:
        """Waits for the child's message that the attempt has ended, and returns it. Returns `None` if the child
        closes its socket first.

        Meanwhile, serves the child's step requests and stores any stack trace that it reports.
        """
        while (message := await receive(self.reader)) and message[0] in ("step", "stack"):
            if message[0] == "step":
                threads.spawn(self._serve(self.work[0] if self.work else None, *message[1:]))
            elif self.work:
                self.work[0]._stack = message[1]
        return message

    async def _serve(self, job: Job | None, number: int, request: StepRequest) -> None:
        try:
            if not (job and job._link):
                raise JobLost("the job's attempt has ended")
            self.send("reply", number, await job._link(request))
        except Exception as error:  # noqa: BLE001 - The child raises it.
            self.send("reply", number, error)

    async def exited(self, pause: float) -> None:
        while self.process.poll() is None:  # noqa: ASYNC110 - asyncio's watchers of children do not work under gevent.
            await asyncio.sleep(pause)

    def kill(self) -> None:
        # Close the socket first, so that an answer that is still in transit does not make the child look idle.
        self.writer.close()
        # The process group no longer exists if all its processes have exited. macOS then raises `PermissionError`.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)

    async def kill_job(self) -> None:
        """Kills this child while it is running a job.

        After a timeout, the child normally sends its stack. If no stack has arrived, the child's interpreter is
        blocked. In that case, first sends `SIGVTALRM`, which makes the child dump its stack and exit.
        """
        if self.work and isinstance(self.work[0].stopped, TimedOut) and not self.work[0]._stack:
            self.process.send_signal(signal.SIGVTALRM)
            self.writer.close()
            await threads.first_of(self.exited(0.01), asyncio.sleep(_EXIT_SECONDS))
        self.kill()

    async def end(self) -> str:
        """Lets the child exit, and returns how it has ended."""
        self.writer.close()
        await threads.first_of(self.exited(0.01), asyncio.sleep(_EXIT_SECONDS))
        status = self.process.returncode
        if status is None or self.work:
            self.kill()
            await self.exited(0.01)
        with self._dumps, contextlib.suppress(BlockingIOError):
            self._dumps.setblocking(False)
            if self.work and not self.work[0]._stack:
                self.work[0]._stack = stacks.in_dump(self._dumps.recv(1 << 20))
        return f"the process {self.process.pid} {'has stopped answering' if status is None else cause_of(status)}"


class Pool:
    """The pool of child processes, shared by all workers of a program. Use it as a context manager."""

    def __init__(
        self, workers: Sequence[Worker], load: Load, size: int, max_jobs: int | None, max_bytes: int | None
    ) -> None:
        self._names = dict(zip(workers, names_of(workers), strict=True))
        self._setup = sys.argv, os.getpid(), pickle.dumps(load), list(self._names.values())
        self._size, self._max_jobs, self._max_bytes = size, max_jobs, max_bytes
        self._idle: list[_Child] = []
        #: The jobs that wait for a child, the oldest first. The workers' concurrency bounds them.
        self._dispatch_lock, self._has_idle, self._closing = asyncio.Lock(), asyncio.Event(), asyncio.Event()
        self._waiting = 0
        self.turns = Turns(lambda: len(self._idle) - self._waiting) if len(workers) > 1 else None
        self._slots: list[asyncio.Task[None]] = []

    def __enter__(self) -> Self:
        #: It ends early if children cannot start.
        self.ended = threads.submit(self._run())
        return self

    def __exit__(self, *_: object) -> None:
        threads.submit(self._close()).result()

    async def _run(self) -> None:
        self._slots = [threads.shared(self._keep_child()) for _ in range(self._size)]
        await asyncio.wait(self._slots, return_when=asyncio.FIRST_COMPLETED)

    async def _close(self) -> None:
        self._closing.set()
        for slot in (await asyncio.wait(self._slots))[0]:
            slot.result()

    async def call(
        self, worker: Worker, job: Job, stopping: asyncio.Event, may_start: Callable[[], Awaitable[bool]]
    ) -> Running | None:
        """Waits for an idle child and starts the job there. Returns `None`, without starting the job, if
        `may_start` returns false before or after the wait.
        """
        self._waiting += 1
        try:
            async with self._dispatch_lock:
                while (is_wanted := await may_start()) and not self._idle:
                    self._has_idle.clear()
                    await threads.first_of(self._has_idle.wait(), stopping.wait())
        finally:
            self._waiting -= 1
        if not is_wanted:
            return None
        child, running = self._idle.pop(0), Running()
        child.work, running.kill = (job, running), child.kill_job
        child.send("job", self._names[worker], job._fields, job._limits)
        job._notify = lambda: None if running.ended.done() else child.send("signal", job.stopping, job.stopped)
        return running

    async def _keep_child(self) -> None:
        failures = 0
        while not self._closing.is_set():
            try:
                problem = await self._supervise(_Child())
            except OSError as error:
                problem = str(error)
            failures = failures + 1 if problem else 0
            if failures == _MAX_STARTS:
                raise WiberError(f"a child process has failed to start {failures} times: {problem}")
            if problem:
                log.warning("a child process has failed to start: %s", problem)
                await asyncio.sleep(_POLL_SECONDS)

    async def _supervise(self, child: _Child) -> str | None:
        """Supervises a child process until it ends. If the child ended before it became ready, returns why."""
        is_ready = False

        async def serve() -> None:
            nonlocal is_ready
            if is_ready := bool(await receive(child.reader)):
                await self._serve(child)

        child.reader, child.writer = await asyncio.open_connection(sock=child.socket)
        child.send(*self._setup, child.dump_descriptor)
        try:
            # Also poll for the child's exit, because a process that the child has forked can keep the socket open.
            await threads.first_of(serve(), child.exited(_POLL_SECONDS), self._closing.wait())
        finally:
            if child in self._idle:
                self._idle.remove(child)
            if self._closing.is_set() and not is_ready:
                child.kill()
            cause = await child.end()
            if child.work:
                threads.settle(child.work[1].ended, Ended(error=JobCrashed(cause)))
        if is_ready and child.process.returncode and not child.work:
            log.warning("%s while it had no job", cause)
        return None if is_ready or self._closing.is_set() else cause

    async def _serve(self, child: _Child) -> None:
        """Adds the child to the idle list and waits for the outcome of its next job. Repeats until the child exits
        or must be replaced.
        """
        count = 0
        while not child.writer.is_closing():
            self._idle.append(child)
            self._has_idle.set()
            if self.turns:
                self.turns.note_free_child()
            if not ((answer := await child.answer()) and child.work):
                return
            (job, running), child.work, count = child.work, None, count + 1
            ended, job._finish, size = answer
            threads.settle(running.ended, ended)
            # Replace the child after a timeout, because the stopped handler may have left a thread running, such as
            # that of `asyncio.to_thread`.
            has_overrun = isinstance(job.stopped, TimedOut)
            if has_overrun or count == self._max_jobs or (self._max_bytes and size > self._max_bytes):
                return log.info(
                    "replacing the process %d after %d jobs, at %d MB", child.process.pid, count, size / 1e6
                )
