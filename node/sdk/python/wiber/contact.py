"""Tells a node which jobs have reached a worker, so that it can tell a blocked handler from a frozen process."""

from __future__ import annotations

from . import threads
from .connection import Connection
from .message import GROUP, line

#: For 5 ms after a confirmation, the node takes further jobs for confirmed.
_CONFIRMED_SECONDS = 0.004
#: The node gives back a job that has not reached its worker after 2 s or more. A worker pings twice a second.
STALL_SECONDS = 1.5


class Contact:
    def __init__(self, connection: Connection, queue: str) -> None:
        self._connection, self._command = connection, line("TAKEN", queue, GROUP)
        self._confirmed = self._doubts_until = 0.0
        self._ran = threads.now()

    def confirm(self) -> None:
        """Call it before a handler can block the interpreter. The refusal of an older node does no harm."""
        now = threads.now()
        if now - self._confirmed >= _CONFIRMED_SECONDS:
            self._confirmed = now
            self._connection.send(self._command)
            self._connection.write()

    def has_stalled(self) -> bool:
        """Returns whether the worker has just been frozen or blocked, so that a job may have gone to another one."""
        now = threads.now()
        if now - self._ran > STALL_SECONDS:
            self._doubts_until = now + STALL_SECONDS
        self._ran = now
        return now < self._doubts_until
