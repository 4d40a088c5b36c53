"""The measured node, which is the only one of its cluster, and connections to its ports. Needs Linux."""

import itertools
import json
import os
import re
import socket
import sys
import time
import urllib.request
from collections.abc import Iterable, Sequence
from pathlib import Path

from nodes import Nodes

from page_cache import evict

START_LIMIT_S = 1_800
ATTEMPTS = 20


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=START_LIMIT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.lines = self.socket.makefile("rb", 1 << 20)

    def until(self, start: bytes | tuple[bytes, ...]) -> bytes:
        while not (line := self.lines.readline()).startswith(start):
            if not line or line.startswith((b"ERR", b"-ERR")):
                raise ConnectionError(line)
            if line == b"PING\r\n":
                self.socket.sendall(b"PONG\r\n")
        return line

    def ask(self, command: str) -> bytes:
        self.socket.sendall(command.encode() + b"\n")
        return self.until(b"OK")

    def whole_answer(self, command: str) -> bytes:
        self.socket.sendall(command.encode() + b"\n")
        lines = [self.until((b"RECORD", b"OK"))]
        while not lines[-1].startswith(b"OK"):
            lines.append(self.until((b"RECORD", b"OK")))
        return b"".join(lines)

    def ask_all(self, commands: Iterable[str]) -> None:
        rest = iter(commands)
        while part := list(itertools.islice(rest, 2_000)):
            self.send_all(part)
            self.await_answers(len(part))

    def send_all(self, commands: Sequence[str]) -> None:
        self.socket.sendall("\n".join([*commands, ""]).encode())

    def await_answers(self, count: int) -> None:
        for _ in range(count):
            self.until(b"OK")

    def request(self, subject: str, body: object) -> bytes:
        """Sends a request to the NATS port."""
        text = json.dumps(body)
        self.socket.sendall(f"PUB {subject} answer {len(text)}\r\n{text}\r\n".encode())
        answer = self.until(b"{")
        assert b'"error"' not in answer, answer
        return answer


class Node:
    def __init__(self, binary: str, folder: Path, port: int, *, configuration: str = "") -> None:
        """`configuration` has further lines for `cluster.yaml`."""
        self.nodes = Nodes(folder.absolute(), count=1, first_port=port, has_nats=True)
        self.nodes.config.write_text(self.nodes.config.read_text() + configuration)
        self.binary, self.data, self.port = Path(binary).absolute(), folder / "n0", port
        self.start()

    def start(self) -> float:
        """Starts the node, and returns the seconds until it acknowledges its first publish."""
        began = time.monotonic()
        self.nodes.start(program=self.binary, options=["--data-root", self.nodes.folder])
        self.process = self.nodes.processes[0]
        while True:
            try:
                self.line = Connection(self.port)
                self.line.ask("PUB started x")
                return time.monotonic() - began
            except ConnectionError:
                if self.process.poll() is not None or time.monotonic() - began > START_LIMIT_S:
                    self.kill()
                    raise
                time.sleep(0.01)

    def kill(self) -> None:
        self.nodes.kill()

    def restart(self) -> float:
        """Kills the node, and starts it without any of its files in the page cache."""
        self.kill()
        evict(self.data, flush=True)
        return self.start()

    def repeat(self, commands: Sequence[str], error: ConnectionError) -> None:
        """Sends the commands again on a new connection, after they have failed with `error`."""
        for _ in range(ATTEMPTS):
            print(f"repeating after {error}", file=sys.stderr)
            try:
                self.line = Connection(self.port)
                self.line.ask_all(commands)
                return
            except ConnectionError as next_error:
                error = next_error
                time.sleep(1)
        raise error

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port + 100}/metrics") as answer:
            return float(re.findall(rf"^{name} (\S+)", answer.read().decode(), re.MULTILINE)[0])

    def stream(self) -> Connection:
        """Creates the stream S over `s.>`, and returns a connection to the NATS port."""
        nats = Connection(self.nodes.nats_ports[0])
        nats.socket.sendall(b'CONNECT {"verbose":false,"headers":true}\r\nSUB answer 1\r\n')
        nats.request("$JS.API.STREAM.CREATE.S", {"name": "S", "subjects": ["s.>"]})
        return nats

    def figure(self, file: str, name: str) -> int:
        return int(Path(f"/proc/{self.process.pid}/{file}").read_text().split(f"{name}:")[1].split()[0])

    def processor_us(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) * 1e6 / os.sysconf("SC_CLK_TCK")

    def memory(self) -> str:
        anonymous_bytes = self.figure("status", "RssAnon") * 1024
        resident_bytes = self.figure("status", "VmRSS") * 1024
        return f"{anonymous_bytes / 1e6:,.0f} MB anonymous, {resident_bytes / 1e6:,.0f} MB resident"

    def take_peak_bytes(self) -> int:
        """Returns the peak of the resident memory since the last call, or since the start."""
        peak_bytes = self.figure("status", "VmHWM") * 1024
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return peak_bytes

    def sending_threads(self) -> list[Path]:
        """Returns the folders in /proc of the threads that a send passes through: the runtime's, and the log's writer.

        Linux lists threads in the order of their creation. The runtime's workers precede the thread `tasks`. Threads
        for background work follow it, and may end at any time.
        """
        threads: list[Path] = []
        has_runtime = False
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            try:
                name = (thread / "comm").read_text().strip()
            except (FileNotFoundError, ProcessLookupError):
                # Only a thread for background work ends.
                continue
            if name == "log-writer":
                return [*threads, thread]
            if not has_runtime:
                threads.append(thread)
            has_runtime = has_runtime or name == "tasks"
        raise LookupError("the node has no thread log-writer")
