"""Starts and ends the servers, on free loopback ports and in temporary folders."""

import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from script import CONNECT

START_TIMEOUT_S = 120
START_ATTEMPTS = 3
# The NATS port, and the four ports of a Wiber node.
PORT_OFFSETS = (0, 1, 101, 201, 1001)

Command = Callable[[str, int, Path], list[str]]


def nats_server(program: str, port: int, folder: Path) -> list[str]:
    return [program, "-a", "127.0.0.1", "-p", str(port), "-js", "-sd", str(folder)]


def wiber_node(program: str, port: int, folder: Path) -> list[str]:
    config = folder / "cluster.yaml"
    config.write_text(f"nodes:\n  - {{ id: n1, host: 127.0.0.1, port: {port + 1}, nats: {port} }}\n")
    return [program, "--id", "n1", "--config", str(config), "--data-root", str(folder)]


def free_port() -> int:
    """Returns a port below the range that the kernel uses for outgoing connections."""
    for port in random.sample(range(20_000, 31_000), 100):
        with suppress(OSError):
            for offset in PORT_OFFSETS:
                socket.create_server(("127.0.0.1", port + offset)).close()
            return port
    sys.exit("found no free port on 127.0.0.1")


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
def running(command: Command, program: str) -> Iterator[int]:
    """Yields the NATS port of a ready server. Prints the end of the log if the server exits by itself."""
    # Another program can take a free port before the server binds it.
    for _ in range(START_ATTEMPTS):
        with tempfile.TemporaryDirectory(prefix="wiber-sequences-") as folder:
            port, log = free_port(), Path(folder, "output.log")
            with log.open("w") as output:
                process = subprocess.Popen(command(program, port, Path(folder)), stdout=output, stderr=output)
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
                process.kill()
                process.wait()
    sys.exit(f"{program} did not become ready")
