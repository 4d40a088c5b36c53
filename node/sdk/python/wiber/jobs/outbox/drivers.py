"""Runs SQL on the application's own connection. A database driver is imported only when the application passes in
an object from that driver.

In statements, `?` is the placeholder for a value, and `NOW_MS` is replaced with the database's current time.
"""

from __future__ import annotations

import inspect
import itertools
import re
from collections.abc import Sequence
from contextlib import closing
from importlib import import_module
from typing import Any, Literal

Dialect = Literal["postgresql", "sqlite"]
Rows = Sequence[Sequence[Any]]
NOW_MS = {
    "postgresql": "cast(extract(epoch from statement_timestamp()) * 1000 as bigint)",
    "sqlite": "cast(round((julianday('now') - 2440587.5) * 86400000) as integer)",
}
#: The open connections of this program's relays, by their `id`.
RELAYING: dict[int, object] = {}


def checked(dialect: str) -> Dialect:
    if dialect not in NOW_MS:
        raise TypeError(f"the outbox needs the database postgresql or sqlite, not {dialect}")
    return "sqlite" if dialect == "sqlite" else "postgresql"


def _numbered(sql: str, prefix: str) -> str:
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"{prefix}{next(numbers)}", sql)


def _for_cursor(sql: str, cursor: object) -> str:
    """Converts the placeholders of `sql` for this cursor. The raw cursors of psycopg take PostgreSQL's own
    placeholders.
    """
    is_raw = any(kind.__name__.endswith("RawCursor") for kind in cursor.__class__.__mro__)
    return _numbered(sql, "$") if is_raw else sql.replace("?", "%s")


class Database:
    """A DB-API connection whose placeholder for a value is `%s`."""

    def __init__(self, connection: Any, dialect: str) -> None:
        self.connection, self.dialect = connection, checked(dialect)
        self.is_async = inspect.iscoroutinefunction(connection.commit)

    def run(self, sql: str, *values: object) -> Rows:
        if self.is_async:
            raise TypeError("an async connection works only with aenqueue, aenqueue_many and acreate_table")
        return self._run(sql.replace("NOW_MS", NOW_MS[self.dialect]), values)

    async def arun(self, sql: str, *values: object) -> Rows:
        if not self.is_async:
            return self.run(sql, *values)
        return await self._arun(sql.replace("NOW_MS", NOW_MS[self.dialect]), values)

    def owes_commit(self) -> bool:
        """Returns whether no transaction is open. The next statement then begins a new transaction, which we must
        commit.
        """
        return bool(self.connection.info.transaction_status == 0)

    def serves_relay(self) -> bool:
        return id(self.connection) in RELAYING

    def use_autocommit(self) -> None:
        self.connection.commit()
        self.connection.autocommit = True

    def close(self) -> None:
        self.connection.close()

    def _run(self, sql: str, values: Sequence[object]) -> Rows:
        with self._cursor() as cursor:
            cursor.execute(_for_cursor(sql, cursor), values or None)
            return list(cursor.fetchall()) if cursor.description else []

    def _cursor(self) -> Any:
        return self.connection.cursor()

    async def _arun(self, sql: str, values: Sequence[object]) -> Rows:
        raise NotImplementedError


class _Psycopg2(Database):
    def _cursor(self) -> Any:
        return self.connection.cursor(cursor_factory=import_module("psycopg2.extensions").cursor)


class _Psycopg(Database):
    def use_autocommit(self) -> None:
        super().use_autocommit()
        # Turn prepared statements off, because a plan that was made for the empty table would scan a whole backlog for
        # each batch.
        self.connection.prepare_threshold = None

    def _cursor(self) -> Any:
        return self.connection.cursor(row_factory=import_module("psycopg.rows").tuple_row)

    async def _arun(self, sql: str, values: Sequence[object]) -> Rows:
        async with self._cursor() as cursor:
            await cursor.execute(_for_cursor(sql, cursor), values or None)
            return list(await cursor.fetchall()) if cursor.description else []


class _Sqlite(Database):
    def owes_commit(self) -> bool:
        return not self.connection.in_transaction

    def use_autocommit(self) -> None:
        self.connection.isolation_level = None
        if hasattr(self.connection, "autocommit"):
            self.connection.autocommit = True

    def _run(self, sql: str, values: Sequence[object]) -> Rows:
        with closing(self.connection.cursor()) as cursor:
            cursor.row_factory = None
            return list(cursor.execute(sql, values))


