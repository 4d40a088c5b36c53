"""Shared helpers for the outbox tests and trials."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
import wiber
from conftest import Program, Start
from nodes import SDK, Nodes, wait_for
from postgres import sql
from wiber import outbox

RELAYS = {"python": (sys.executable, f"{SDK}/tests/relay.py"), "typescript": ("node", f"{SDK}/build/relay.mjs")}


class Shop:
    """An application with a database and a queue."""

    def __init__(self, url: str, nodes: Nodes, start: Start, name: str = "mails") -> None:
        self.url, self.nodes, self._start = url, nodes, start
        self.client = wiber.Client(nodes.addresses, timeout=60)
        self.queue = wiber.Queue(name, client=self.client)
        with psycopg.connect(url) as connection:
            outbox.create_table(connection)

    def sql(self, statement: str, *values: object) -> list[Any]:
        return sql(self.url, statement, *values)

    def relay(self, language: str, *words: str) -> Program:
        return self._start(*RELAYS[language], self.url, *words or "0", WIBER_ADDR=self.nodes.addresses)

    def enqueue(self, *jobs: object, **options: Any) -> list[wiber.JobHandle[Any]]:
        with psycopg.connect(self.url) as tx:
            return self.queue.enqueue_many(jobs, tx=tx, **options)

    def status(self) -> outbox.Status:
        with psycopg.connect(self.url) as connection:
            return outbox.status(connection)

    def stored(self) -> list[Any]:
        records = list[wiber.Record]()
        while page := self.client.read(self.queue.name, start=records[-1].offset + 1 if records else 1, limit=10_000):
            records += page
        return [record.data for record in records]

    def drained(self) -> list[Any]:
        wait_for("an empty outbox", lambda: self.status().waiting == 0)
        return self.stored()

    @contextmanager
    def failing_deletes(self) -> Iterator[None]:
        """Makes deletes from the outbox table fail. A relay then commits its jobs to the cluster, but cannot commit
        the deletion of their rows.
        """
        self.sql("create function fail() returns trigger language plpgsql as $$ begin raise 'no delete'; end $$")
        self.sql("create trigger fail before delete on wiber_outbox for each row execute function fail()")
        yield
        self.sql("drop function fail cascade")


def kill(program: Program) -> None:
    assert program.process.poll() is None, "the program has ended by itself"
    program.process.kill()
    program.process.wait()
