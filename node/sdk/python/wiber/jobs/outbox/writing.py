"""Writes jobs to the outbox, in the caller's thread and transaction."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from ...forms.message import Message
from .drivers import Database, Rows, database_of
from .reports import Reports

_ROWS_AT_ONCE = 100
_UNSERVED_MS = 30_000
_reports = Reports()


def insert(tx: object, messages: Sequence[Message]) -> list[str]:
    """Returns the ids of the jobs."""
    database, rows = _transaction(tx), list(map(_row_of, messages))
    for statement, values in _statements(rows):
        _report(database.run(statement, *values))
    return [row[0] for row in rows]


async def ainsert(tx: object, messages: Sequence[Message]) -> list[str]:
    database, rows = _transaction(tx), list(map(_row_of, messages))
    for statement, values in _statements(rows):
        _report(await database.arun(statement, *values))
    return [row[0] for row in rows]


def _transaction(tx: object) -> Database:
    if (database := database_of(tx)).serves_relay():
        raise TypeError("a relay uses this tx, so a rollback would not undo the job; give it a connection of its own")
    return database


def _row_of(job: Message) -> tuple[str, str, str, str, str, str, bytes]:
    # Use a random id, not a sequential one from `new_id`. Rows can commit out of order, and the cluster refuses a
    # sequential id that arrives long after a higher one.
    token, declaration = os.urandom(12).hex(), (job.declaration or b"").decode().strip()
    return job.id or token, token, job.topic, declaration, f" {job._options.decode()}", job.terms.decode(), job.body


def _statements(rows: Sequence[Sequence[object]]) -> Iterator[tuple[str, list[object]]]:
    for start in range(0, len(rows), _ROWS_AT_ONCE):
        piece = rows[start : start + _ROWS_AT_ONCE]
        # Read only `wiber_outbox_state`, because reading `wiber_outbox` would make serializable transactions conflict
        # with each other.
        statement = (
            "insert into wiber_outbox (job_id, token, queue, declaration, options, terms, body, created_ms) values "
            + ", ".join(["(?, ?, ?, ?, ?, ?, ?, NOW_MS)"] * len(piece))
            + " returning created_ms - (select served_ms from wiber_outbox_state)"
        )
        yield statement, [value for row in piece for value in row]


def _report(returned: Rows) -> None:
    # `returned` is empty in psycopg's pipeline mode, where results arrive later.
    if returned and (unserved_ms := returned[0][0] or 0) > _UNSERVED_MS:
        _reports.say(
            "unserved",
            f"no relay has served the outbox for {unserved_ms // 1000} s, so its jobs wait in the table wiber_outbox; "
            "start a relay, or read its log",
        )
