"""Shares the child processes of `--processes` among several queues, so that jobs do not wait in this worker for a
busy child.

The cluster limits the worker's jobs for each queue separately, and an idle worker must listen to all its queues.
So a job can arrive when no child is free. The worker then returns the job as undelivered, and stops taking jobs
from that queue: the queue *rests*. As children become free, the worker rejoins the resting queues in turn, and
asks for only as many jobs as it has free children.

A returned job still counts towards its queue's rate limit. So a rate-limited queue rests before a surplus job
arrives. If one arrives anyway, the worker keeps it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..connections import threads

if TYPE_CHECKING:
    from .lease import Lease

#: A job may wait so long while no child becomes free.
_STALLED_WAIT_SECONDS = 0.1
#: It may wait so long while children do become free, so that short jobs need no rests. A turn lasts as long.
_TURN_SECONDS = 0.5
#: A job of a queue with a rate may wait so long.
_RATE_LIMITED_WAIT_SECONDS = 5
#: A queue that has its turn holds up the next one for at most so long: until it has joined, and then until its jobs come.
_JOIN_SECONDS, _ARRIVAL_SECONDS = 1, 0.01
#: By then, a job's lease has learnt that its child has ended it.
_SETTLE_SECONDS = 0.001


def _free_capacity(concurrency: int, running: set[Lease]) -> int:
    """Returns how many more jobs the worker can accept from a queue. Jobs whose outcome is already being sent to
    the cluster do not count, because they no longer occupy a child process.
    """
    return concurrency - len(running) + min(sum(lease.is_answering for lease in running), concurrency)


def _has_rate(settings: dict[str, Any]) -> bool:
    """Returns whether the queue could be rate-limited. A queue with lanes always counts, because each lane can have
    its own rate.
    """
    return any(map(settings.get, ("rate", "lane_rate", "lanes")))


class Seat:
    """The worker's current membership in one queue. A worker can leave and rejoin a queue, so `running` also
    contains the jobs still running from earlier memberships.

    `stop(receipt)` gives back to the cluster every job that was delivered after the job with that receipt.
    """

    def __init__(
        self,
        running: set[Lease],
        concurrency: int,
        limit: int,
        settings: dict[str, Any],
        stop: Callable[[str | None], None],
        drain: Callable[[], object],
    ) -> None:
        self.has_rate, rate = _has_rate(settings), settings.get("rate")
        #: Whether starts are so rare that each job is worth a join.
        self.is_scarce = bool(rate and rate["per_ms"] / rate["count"] >= 1000 * _TURN_SECONDS)
        self._running, self._concurrency, self._stop = running, concurrency, stop
        self.limit, self.since = 1 if self.is_scarce else limit, threads.now()
        self.drain = drain
        self.has_turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        #: The unanswered deliveries in their order, each with its arrival and the receipt before it.
        self.held: list[tuple[Lease, float, str | None]] = []
        self._last_receipt: str | None = None

    def add(self, lease: Lease) -> None:
        self.held.append(delivery := (lease, threads.now(), self._last_receipt))
        self._last_receipt = lease.receipt
        lease.task.add_done_callback(lambda _: self.held.remove(delivery))

    @property
    def wanted(self) -> int:
        return _free_capacity(self._concurrency, self._running)

    @property
    def room(self) -> int:
        return self.limit - len(self.held)

    def can_grow(self, spare: int) -> bool:
        wanted = self.wanted - sum(lease.is_answering for lease, _, _ in self.held)
        is_worth_it = not self.room or (spare >= wanted and not self.is_scarce)
        return min(spare, wanted) > self.room and is_worth_it

    def waits_since(self) -> float:
        return next((came for lease, came, _ in self.held if not lease.has_started), math.inf)

    def give_back(self) -> None:
        after = self._last_receipt
        for lease, _, before in reversed(self.held):
            if lease.has_started or lease.receipt != after:
                break
            lease.withdraw()
            after = before
        self._last_receipt = after
        self._stop(after)


class Turns:
    def __init__(self, free: Callable[[], int]) -> None:
        self._free, self._open, self._resting = free, list[Seat](), list[Seat]()
        self._next_turn = self._freed = 0.0
        #: Whether children become free so often that a job may wait for one.
        self._has_fast_turnover = False
        self._timer: asyncio.TimerHandle | None = None

    def limit(self, concurrency: int, running: set[Lease], settings: dict[str, Any]) -> int:
        """Returns how many jobs the worker may hold from a queue when it is that queue's turn again."""
        is_alone = not (self._resting or any(of.held for of in self._open))
        if is_alone and self._has_fast_turnover and not _has_rate(settings):
            # This queue is busy and no other queue is active, so allow its full concurrency. Limiting it to the free
            # child processes would be slow: they become free one by one, and the worker would have to rejoin the queue
            # for each job.
            return concurrency
        return max(min(self._free(), _free_capacity(concurrency, running)), 1)

    def enter(self, seat: Seat) -> None:
        seat.since = threads.now()
        self._open.append(seat)
        self._next_turn = seat.since + _ARRIVAL_SECONDS
        self.review_in(_ARRIVAL_SECONDS)

    def leave(self, seat: Seat) -> None:
        for seats in self._open, self._resting:
            if seat in seats:
                seats.remove(seat)

    def note_free_child(self) -> None:
        self._has_fast_turnover, self._freed = threads.now() - self._freed < _STALLED_WAIT_SECONDS, threads.now()
        is_needed = self._resting or any(of.limit < of._concurrency for of in self._open)
        self.review_in(_SETTLE_SECONDS if is_needed else _ARRIVAL_SECONDS)

    def note_job(self) -> None:
        self.review_in(0 if any(of.is_scarce for of in self._open) else _STALLED_WAIT_SECONDS)

    def review_in(self, delay: float) -> None:
        if not self._timer or self._timer.when() > threads.now() + delay:
            if self._timer:
                self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_later(delay, self._review)

    def _review(self) -> None:
        self._timer, now = None, threads.now()
        long_ago, free = now - _STALLED_WAIT_SECONDS, self._free()
        is_stalled, turn_ago = self._freed < long_ago, now - _TURN_SECONDS
        self._rest(lambda of: of.waits_since() < (long_ago if is_stalled else turn_ago))
        if free <= 0:
            self._rest(
                lambda of: of.has_rate and of.room > 0 and (is_stalled or (of.is_scarce and of.since < long_ago))
            )
        for rested in self._resting:
            if rested.has_rate and rested.waits_since() < now - _RATE_LIMITED_WAIT_SECONDS:
                rested.give_back()
        is_awaited = any(of.wanted > 0 for of in self._resting)
        if free <= 0 and is_awaited:
            # Stop taking jobs from the queues whose turn is over. Otherwise the cluster would replace each finished job
            # with another from the same queue, and the waiting queues would never get a child process.
            self._rest(lambda of: bool(of.held) and of.since < turn_ago)
        elif now >= self._next_turn:
            # Do not count a child process as spare while the outcome of its last job is being sent. That job's queue is
            # about to deliver its next job, which will need the process.
            spare = free - sum(lease.is_answering for of in self._open for lease, _, _ in of.held)
            if not is_awaited:
                self._rest(lambda of: of.can_grow(spare))
            if free > 0 and (seat := next((of for of in self._resting if of.wanted > 0), None)):
                self._resting.remove(seat)
                self._next_turn = now + _JOIN_SECONDS
                seat.has_turn.set_result(None)
        if self._resting or any(of.held for of in self._open):
            self.review_in(_ARRIVAL_SECONDS if self._resting and free > 0 else _STALLED_WAIT_SECONDS / 2)

    def _rest(self, must: Callable[[Seat], bool]) -> None:
        for seat in list(filter(must, self._open)):
            self._open.remove(seat)
            self._resting.append(seat)
            (seat.drain if seat.has_rate else seat.give_back)()
