"""Moves the rows of an outbox to the cluster. `position.py` explains why each row becomes exactly one job."""

from __future__ import annotations

import asyncio
import inspect
import logging
import re
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import TYPE_CHECKING

from ..connections import threads
from ..connections.cluster import DENIED_SECONDS
from ..connections.threads import blocking
from ..forms import tracing
from ..forms.errors import Denied, Refused, Seconds, WiberError, seconds
from ..forms.message import MAX_BATCH
from ..forms.trailer import has_trailer
from ..jobs.outbox.drivers import RELAYING, Database, database_of
from ..jobs.outbox.reports import Reports, log
from ..messages.client import Client, default_client
from ..workers.runner import UNSTARTED
from .position import Listed, Position, Row
from .table import WAITING, first_state

if TYPE_CHECKING:
    from typing_extensions import Self

#: A batch has at most so many rows and bytes, or one larger row. Further rows stay in the table.
_MAX_ROWS, _MAX_BYTES = MAX_BATCH - 1, 1 << 20
_MAX_PRUNED_ROWS = 10_000
_CHECK_SECONDS, _PAUSE_SECONDS, _STOP_SECONDS = 5, 1, 5
_BEHIND_MS = 30_000
#: No repeat mends these refusals. After any other one, the row's queue waits.
_PERMANENT = re.compile(r"too_large|usage|n_must_be_int|id_\w+|bad_\w+|\w+_mismatch")


class _OtherCluster(WiberError):
    """The outbox belongs to another cluster than the client's."""


class Relay:
    """Moves the rows of an outbox to the cluster, in a thread of its own. Any number of relays may serve one
    outbox.

    `connect` must return a new, synchronous database connection. The relay calls it again after each failure. A
    relayed row stays in the table for the duration `keep`, so that `resume` can send it again after a restore.
    An idle relay looks for rows every `interval`.

    Run it with `with` or `async with`. If you do not start it, `python -m wiber work` and `wiber.run` run it
    beside the workers.
    """

    def __init__(
        self,
        connect: Callable[[], object],
        *,
        client: Client | None = None,
        keep: Seconds = 0,
        interval: Seconds = 0.025,
    ) -> None:
        if not callable(connect) or hasattr(connect, "commit") or inspect.iscoroutinefunction(connect):
            raise TypeError("a relay takes a plain function that connects, such as `lambda: psycopg.connect(url)`")
        self._connect, self._client = connect, client
        self._keep_ms, self._interval = int(seconds(keep) * 1000), seconds(interval)
        #: Why the relay cannot work at the moment, or `None`.
        self.problem: str | None = None
        self._running: dict[object, tuple[threading.Thread, threading.Event]] = {}
        #: Each is called with `None` at a stop, or with the error that keeps the relay out of its cluster.
        self._waiting: list[Callable[[Exception | None], None]] = []
        UNSTARTED.add(self)

    def start(self) -> None:
        """Starts relaying in the background. Returns at once, without waiting for the database or the cluster."""
        UNSTARTED.discard(self)
        if threads.this_process() not in self._running:
            stopping, client = threading.Event(), self._client or default_client()
            thread = threading.Thread(target=self._serve, args=(client, stopping), name="wiber relay", daemon=True)
            self._running[threads.process] = thread, stopping
            thread.start()

    def stop(self) -> None:
        """Stops the relay after one last batch, and waits at most five seconds for that batch. Any remaining rows
        stay in the outbox for the next relay.
        """
        if running := self._running.pop(threads.this_process(), None):
            thread, stopping = running
            stopping.set()
            thread.join(_STOP_SECONDS)
        self._wake(None)

    def wait(self) -> None:
        """Blocks until the relay is stopped. Use it in a program that only relays. If the nodes refuse the login
        for 30 s, stops the relay and raises.
        """
        ends: SimpleQueue[Exception | None] = SimpleQueue()
        self._waiting.append(ends.put)
        if threads.this_process() in self._running and (error := ends.get()):
            self.stop()
            raise error

    def _wake(self, error: Exception | None) -> None:
        waiting, self._waiting = self._waiting, []
        for wake in waiting:
            wake(error)

    async def astop(self) -> None:
        """The async form of `stop`."""
        await asyncio.to_thread(self.stop)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await self.astop()

    def _serve(self, client: Client, stopping: threading.Event) -> None:
        reports, denied_since = Reports(), None
        while True:
            try:
                with tracing.suppressed():
                    return self._serve_connection(client, stopping, reports)
            except Exception as error:  # noqa: BLE001 - Each driver has its own errors, and the relay outlasts them all.
                is_denied = isinstance(error, Denied) and error.code != "forbidden"
                denied_since = ((denied_since if self.problem else None) or threads.now()) if is_denied else None
                if client._cluster.is_stranded or (denied_since and threads.now() - denied_since >= DENIED_SECONDS):
                    self._wake(error)
                cause = str(error).partition("\n")[0] or repr(error)
                is_missing = re.search('wiber_outbox\\w*" does not exist|no such table', cause)
                self.problem = cause + ("; call wiber.outbox.create_table, or run the migration" if is_missing else "")
                level = logging.ERROR if isinstance(error, _OtherCluster | TypeError) else logging.WARNING
                reports.say(type(error).__name__, f"the outbox is not relayed: {self.problem}", level)
            if stopping.wait(_PAUSE_SECONDS):
                return

    def _serve_connection(self, client: Client, stopping: threading.Event, reports: Reports) -> None:
        database = database_of(self._connect())
        if database.is_async:
            raise TypeError("a relay has its own thread, so it needs a connection that is not async")
        RELAYING[id(database.connection)] = database.connection
        try:
            database.use_autocommit()
            mover = _Mover(database, client, self._keep_ms, self._interval, reports)
            while True:
                is_last = stopping.is_set()
                # Suppress tracing in every iteration, and not just once, because the program might start its tracer
                # after the relay.
                with tracing.suppressed():
                    pause = mover.step()
                if self.problem:
                    self.problem = None
                    log.info("the outbox is relayed again")
                if is_last and not mover.lost_races:
                    return
                if stopping.wait(pause) and mover.lost_races > 1:
                    return
        finally:
            RELAYING.pop(id(database.connection), None)
            database.close()