class _Django(Database):
    async def arun(self, sql: str, *values: object) -> Rows:
        # Look up the connection inside `run`. Django keeps one connection per thread, and runs the queries of async
        # code in a separate thread.
        def run() -> Rows:
            return database_of(import_module("django.db").connections[self.connection.alias]).run(sql, *values)

        return list(await import_module("asgiref.sync").sync_to_async(run)())

    def owes_commit(self) -> bool:
        return False

    def serves_relay(self) -> bool:
        # A relay cannot use this connection: the object `django.db.connection` refers to a different connection in each
        # thread.
        return False

    def use_autocommit(self) -> None:
        self.connection.set_autocommit(True)


class _SqlAlchemy(Database):
    def __init__(self, connection: Any, dialect: str, bind: Any = None) -> None:
        super().__init__(connection, dialect)
        self._options = {"bind_arguments": {"bind": bind}} if bind else {}

    def owes_commit(self) -> bool:
        return not self.connection.in_transaction()

    def use_autocommit(self) -> None:
        if not hasattr(self.connection, "dialect"):
            raise TypeError("a relay needs a connection, not a session; pass `engine.connect`")
        self.connection.commit()
        self.connection.execution_options(isolation_level="AUTOCOMMIT")

    def close(self) -> None:
        # Invalidate the connection so that the pool does not reuse it. It might still point to a former primary.
        self.connection.invalidate()
        self.connection.close()

    def _execute(self, sql: str, values: Sequence[object]) -> Any:
        text = import_module("sqlalchemy").text(_numbered(sql, ":v"))
        return self.connection.execute(text, {f"v{at}": value for at, value in enumerate(values, 1)}, **self._options)

    def _run(self, sql: str, values: Sequence[object]) -> Rows:
        result = self._execute(sql, values)
        return list(result) if result.returns_rows else []

    async def _arun(self, sql: str, values: Sequence[object]) -> Rows:
        result = await self._execute(sql, values)
        return list(result) if result.returns_rows else []


def _of_session(session: Any) -> Database:
    """Returns the database of an SQLAlchemy session. A session with `binds` chooses its database by model, so it
    cannot choose one for plain SQL.
    """
    plain = getattr(session, "sync_session", session)
    try:
        return _SqlAlchemy(session, plain.get_bind().dialect.name)
    except import_module("sqlalchemy.exc").UnboundExecutionError:
        # Before SQLAlchemy 2.1, the attribute is private.
        binds = {*(getattr(plain, "binds", None) or getattr(plain, "_Session__binds", {})).values()}
    if len(binds) != 1:
        advice = 'pass session.connection(bind_arguments={"mapper": Model}) with a model of the outbox\'s database'
        raise TypeError(f"the session has {len(binds)} databases and no default; {advice}")
    return _SqlAlchemy(session, (bind := binds.pop()).dialect.name, bind)


def database_of(given: Any) -> Database:
    """Returns the `Database` for a connection, a session, a cursor or a transaction."""
    packages = {kind.__module__.partition(".")[0] for kind in given.__class__.__mro__}
    if "django" in packages and hasattr(getattr(given, "db", given), "vendor"):
        connection = getattr(given, "db", given)
        return _Django(connection, connection.vendor)
    if "sqlalchemy" in packages:
        if hasattr(given, "get_bind"):
            # A scoped session is called to get the current one.
            return _of_session(given() if callable(given) else given)
        if hasattr(given, "exec_driver_sql"):
            return _SqlAlchemy(given, given.dialect.name)
        if hasattr(given, "is_active"):
            return database_of(getattr(given, "session", None) or given.connection)
    for package, driver in ("psycopg", _Psycopg), ("psycopg2", _Psycopg2), ("sqlite3", _Sqlite):
        if package in packages:
            return driver(getattr(given, "connection", given), "sqlite" if driver is _Sqlite else "postgresql")
    raise TypeError(
        "the outbox needs a connection of psycopg, sqlite3 or Django, or a connection or session of SQLAlchemy, "
        f"not {type(given).__name__}"
    )
