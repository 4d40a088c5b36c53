"""Starts and ends the servers, on free loopback ports and in temporary folders."""

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from nodes import Nodes

from script import CONNECT

START_TIMEOUT_S = 120
START_ATTEMPTS = 3

Start = Callable[[str, Nodes], None]


def nats_server(program: str, place: Nodes) -> None:
    """Starts nats-server instead of a Wiber node, using the NATS port, folder and log file from `place`."""
    command = [program, "-a", "127.0.0.1", "-p", str(place.nats_ports[0]), "-js", "-sd", str(place.folder)]
    with place.log(0).open("w") as output:
        place.processes[0] = subprocess.Popen(command, stdout=output, stderr=output)


def wiber_node(program: str, place: Nodes) -> None:
    place.start(program=Path(program).absolute(), options=["--data-root", place.folder])


def is_ready(port: int) -> bool:
    """Whether JetStream answers a request."""
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
        connection.sendall(f"{CONNECT}\r\nSUB ready 1\r\nPUB $JS.API.STREAM.NAMES ready 0\r\n\r\n".encode())
        with connection.makefile("rb") as lines:
            for line in lines:
                if line.startswith((b"{", b"NATS/")):
                    return b'"total"' in line and b'"error"' not in line
    return False


@contextmanager
def running(start: Start, program: str) -> Iterator[int]:
    """Yields the NATS port of a ready server. Prints the end of the log if the server exits by itself."""
    # Retry, because another program can take the chosen port before the server binds it.
    for _ in range(START_ATTEMPTS):
        with tempfile.TemporaryDirectory(prefix="wiber-sequences-") as folder:
            place = Nodes(Path(folder), 1, has_nats=True)
            start(program, place)
            port, log, process = place.nats_ports[0], place.log(0), place.processes[0]
            try:
                deadline = time.monotonic() + START_TIMEOUT_S
                while process.poll() is None and time.monotonic() < deadline:
                    if is_ready(port):
                        yield port
                        return
                    time.sleep(0.05)
            finally:
                if process.poll() is not None:
                    print(f"{program} exited with {process.returncode}:\n{log.read_text()[-4000:]}", file=sys.stderr)
                place.end()
    sys.exit(f"{program} did not become ready")