class _Mover:
    """Moves rows from the outbox to the cluster, in batches. After a failure, the relay creates a new `_Mover`."""

    def __init__(self, database: Database, client: Client, keep_ms: int, interval: float, reports: Reports) -> None:
        self._database, self._cluster, self._reports = database, client._cluster, reports
        self._keep_ms, self._interval = keep_ms, interval
        self._position: Position | None = None
        self._next_check = 0.0
        #: The rows of the next batch. It shrinks until a refused row is alone, and then grows again.
        self._limit = _MAX_ROWS
        #: The queues that take no jobs at the moment, and when to try each again.
        self._queue_retry_at: dict[str, float] = {}
        #: How many batches in a row have found that another relay had moved the position.
        self.lost_races = 0

    def step(self) -> float:
        """Moves one batch, and returns the seconds until the next step."""
        if not self._position or threads.now() >= self._next_check:
            self._position = self._check()
        began, lost_races, self.lost_races = threads.now(), self.lost_races, 0
        if not (rows := self._select()):
            self._limit = _MAX_ROWS
            # Pause longer after a slow query, to spare the database. The query is slow when it must skip many rows for
            # a queue that currently accepts no jobs.
            return max(self._interval, min(4 * (threads.now() - began), _PAUSE_SECONDS))
        if not rows[0].is_sound():
            self._set_aside(rows[0], "the row was not written by `enqueue`")
            return 0
        try:
            self._advance(self._position, rows)
        except Refused as error:
            if error.index == 0 and error.code == "key_mismatch":
                self._settle(blocking(self._position.read)())
                self.lost_races = lost_races + 1
                # Back off, because another relay is working, and competing would only slow it down.
                return min(lost_races * self._interval, _PAUSE_SECONDS)
            self._handle_refusal(self._position, rows, error)
        else:
            self._settle([row[:2] for row in rows])
            self._limit = min(2 * self._limit, _MAX_ROWS)
        return 0

    @staticmethod
    def _advance(position: Position, rows: list[Row]) -> None:
        try:
            blocking(position.advance)(rows)
        except Refused as error:
            if len(rows) > 1:
                raise
            blocking(position.advance_in_other_form)(rows[0], error)

    def _check(self) -> Position:
        """Checks that the table and the cluster belong together, and does the periodic maintenance."""
        run = self._database.run
        blocking(self._cluster.ask)(b"PING\n", reads=True)
        cluster_id, position = self._cluster.id, self._position
        # Claim the outbox for this cluster. The write also fails on a standby database, which is intended: a relay
        # could not delete rows there.
        claim = "update wiber_outbox_state set cluster = coalesce(cluster, ?) returning identity, cluster"
        if not (state := run(claim, cluster_id)):
            run(first_state(self._database.dialect))
            state = run(claim, cluster_id)
        [(identity, owner)] = state
        if owner != cluster_id:
            raise _OtherCluster(
                f"it belongs to the cluster {owner}, and this is {cluster_id}, which may lack relayed jobs. Check "
                "WIBER_ADDR. For a restored or new cluster, call wiber.outbox.resume(connection, since), or in Django "
                "run `manage.py wiber_outbox resume`"
            )
        if not position or (position.identity, position.cluster_id) != (identity, cluster_id):
            position = Position(self._cluster, cluster_id, identity)
        self._settle(blocking(position.read)())
        run("update wiber_outbox_state set served_ms = NOW_MS")
        self._report()
        self._next_check = threads.now() + (0 if self._prune() == _MAX_PRUNED_ROWS else _CHECK_SECONDS)
        return position

    def _report(self) -> None:
        [(lag_ms, set_aside)] = self._database.run(
            f"select (select NOW_MS - created_ms from wiber_outbox where {WAITING} order by seq limit 1), "
            "(select count(*) from wiber_outbox where error is not null)"
        )
        if (lag_ms or 0) > _BEHIND_MS:
            self._reports.say("behind", f"the outbox is behind: its oldest row has waited for {lag_ms // 1000} s")
        if set_aside:
            self._reports.say("aside", f"rows of wiber_outbox are set aside: {set_aside}; see their column `error`")

    def _prune(self) -> int:
        if not self._keep_ms:
            return 0
        old = f"select seq from wiber_outbox where relayed_ms < NOW_MS - {self._keep_ms} order by relayed_ms"
        delete = (
            f"delete from wiber_outbox where coalesce(relayed_ms, 0) > 0 and seq in ({old} limit {_MAX_PRUNED_ROWS})"
        )
        return len(self._database.run(f"{delete} returning 1"))

    def _select(self) -> list[Row]:
        self._queue_retry_at = {queue: until for queue, until in self._queue_retry_at.items() if until > threads.now()}
        held = f" and queue not in ({', '.join('?' * len(self._queue_retry_at))})" if self._queue_retry_at else ""
        # Hide the limit from the query planner in a subquery, so that it uses the index instead of sorting. If it sees
        # the limit, it chooses badly, because the table's statistics do not reflect a sudden backlog.
        oldest = f"select * from wiber_outbox where {WAITING}{held} order by seq limit (select {self._limit})"
        size = "sum(length(body) + length(options) + length(terms)) over (order by seq)"
        sized = f"select *, {size} as bytes, row_number() over (order by seq) as place from ({oldest}) oldest"
        query = f"select {', '.join(Row._fields)} from ({sized}) sized where bytes <= {_MAX_BYTES} or place = 1"
        rows = list(map(Row._make, self._database.run(f"{query} order by seq", *self._queue_retry_at)))
        ids = set[str]()
        for at, row in enumerate(rows):
            # End the batch before this row if it repeats an id, has an `--expect`, or is malformed. A batch cannot
            # contain the same id twice, and `--expect` would not see the earlier jobs of its own batch.
            if at and (row.job_id in ids or " --expect" in row.options or not row.is_sound()):
                self._limit = at
                return rows[:at]
            ids.add(row.job_id)
        return rows

    def _settle(self, listed: Listed) -> None:
        """Deletes the `listed` rows, which the cluster has stored. If relayed rows are kept, marks them as relayed
        instead.
        """
        if not listed:
            return
        if not all(re.fullmatch("[0-9a-f]+", token) for _, token in listed):
            raise WiberError("the position in the topic wiber.outbox was not written by a relay")
        seqs, tokens = ",".join(str(int(seq)) for seq, _ in listed), ",".join(f"'{token}'" for _, token in listed)
        change = (
            "update wiber_outbox set relayed_ms = NOW_MS, error = null" if self._keep_ms else "delete from wiber_outbox"
        )
        self._database.run(f"{change} where seq in ({seqs}) and token in ({tokens}) and relayed_ms is null")

    def _handle_refusal(self, position: Position, rows: list[Row], error: Refused) -> None:
        row = rows[0]
        if len(rows) > 1 and error.index != 1:
            self._limit = error.index - 1 if error.index else len(rows) // 2
        elif len(rows) > 1 and has_trailer(bytes(row.body)):
            # Send the row alone, so that its other forms are tried.
            self._limit = 1
        elif error.index == 0:
            raise error
        elif blocking(position.is_duplicate)(row, error):
            self._limit = 1
            self._settle([row[:2]])
        elif _PERMANENT.fullmatch(error.code):
            self._set_aside(row, str(error))
        else:
            self._queue_retry_at[row.queue] = threads.now() + _PAUSE_SECONDS
            self._reports.say(
                f"held {row.queue}", f"the jobs of {row.queue} wait in the outbox, from row {row.seq} on: {error}"
            )

    def _set_aside(self, row: Row, cause: str) -> None:
        self._limit = 1
        change = f"update wiber_outbox set error = ? where seq = ? and token = ? and {WAITING} returning 1"
        if self._database.run(change, cause, row.seq, row.token):
            log.error(
                "the job %s of %s is set aside in row %d of wiber_outbox: %s", row.job_id, row.queue, row.seq, cause
            )
