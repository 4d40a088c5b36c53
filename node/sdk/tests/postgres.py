"""A real PostgreSQL that a test can crash and fail over. It listens only on a socket in its own folder."""

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest
from nodes import PATIENCE, wait_for

_INITDB = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
#: PostgreSQL refuses to run as root.
_USER = "nobody" if os.geteuid() == 0 else None


def sql(url: str, statement: str, *values: object) -> list[Any]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement, values or None)
        return cursor.fetchall() if cursor.description else []


class Postgres:
    def __init__(self, folder: Path, settings: tuple[str, ...]) -> None:
        self.folder, self._settings, self._data, self._numbers = folder, settings, "primary", itertools.count()
        self._process: subprocess.Popen[bytes] | None = None
        if _USER:
            shutil.chown(folder, _USER)
        options = "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C"
        assert self._spawn("initdb", *options, self._data).wait() == 0, (folder / "log").read_text()

    def _spawn(self, program: str, *words: str) -> subprocess.Popen[bytes]:
        with (self.folder / "log").open("ab") as log:
            command = [str(Path(str(_INITDB)).with_name(program)), *words]
            return subprocess.Popen(command, cwd=self.folder, user=_USER, stdout=log, stderr=log, env={"LC_ALL": "C"})

    def url(self) -> str:
        return f"postgresql://postgres@/postgres?host={self.folder}"

    def start(self) -> None:
        def answers() -> bool:
            try:
                return bool(sql(self.url(), "select 1"))
            except psycopg.OperationalError as error:
                raise OSError((self.folder / "log").read_text()[-2000:]) from error

        self._process = self._spawn("postgres", "-D", self._data, "-h", "", "-k", str(self.folder), *self._settings)
        wait_for("PostgreSQL", answers)

    def crash(self) -> None:
        """Ends all its processes without a checkpoint, so the next start must recover."""
        if self._process:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait(PATIENCE)

    def new_schema(self) -> str:
        name = f"shop{next(self._numbers)}"
        sql(self.url(), f"create schema {name}")
        return f"{self.url()}&options=-csearch_path%3D{name}"

    def make_standby(self) -> None:
        """Creates a standby from a base backup. The standby receives none of the primary's later commits."""
        options = "--checkpoint=fast", "--no-sync", "--no-manifest", "--write-recovery-conf"
        assert self._spawn("pg_basebackup", "-d", self.url(), "-D", "standby", *options).wait() == 0

    def fail_over(self) -> None:
        """Promotes the standby at the primary's address."""
        self.crash()
        self._data, self._settings = "standby", (*self._settings, "--primary_conninfo=")
        self.start()
        assert sql(self.url(), "select pg_promote()") == [(True,)]


@contextmanager
def running_postgres(*settings: str) -> Iterator[Postgres]:
    if not _INITDB:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("it needs PostgreSQL")
    # Use a folder in `/tmp` instead of pytest's folder. A Unix socket path must be short, and other users cannot access
    # pytest's folders.
    with tempfile.TemporaryDirectory(prefix="wiber-pg-", dir="/tmp") as folder:
        postgres = Postgres(Path(folder), settings)
        try:
            postgres.start()
            yield postgres
        finally:
            postgres.crash()
