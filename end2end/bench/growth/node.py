"""A single node in a folder of its own, and connections to its ports. Needs Linux."""

import itertools
import json
import os
import socket
import time
from collections.abc import Iterable
from pathlib import Path

from nodes import Nodes


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=300)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.lines = self.socket.makefile("rb", 1 << 20)

    def until(self, start: bytes) -> bytes:
        while not (line := self.lines.readline()).startswith(start):
            if not line or line.startswith((b"ERR", b"-ERR")):
                raise ConnectionError(line)
            if line == b"PING\r\n":
                self.socket.sendall(b"PONG\r\n")
        return line

    def ask(self, command: str) -> bytes:
        self.socket.sendall(command.encode() + b"\n")
        return self.until(b"OK")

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
    def __init__(self, binary: str, folder: Path, port: int) -> None:
        self.nodes = Nodes(folder.absolute(), 1, port, has_nats=True)
        self.binary, self.folder, self.port = Path(binary).absolute(), folder, port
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
                if self.process.poll() is not None or time.monotonic() - began > 300:
                    self.kill()
                    raise
                time.sleep(0.01)

    def kill(self) -> None:
        self.nodes.kill()

    def restart(self) -> float:
        """Kills the node, and starts it without any of its files in the page cache."""
        self.kill()
        for path in filter(Path.is_file, self.folder.rglob("*")):
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return self.start()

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
