"""Follows a topic or a pattern. After a failure, continues at the same position on another node."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from datetime import datetime
from typing import TYPE_CHECKING

from ..connections import threads
from ..connections.cluster import Cluster, log
from ..connections.connection import Connection, NodeFailed
from ..connections.threads import blocking, on_loop
from ..forms.errors import Refused, Restarted, Seconds, Skipped, TimedOut, Unavailable, WiberError, seconds
from ..forms.message import Record, is_pattern, line, unix

if TYPE_CHECKING:
    from typing_extensions import Self

#: With so many unread records, the node waits.
_BUFFERED_RECORDS = 32
_PROBE_SECONDS = 2


class Subscription:
    """Yields each record once, in order, in a `for` or `async for` loop. Use the subscription as a context manager,
    or close it yourself.

    You can continue iterating after it raises `Skipped` or `Restarted`.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        start: int | datetime | str,
        key: str | None,
        table: bool,
        deletions: bool = False,
    ) -> None:
        self._cluster, self._topic, self._options = cluster, topic, {"key": key, "table": table}
        self._is_pattern = is_pattern(topic)
        self._options["deletions"] = deletions and self._is_pattern
        #: The next offset or logical time. Until a node has named it, `_first` has the options for the start.
        self._next = max(start, 1) if isinstance(start, int) else None
        if isinstance(start, str) and start not in ("new", "oldest"):
            raise ValueError(f'start is a position, a datetime, "new" or "oldest", not {start!r}')
        self._first: dict[str, object] = (
            {"since": unix(start)} if isinstance(start, datetime) else {"start": start == "oldest"}
        )
        #: What the position refers to: the cluster, the log entries that created and last showed the topic, and a time.
        self._cluster_id, self._created, self._seen_index, self._seen_time = "", 0, 0, 0.0
        self._has_skipped = False
        self._events = deque[Record | WiberError]()
        self._has_news, self._has_room = asyncio.Event(), asyncio.Event()
        self._process = threads.process

    async def anext(self, timeout: Seconds | None = None) -> Record | None:
        """Returns the next record, or `None` once the subscription has ended. Raises `TimedOut` after `timeout`."""
        while (record := self._pop()) is None and await self._await_event(timeout):
            pass
        return record

    def next(self, timeout: Seconds | None = None) -> Record | None:
        """The plain form of `anext`."""
        while (record := self._pop()) is None and blocking(self._await_event)(timeout):
            pass
        return record

    def _pop(self) -> Record | None:
        """Takes the next record.

        Runs in the reader's thread. If the record were passed between threads, cancelling the reader could lose
        it.
        """
        if self._process is not threads.this_process():
            raise WiberError("a subscription does not survive a fork; subscribe again in the child")
        try:
            event = self._events.popleft()
        except IndexError:
            return None
        if len(self._events) >= _BUFFERED_RECORDS - 1:
            threads.loop().call_soon_threadsafe(self._has_room.set)
        if isinstance(event, WiberError):
            raise event
        return event

    @on_loop
    async def _await_event(self, timeout: Seconds | None) -> bool:
        if not (self._events or self._task.done()):
            self._has_news.clear()
            try:
                await asyncio.wait_for(self._has_news.wait(), None if timeout is None else seconds(timeout))
            except asyncio.TimeoutError:
                raise TimedOut(f"{self._topic} has no new record") from None
        return bool(self._events) or not self._task.done()

    def _push_event(self, event: Record | WiberError) -> None:
        self._events.append(event)
        self._has_news.set()

    @on_loop
    async def aclose(self) -> None:
        if self._process is threads.process:
            self._task.cancel()
            await asyncio.wait([self._task])
            self._events.clear()

    close = blocking(aclose)

    async def _start(self) -> None:
        connection = await self._cluster.retry(self._connect)
        self._task = threads.spawn(self._follow(connection))
        self._cluster.subscriptions.add(self._task)
        self._task.add_done_callback(self._cluster.subscriptions.discard)
        self._task.add_done_callback(lambda _: self._has_news.set())

    async def _follow(self, connection: Connection) -> None:
        while True:
            try:
                # Send a strong read at regular intervals, to detect a node that is cut off from the cluster. Such a
                # node looks idle because it sends no records, but it fails a strong read.
                while True:
                    await asyncio.wait([connection.closed], timeout=_PROBE_SECONDS)
                    await connection.ask(line("READ", self._topic, last=0, key=self._options["key"]))
            except (NodeFailed, Refused) as error:
                log.debug("the subscription to %s has lost its node: %s", self._topic, error)
                self._cluster.avoid(connection.address)
            finally:
                connection.close()
            while connection.closed.done():
                try:
                    connection = await self._cluster.retry(self._connect)
                except Unavailable as error:
                    log.warning("the subscription to %s waits: %s", self._topic, error)
                except Refused as error:
                    return self._push_event(error)

    async def _connect(self) -> Connection:
        connection = await self._cluster.open()
        try:
            await self._check_origin(connection)
            connection.on_push = lambda text: self._on_push(connection, text)
            await self._subscribe(connection)
        except BaseException as error:
            connection.close()
            if isinstance(error, NodeFailed):
                self._cluster.avoid(connection.address)
            raise
        return connection

    async def _subscribe(self, connection: Connection) -> None:
        where: dict[str, object] = {"from": self._next}
        if self._next is None:
            where = {} if self._options["table"] else {**self._first}
        elif self._is_pattern:
            where = {"after": self._next - 1, "kept": self._has_skipped}
        try:
            words = (await connection.ask(line("SUBSCRIBE", self._topic, **where, **self._options))).words
        except Refused as error:
            if error.code != "offset_out_of_range":
                raise
            oldest = int(str(error).split()[1]) + self._is_pattern
            if oldest <= (self._next or 0) and not self._is_pattern:
                raise NodeFailed(f"{connection.address}: {error}") from None
            self._push_event(Skipped(f"records of {self._topic} before {oldest} were deleted unread"))
            self._next, self._has_skipped = (self._next or 1) if self._is_pattern else oldest, True
            return await self._subscribe(connection)
        self._has_skipped = False
        if self._next is None:
            self._next = int(words[4]) + 1 if self._is_pattern else int(words[3])

    async def _check_origin(self, connection: Connection) -> None:
        """Checks that the subscription's position is still valid. If the cluster was replaced or the topic was
        deleted, resets the position and reports `Restarted`.
        """
        _, _, word, applied, now = (await connection.ask(line("ORIGIN", self._topic))).words
        created, seen = None if word == "-" else int(word), self._seen_index
        if self._cluster_id not in ("", connection.cluster):
            await self._enter_new_cluster(float(now))
            self._restart(f"the cluster {self._cluster_id} was replaced by {connection.cluster}")
        elif created is not None and created < self._created:
            raise NodeFailed(f"{connection.address}: it still has an earlier topic of this name")
        elif seen > 0 and (int(applied) >= seen if created is None else created > seen):
            self._next, self._first = None, {"start": True}
            self._restart(f"the topic {self._topic} was deleted, and begins again")
        self._cluster_id, self._seen_time = connection.cluster, max(self._seen_time, float(now))
        self._created = created or self._created
        self._seen_index = max(self._seen_index, self._created)

    async def _enter_new_cluster(self, now: float) -> None:
        """Sets the position after the subscription has reconnected to a different cluster. If the new cluster was
        restored from the old cluster, continues with the records that are still unread. Otherwise starts at the
        first record.
        """
        since, earlier = f"{self._seen_time + 1e-6:.6f}", self._next
        if now <= self._seen_time or self._options["table"] or earlier is None:
            self._next, self._first = None, {"start": True}
        elif self._is_pattern:
            self._next, self._first = None, {"since": since}
        else:
            page = await self._cluster.ask(line("READ", self._topic, since=since, limit=1))
            self._next = min(earlier, page.records[0].offset if page.records else int(page.words[2]) + 1)
        self._seen_time = 0

    def _restart(self, cause: str) -> None:
        self._created = self._seen_index = 0
        self._push_event(Restarted(f"{cause}; earlier offsets may name other records now"))

    async def _on_push(self, connection: Connection, text: str) -> None:
        if text.startswith("ENDED "):
            connection.close(text)
        elif text.startswith("DELETED "):
            # Merge consecutive `Skipped` notices, so that they cannot fill the memory.
            if not any(isinstance(last, Skipped) for last in list(self._events)[-1:]):
                self._push_event(
                    Skipped(f"records of {self._topic} after {text.split()[2]} may have been deleted unread")
                )
        elif text.startswith("RECORD "):
            fields = json.loads(text[7:])
            self._push_event(Record(fields))
            self._next = fields["logical_time" if self._is_pattern else "offset"] + 1
            self._seen_time = max(self._seen_time, fields["corrected_ts"])
            self._seen_index = 0 if self._is_pattern else max(self._seen_index, fields["log_index"])
            while len(self._events) >= _BUFFERED_RECORDS:
                self._has_room.clear()
                await self._has_room.wait()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Record:
        if record := self.next():
            return record
        raise StopIteration

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record:
        if record := await self.anext():
            return record
        raise StopAsyncIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
