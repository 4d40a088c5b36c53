"""The client: topics, keys and batches."""

from __future__ import annotations

import functools
import os
import re
import ssl
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from ..connections import threads
from ..connections.access import Access
from ..connections.cluster import Cluster
from ..connections.login import Secret
from ..connections.threads import blocking, on_loop
from ..forms import tracing
from ..forms.errors import Seconds, seconds
from ..forms.message import Message, Options, Record, escaped, line, one_topic, required, word
from .store import store
from .subscription import Subscription

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

VARIABLES = ("WIBER_ADDR", "WIBER_TLS_CA", "WIBER_USER", "WIBER_PASSWORD", "WIBER_PASSWORD_FILE")
_DEFAULT_ADDRESSES = "127.0.0.1:9101,127.0.0.1:9102,127.0.0.1:9103"
#: While `wiber.testing` sets it, each client talks to the cluster that this makes for its timeout.
stand_in: Callable[[float], Cluster] | None = None


@dataclass(frozen=True)
class Published:
    """A stored message. A delayed one has no offset yet."""

    id: str
    offset: int | None
    #: Set for a job that `Client.batch` has left out. The id is then that of the job that was kept.
    duplicate: bool = False


def _addresses(given: str | Sequence[str]) -> list[str]:
    texts = given.split(",") if isinstance(given, str) else list(given)
    # The error does not quote the address, because it may contain a password.
    if re.search("[@?=]", "".join(texts)):
        raise ValueError("an address is host:port, without a login; pass `user` and `password` for that")
    return list(dict.fromkeys(map(_address, texts)))


def _address(text: str) -> str:
    found = re.fullmatch(r"(\[[0-9a-fA-F:.]+\]|[\w.-]+)(?::(\d{1,5}))?", text.strip())
    if not found or not 0 < int(found[2] or 9101) < 65_536:
        raise ValueError(f"an address is host:port, such as 127.0.0.1:9101, not {text!r}")
    return f"{found[1]}:{found[2] or 9101}"


