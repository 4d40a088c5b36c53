"""Confirms to a node which jobs have reached a worker, so that the node can distinguish a blocked handler from a
frozen process.
"""

from __future__ import annotations

import functools
import time

from ..connections import threads
from ..connections.connection import Connection
from ..forms.message import GROUP, line

#: For 5 ms after a confirmation, the node takes further jobs for confirmed.
_CONFIRMED_SECONDS = 0.004
#: The node gives back a job that has not reached its worker after 2 s or more. A worker pings twice a second.
STALL_SECONDS = 1.5
#: The wall clock, out of the reach of freezegun.
_wall_clock = (
    functools.partial(time.clock_gettime, time.CLOCK_REALTIME)
    if hasattr(time, "clock_gettime")
    else functools.partial(time.time)
)


def moment() -> tuple[float, float]:
    return threads.now(), _wall_clock()


def age_of(earlier: tuple[float, float]) -> float:
    """Returns the seconds since `earlier`, a value from `moment()`. Measures both monotonic and wall-clock time and
    returns the larger, because only the wall clock runs while the machine is suspended.
    """
    return max(threads.now() - earlier[0], _wall_clock() - earlier[1])


class Contact:
    def __init__(self, connection: Connection, queue: str) -> None:
        self._connection, self._command = connection, line("TAKEN", queue, GROUP)
        self._confirmed = self._stalled_until = 0.0
        self._last_stall_check = moment()

    def confirm(self) -> None:
        """Tells the node that its jobs have arrived. Call it before running a handler, which could block the
        interpreter.
        """
        now = threads.now()
        if now - self._confirmed >= _CONFIRMED_SECONDS:
            self._confirmed = now
            self._connection.send(self._command)
            self._connection.write()

    def has_stalled(self) -> bool:
        """Returns whether the worker was frozen or blocked just now. If so, the cluster might have redelivered a
        job to another worker.
        """
        now = threads.now()
        if age_of(self._last_stall_check) > STALL_SECONDS:
            self._stalled_until = now + STALL_SECONDS
        self._last_stall_check = moment()
        return now < self._stalled_until
