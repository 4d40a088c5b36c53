"""A private PostgreSQL with the settings of `../chat/postgres.ts`, and sessions with it through `psql`."""

import os
import pwd
import re
import signal
import subprocess
import time
from collections.abc import Iterable
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

DEBIAN = Path("/usr/lib/postgresql")
PROGRAMS = ("postgres", "initdb", "psql")
SETTINGS = ("--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--shared_buffers=512MB", "--jit=off")
START_LIMIT_S = 600
END_OF_ANSWER = "end of the answer"


def find_programs(chosen: Path | None) -> Path | None:
    """Returns the folder with PostgreSQL's programs: the chosen one, one of `PATH`, or Debian's newest."""
    debian = sorted(DEBIAN.glob("*/bin"), key=lambda folder: float(folder.parent.name), reverse=True)
    folders = [chosen] if chosen else [*map(Path, os.get_exec_path()), *debian]
    return next((folder.absolute() for folder in folders if all((folder / name).exists() for name in PROGRAMS)), None)


def owner() -> dict[str, Any]:
    """Returns the options of `subprocess` for the server. PostgreSQL refuses to run as root, so root uses `nobody`."""
    if os.getuid() != 0:
        return {}
    nobody = pwd.getpwnam("nobody")
    return {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}


def can_enter(folder: Path) -> bool:
    return subprocess.run(["test", "-x", folder.absolute()], check=False, **owner()).returncode == 0


class Session:
    """A connection. Any error ends `psql`, which prints the reason."""

    def __init__(self, psql: list[str]) -> None:
        # As in the rival, each prepared statement is planned once, and uses the indexes.
        options = {"PGOPTIONS": "-c plan_cache_mode=force_generic_plan -c enable_seqscan=off"}
        self._psql = subprocess.Popen(
            psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=os.environ | options
        )

    def close(self) -> None:
        self._psql.kill()
        self._psql.wait()

    def ask(self, sql: str) -> list[str]:
        """Runs statements, and returns their rows."""
        return self._run([f"{sql};\n"])

    def copy(self, target: str, lines: Iterable[str]) -> None:
        self._write([f"COPY {target} FROM STDIN;\n"])
        self._write(lines)
        self._run(["\\.\n"])

    def _write(self, lines: Iterable[str]) -> None:
        assert self._psql.stdin
        self._psql.stdin.writelines(lines)

    def _run(self, lines: Iterable[str]) -> list[str]:
        assert self._psql.stdin and self._psql.stdout
        self._write([*lines, f"\\echo {END_OF_ANSWER}\n"])
        self._psql.stdin.flush()
        rows: list[str] = []
        for line in self._psql.stdout:
            if line == f"{END_OF_ANSWER}\n":
                return rows
            rows.append(line.rstrip("\n"))
        raise ConnectionError("psql has ended")


class Postgres:
    def __init__(self, programs: Path, folder: Path, port: int) -> None:
        self.programs = programs
        self.folder = folder.absolute()
        self.data = self.folder / "data"
        self.port = port
        self._address = ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]
        self._process: subprocess.Popen[bytes] | None = None
        if ids := owner():
            os.chown(folder, ids["user"], ids["group"])
        options = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C"]
        initdb = [str(programs / "initdb"), *options, str(self.data)]
        subprocess.run(initdb, cwd=self.folder, check=True, stdout=subprocess.DEVNULL, **owner())

    def start(self) -> None:
        """Returns when the server accepts connections."""
        command = [str(self.programs / "postgres"), "-D", str(self.data), "-p", str(self.port), *SETTINGS]
        log = self.folder / "postgres.log"
        with log.open("wb") as file:
            self._process = subprocess.Popen(command, cwd=self.folder, stdout=file, stderr=file, **owner())
        deadline = time.monotonic() + START_LIMIT_S
        # The log tells this server from another one that has the port.
        while "ready to accept connections" not in log.read_text():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"PostgreSQL has not started:\n{log.read_text()}")
            time.sleep(0.01)

    def kill(self) -> None:
        """Ends the server without a checkpoint. SIGKILL would leave the children and the shared memory behind."""
        if self._process:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()
            self._process = None

    def session(self) -> AbstractContextManager[Session]:
        return closing(Session([str(self.programs / "psql"), *self._address, "-XAtq", "--set=ON_ERROR_STOP=1"]))

    def memory_bytes(self, name: str) -> int:
        """Adds up a figure of `smaps_rollup` over the server's processes. `Pss` counts each shared page once."""
        assert self._process
        pid = self._process.pid
        total_bytes = 0
        for process in [str(pid), *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]:
            try:
                rollup = Path(f"/proc/{process}/smaps_rollup").read_text()
            except (FileNotFoundError, ProcessLookupError):
                # The process has ended, so it has no memory.
                continue
            total_bytes += sum(int(kib) * 1024 for kib in re.findall(rf"^{name}: +(\d+)", rollup, re.MULTILINE))
        return total_bytes
