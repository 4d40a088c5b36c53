"""The measured node, which is the first of its cluster, and connections to its ports. Needs Linux."""

import contextlib
import itertools
import json
import os
import socket
import time
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from nodes import Nodes, wait_for


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=300)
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
            self.socket.sendall("\n".join([*part, ""]).encode())
            for _ in part:
                self.until(b"OK")

    def request(self, subject: str, body: object) -> bytes:
        """Sends a request to the NATS port."""
        text = json.dumps(body)
        self.socket.sendall(f"PUB {subject} answer {len(text)}\r\n{text}\r\n".encode())
        answer = self.until(b"{")
        assert b'"error"' not in answer, answer
        return answer


class Node:
    def __init__(self, binary: str, folder: Path, port: int, count: int = 1) -> None:
        self.nodes = Nodes(folder.absolute(), count, port, has_nats=True)
        self.binary, self.data, self.port = Path(binary).absolute(), folder / "n0", port
        self.start()

    def start(self) -> float:
        """Starts the node, and returns the seconds until it acknowledges its first publish."""
        began = time.monotonic()
        stopped = [at for at in range(len(self.nodes.ports)) if at not in self.nodes.processes]
        self.nodes.start(*stopped, program=self.binary, options=["--data-root", self.nodes.folder])
        self.process = self.nodes.processes[0]
        while True:
            try:
                self.line = Connection(self.port)
                self.line.ask("PUB started x")
                return time.monotonic() - began
            except ConnectionError:
                if self.process.poll() is not None or time.monotonic() - began > 300:
                    self.kill()
                    raise
                time.sleep(0.01)

    def kill(self) -> None:
        self.nodes.kill()

    def restart(self) -> float:
        """Kills the node, and starts it without any of its files in the page cache."""
        self.nodes.kill(0)
        for path in filter(Path.is_file, self.data.rglob("*")):
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return self.start()

    def fill_page_cache(self) -> None:
        for path in filter(Path.is_file, self.data.rglob("*")):
            # The running node may have replaced the file.
            with contextlib.suppress(FileNotFoundError):
                path.read_bytes()

    def catch_up(self) -> float:
        """Waits until the node answers a strong read, and returns the seconds that this took."""
        began, self.line = time.monotonic(), Connection(self.port)
        wait_for("the node catches up", lambda: self.line.ask("READ started --last 1"))
        return time.monotonic() - began

    @staticmethod
    def status(port: int) -> dict[str, Any]:
        with urllib.request.urlopen(f"http://127.0.0.1:{port + 100}/status") as answer:
            return dict(json.load(answer))

    def leader_port(self) -> int:
        ports = self.nodes.ports
        return wait_for("a leader", lambda: [port for port in ports if self.status(port)["role"] == "leader"])[0]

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
