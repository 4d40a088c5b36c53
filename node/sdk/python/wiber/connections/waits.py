"""Waits for jobs to end. A node pushes a message when an awaited job ends.

The waits use a dedicated connection, so that large results do not delay other requests. When that connection
closes, the node drops the waits, and the client sends them again on the next connection.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..forms.errors import Denied, Refused, TimedOut, Unavailable
from ..forms.records import JobFields, JobRef, progress_of
from . import threads
from .connection import Answer, Connection, NodeFailed

if TYPE_CHECKING:
    from .cluster import Cluster

log = logging.getLogger("wiber")
#: A node takes so many waits on one connection. Further ones get another connection.
_MAX_WAITS = 65_536
#: Pings find a frozen node. A node that is cut off closes the connections that have waits.
_PING_SECONDS = 1
_PAUSE_SECONDS = 0.05
#: A timeout asks for its job's state, for at most so long. Of many timeouts at once, only the first ones ask.
_STATE_QUERY_SECONDS, _MAX_STATE_QUERIES = 0.25, 8


@dataclass
class _Wait:
    job: JobRef
    is_ahead: bool
    #: `None` stands for the timeout.
    outcome: asyncio.Future[JobFields | Exception | None]

    def end(self, outcome: JobFields | Exception | None) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)


class Waits:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._tags = cluster, itertools.count(1)
        self._pending: dict[int, _Wait] = {}
        self._overflow: Waits | None = None
        self._connection: Connection | None = None
        self._serving: asyncio.Task[None] | None = None
        self._problem, self._state_queries = "no node has answered yet", 0

    async def ended(self, job: JobRef, is_ahead: bool, timeout: float | None) -> JobFields:
        """Returns the job's details when the job has ended."""
        if len(self._pending) >= _MAX_WAITS:
            self._overflow = self._overflow or Waits(self._cluster)
            return await self._overflow.ended(job, is_ahead, timeout)
        loop, tag = asyncio.get_running_loop(), next(self._tags)
        wait = self._pending[tag] = _Wait(job, is_ahead, loop.create_future())
        timer = None if timeout is None else loop.call_later(timeout, wait.end, None)
        try:
            if self._connection:
                self._send(self._connection, tag, wait)
            elif self._serving is None or self._serving.done():
                self._serving = threads.spawn(self._serve())
            outcome = await wait.outcome
        finally:
            if timer:
                timer.cancel()
            if self._pending.pop(tag, None) and self._connection:
                self._connection.send(b"UNWAIT %d\n" % tag)
        if outcome is None:
            raise TimedOut(f"the job {job.id} of {job.queue} has no result yet: {await self._progress(job)}")
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _send(self, connection: Connection, tag: int, wait: _Wait) -> None:
        def check(answered: asyncio.Future[Answer | None]) -> None:
            try:
                connection.checked(answered.result())
            except NodeFailed as failure:
                connection.close(str(failure))
            except Refused as error:
                self._end(tag, error)

        command = f"WAIT {wait.job.words(connection.cluster)} --tag {tag}{' --ahead' if wait.is_ahead else ''}\n"
        connection.send(command.encode(errors="replace")).add_done_callback(check)

    def _end(self, tag: int, outcome: JobFields | Exception) -> None:
        if wait := self._pending.pop(tag, None):
            wait.end(outcome)

    async def _progress(self, job: JobRef) -> str:
        if not (connection := self._connection):
            return self._problem
        if self._state_queries >= _MAX_STATE_QUERIES:
            return "it has not ended"
        self._state_queries += 1
        try:
            asking = connection.ask(f"JOB {job.words(connection.cluster)}\n".encode())
            return progress_of((await asyncio.wait_for(asking, _STATE_QUERY_SECONDS)).document or {})
        except (Denied, asyncio.TimeoutError):
            return "it has not ended"
        except (NodeFailed, Refused) as error:
            return str(error)
        finally:
            self._state_queries -= 1

    async def _serve(self) -> None:
        while self._pending:
            try:
                await self._follow(await self._cluster.retry(self._cluster.open_for_waits))
            except (NodeFailed, Unavailable) as error:
                log.debug("the waits for jobs look for another node: %s", error)
                self._problem = str(error)
                await asyncio.sleep(_PAUSE_SECONDS)
            except Exception as error:  # noqa: BLE001 - Each wait raises it.
                for tag in list(self._pending):
                    self._end(tag, error)

    async def _on_push(self, text: str) -> None:
        _, tag, document = text.split(" ", 2)
        self._end(int(tag), json.loads(document) or {})

    async def _follow(self, connection: Connection) -> None:
        """Sends all pending waits for job results over `connection`, and watches the connection. Raises when it is
        lost.
        """
        self._connection, connection.on_push = connection, self._on_push
        try:
            for tag, wait in self._pending.items():
                self._send(connection, tag, wait)
            while True:
                if (await asyncio.wait([connection.closed], timeout=_PING_SECONDS))[0] or self._pending:
                    await connection.ask(b"PING\n")
        finally:
            self._connection = None
            self._cluster.avoid(connection.address)
            connection.close()