class Client:
    """Talks to one cluster. It connects at its first use, and threads, event loops and forked children can share it.

    Args:
        addresses: Some of the nodes, as `host:port`. Default: `WIBER_ADDR`, or else this machine's ports 9101 to 9103.
        tls: The file of the CA, or `True` for the system's. Default: `WIBER_TLS_CA`, or else no TLS.
        user: The name for the login. Default: `WIBER_USER`, or else no login.
        password: Default: the content of `WIBER_PASSWORD_FILE`, or else `WIBER_PASSWORD`.
        timeout: A request tries the nodes for so many seconds. Default: 10.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        tls: bool | str | os.PathLike[str] | ssl.SSLContext | None = None,
        user: str | None = None,
        password: str | None = None,
        timeout: Seconds = 10,
    ) -> None:
        variable = os.environ.get
        self._addresses = _addresses(addresses or variable("WIBER_ADDR") or _DEFAULT_ADDRESSES)
        self._access = Access(tls or variable("WIBER_TLS_CA"), str(user or variable("WIBER_USER", "")), password)
        self._timeout = seconds(timeout)
        self._clusters: dict[object, Cluster] = {}

    @property
    def _identity(self) -> object:
        """Returns a value that is equal for all clients with the same user and addresses."""
        return frozenset(self._addresses), self._access.user

    @property
    def _cluster(self) -> Cluster:
        if (key := (threads.this_process(), stand_in)) not in self._clusters:
            make = stand_in or functools.partial(Cluster, self._addresses, self._access)
            self._clusters.setdefault(key, make(self._timeout))
        return self._clusters[key]

    @on_loop
    async def apublish(self, topic: str, data: Any = None, **options: Unpack[Options]) -> Published:
        """Stores a message once, and returns when a majority has it on disk."""
        with tracing.producer("send", topic) as span:
            [stored] = await store(self._cluster, [Message(topic, data, **options)], True)
            if span:
                span.set_attribute(tracing.MESSAGE_ID, stored.id)
        return Published(stored.id, stored.offset)

    publish = blocking(apublish)

    async def abatch(self, messages: Iterable[Message]) -> list[Published]:
        """Stores up to 1,000 messages or jobs, of any topics: all or none.

        A duplicate makes the cluster refuse the whole batch. The exception is a duplicate job with `unique`,
        `priority` or `max_deliveries`: it is left out, and the others are stored.
        """
        return await self._store(list(messages))

    def batch(self, messages: Iterable[Message]) -> list[Published]:
        """The plain form of `abatch`."""
        return blocking(self._store)(list(messages))

    @on_loop
    async def _store(self, messages: list[Message]) -> list[Published]:
        if not messages:
            return []
        if len(messages) == 1 and (enqueue := messages[0]._enqueue):
            job = await enqueue()
            return [Published(job.id, job.offset, job.duplicate)]
        topics = {message.topic for message in messages}
        with tracing.producer("send", topics.pop() if len(topics) == 1 else None, count=len(messages)):
            answers = zip(await store(self._cluster, messages, True), messages, strict=True)
        return [Published(stored.id, stored.offset, stored.duplicate and bool(of.terms)) for stored, of in answers]

    @on_loop
    async def aread(
        self, topic: str, *, start: int | None = None, before: int | None = None, limit: int = 100
    ) -> list[Record]:
        """Returns up to `limit` records, beginning at the offset `start`. Without `start`, returns the newest
        records. A page of large records may have fewer.

        To page backwards, pass the `offset` of a page's first record as `before`, until a page is empty.
        """
        where = {"last": int(limit)} if start is None else {"from": int(start), "limit": int(limit)}
        if before is not None:
            if start is not None:
                raise ValueError("a read goes forwards from `start` or backwards from `before`; pass only one")
            where["before"] = int(before)
        return (await self._cluster.ask(line("READ", one_topic(topic), **where))).records

    read = blocking(aread)

    @on_loop
    async def aget(self, topic: str, key: str | int) -> Record | None:
        """Returns the value of a key."""
        answer = await self._cluster.ask(line("READ", one_topic(topic), key=required(key, "a key")))
        return answer.records[-1] if answer.records else None

    get = blocking(aget)

    @on_loop
    async def atable(self, topic: str) -> dict[str, Record]:
        """Returns the values of all keys."""
        values, start, cluster = dict[str, Record](), None, ""
        while True:
            command = line("READ", one_topic(topic), table=True, limit=1_000, **{"from": start})
            answer = await self._cluster.ask(command, cluster=cluster)
            values.update((record.key, record) for record in answer.records if record.key)
            start, cluster = int(answer.words[5]), self._cluster.id
            if start > int(answer.words[2]):
                return {key: record for key, record in values.items() if not record.ends_key}

    table = blocking(atable)

    @on_loop
    async def asubscribe(
        self,
        topic: str,
        *,
        start: int | datetime | Literal["new", "oldest"] = "new",
        key: str | int | None = None,
        table: bool = False,
        deletions: bool = False,
    ) -> Subscription:
        """Follows a topic or a pattern, even across failovers. With `table`, begins with the current value of each
        key.

        To resume after a record, set `start` to its `offset` + 1, or to its `logical_time` + 1 for a pattern.

        With `deletions`, a pattern subscription also raises `Skipped` when unread records are deleted by a purge
        or by a topic's own limits.
        """
        subscription = Subscription(
            self._cluster, word(topic, "a topic"), start, escaped(key, "a key"), table, deletions
        )
        await subscription._start()
        return subscription

    subscribe = blocking(asubscribe)

    @on_loop
    async def aclose(self) -> None:
        """Closes the connections and subscriptions. A program need not do that before it ends."""
        for following in list(self._cluster.subscriptions):
            following.cancel()
        self._cluster.close()

    close = blocking(aclose)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


_defaults: dict[Secret, Client] = {}


def default_client() -> Client:
    """Returns the client that the current environment variables configure. It is the default for queues without
    their own client.
    """
    values = Secret(os.fsencode("\0".join(os.environ.get(name, "") for name in VARIABLES)))
    return _defaults.get(values) or _defaults.setdefault(values, Client())
