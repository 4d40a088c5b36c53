"""The outbox's tables, and what an operator does with them. The TypeScript library uses the same tables."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime

from ..connections.threads import blocking
from ..jobs.outbox.drivers import NOW_MS, Database, Dialect, checked, database_of
from ..messages.client import Client, default_client

WAITING = "relayed_ms is null and error is null"


def schema(dialect: Dialect = "postgresql") -> list[str]:
    """Returns the statements of `create_table`, for a migration tool."""
    is_sqlite = checked(dialect) == "sqlite"
    serial = "integer primary key autoincrement" if is_sqlite else "bigint generated always as identity primary key"
    # After a database failover, the same `seq` can be assigned twice. The random `token` distinguishes those rows.
    return [
        (
            f"create table if not exists wiber_outbox (seq {serial}, token text not null, queue text not null, "
            "job_id text not null, declaration text not null, options text not null, terms text not null, "
            f"body {'blob' if is_sqlite else 'bytea'} not null, created_ms bigint not null, "
            "relayed_ms bigint, error text)"
        ),
        f"create index if not exists wiber_outbox_waiting on wiber_outbox (seq) where {WAITING}",
        "create index if not exists wiber_outbox_kept on wiber_outbox (relayed_ms) where relayed_ms is not null",
        "create index if not exists wiber_outbox_refused on wiber_outbox (seq) where error is not null",
        (
            "create table if not exists wiber_outbox_state (one integer primary key check (one = 1), "
            "identity text not null, cluster text, served_ms bigint not null)"
        ),
        first_state(dialect),
    ]


def first_state(dialect: Dialect) -> str:
    return (
        "insert into wiber_outbox_state (one, identity, served_ms) "
        f"values (1, {_random_id_sql(dialect)}, {NOW_MS[dialect]}) on conflict do nothing"
    )


def _random_id_sql(dialect: Dialect) -> str:
    return "lower(hex(randomblob(16)))" if dialect == "sqlite" else "cast(gen_random_uuid() as text)"


def _create_statements(dialect: Dialect) -> list[str]:
    if dialect == "sqlite":
        return schema(dialect)
    # Take a lock, and create the tables only if they are missing. PostgreSQL's `if not exists` is not enough. It fails
    # if another session creates the table concurrently, and `create index if not exists` waits for all writers.
    lock, statements = "perform pg_advisory_xact_lock(hashtext('wiber_outbox'))", "; ".join(schema(dialect))
    is_missing = "to_regclass('wiber_outbox') is null or to_regclass('wiber_outbox_state') is null"
    return [f"do $$ begin if {is_missing} then {lock}; {statements}; end if; end $$"]


@contextmanager
def _in_transaction(connection: object) -> Iterator[Database]:
    """Runs in the caller's transaction. If the caller has none open, commits or rolls back at the end."""
    database = database_of(connection)
    owes_commit = database.owes_commit() and not database.is_async
    try:
        yield database
    except Exception:
        if owes_commit and not getattr(database.connection, "closed", False):
            database.connection.rollback()
        raise
    if owes_commit:
        database.connection.commit()


def create_table(connection: object) -> None:
    """Creates `wiber_outbox` and `wiber_outbox_state` if they are missing. Commits, unless a transaction is open."""
    with _in_transaction(connection) as database:
        for statement in _create_statements(database.dialect):
            database.run(statement)


async def acreate_table(connection: object) -> None:
    """The form of `create_table` for an async connection."""
    database = database_of(connection)
    owes_commit = database.owes_commit()
    for statement in _create_statements(database.dialect):
        await database.arun(statement)
    if owes_commit and (committing := database.connection.commit()):
        await committing


@dataclass(frozen=True)
class Status:
    """The state of an outbox. Times are seconds."""

    #: The number of rows that are not relayed yet.
    waiting: int
    #: The age of the oldest of them, or 0.
    lag: float
    #: The number of rows that the cluster has refused for good. Their column `error` has the cause.
    set_aside: int
    #: The time since a relay last reached both the table and the cluster. A relay notes that every five seconds.
    unserved: float


def status(connection: object) -> Status:
    """Returns the state of the outbox, for a health check. It needs no cluster."""
    with _in_transaction(connection) as database:
        [(waiting, lag_ms, set_aside, unserved_ms)] = database.run(
            "select count(*), NOW_MS - min(created_ms), (select count(*) from wiber_outbox where error is not null), "
            f"(select NOW_MS - served_ms from wiber_outbox_state) from wiber_outbox where {WAITING}",
        )
    return Status(waiting, max(lag_ms or 0, 0) / 1000, set_aside, max(unserved_ms or 0, 0) / 1000)


def renew_identity(connection: object) -> None:
    """Gives the outbox in a copied database a new identity, so that it is independent of the original outbox. Call
    it before a relay serves the copy.
    """
    with _in_transaction(connection) as database:
        database.run(f"update wiber_outbox_state set identity = {_random_id_sql(database.dialect)}, cluster = null")


def resume(connection: object, since: datetime | None, *, client: Client | None = None) -> int:
    """Lets the relays continue with a restored or new cluster. Returns the number of rows that will be relayed
    again.

    `since` is the point in time that the cluster was restored to. Rows that were relayed after it are relayed
    again, if they are still in the table. With `None`, no rows are relayed again. If the outbox already belongs
    to this cluster, nothing changes.
    """
    if not (since is None or isinstance(since, datetime)):
        raise TypeError(f"since is a datetime or None, not {since!r}")
    cluster = (client or default_client())._cluster
    blocking(cluster.ask)(b"PING\n", reads=True)
    with _in_transaction(connection) as database:
        again = since and database.run(
            "update wiber_outbox set relayed_ms = null where relayed_ms >= ? "
            "and (select cluster from wiber_outbox_state) <> ? returning 1",
            int(since.timestamp() * 1000),
            cluster.id,
        )
        database.run("update wiber_outbox_state set cluster = ?", cluster.id)
    return len(again or ())
