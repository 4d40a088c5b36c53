"""Starts real nodes that a test can kill, pause, cut off and restore. This module talks to the nodes directly,
without the client libraries.

The tests and benchmarks in end2end also use this module to start their nodes. `./dev` adds it to their import
path.
"""

import json
import os
import random
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
SDK = Path(__file__).parent.parent
ROOT = SDK.parent.parent
BINARIES = Path(os.environ.get("WIBER_BINARIES", ROOT / "target/debug"))
PATIENCE = 60
_NATS_OFFSET = 1_200


def wait_for(what: str, look: Callable[[], T | None]) -> T:
    until, cause = time.monotonic() + PATIENCE, None
    while time.monotonic() < until:
        try:
            if found := look():
                return found
        except OSError as error:
            cause = error
        time.sleep(0.03)
    raise AssertionError(f"waited in vain: {what}") from cause


class Nodes:
    def __init__(self, folder: Path, count: int = 3, first_port: int = 0, *, has_nats: bool = False) -> None:
        self.folder, self.config = folder, folder / "cluster.yaml"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # Reserve the cluster's range of ports by binding the first port as a UDP socket. `wiber up` does the same.
        self._claim = socket.socket(type=socket.SOCK_DGRAM)
        while not first_port:
            first_port = random.choice([6_000, 6_300, 6_600]) + random.randrange(0, 96, 3)
            try:
                self._claim.bind(("127.0.0.1", first_port))
                for port in (first_port + at + gap for at in range(3) for gap in (0, 100, 200, 1_000, _NATS_OFFSET)):
                    socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                self._claim.close()
                self._claim, first_port = socket.socket(type=socket.SOCK_DGRAM), 0
        self.ports = [first_port + at for at in range(count)]
        self.nats_ports = [port + _NATS_OFFSET for port in self.ports if has_nats]
        self.addresses = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        folder.mkdir(exist_ok=True)
        nodes = [{"id": f"n{at}", "host": "127.0.0.1", "port": port} for at, port in enumerate(self.ports)]
        for at, port in enumerate(self.nats_ports):
            nodes[at]["nats"] = port
        self.config.write_text(f"nodes: {json.dumps(nodes)}\n")

    def start(
        self,
        *which: int,
        program: Path | str = BINARIES / "wiber-node",
        options: Sequence[object] = ("--allow-faults",),
    ) -> None:
        for at in which or range(len(self.ports)):
            command = [program, f"--id=n{at}", "--config", self.config, *options]
            with self.log(at).open("ab") as log:
                self.processes[at] = subprocess.Popen(list(map(str, command)), cwd=self.folder, stdout=log, stderr=log)

    def await_ready(self) -> None:
        wait_for("a cluster that serves clients", lambda: int(self.ask("FORMAT")[0].split()[2]) >= 8)

    def log(self, at: int) -> Path:
        return self.folder / f"n{at}.log"

    def kill(self, *which: int) -> None:
        for at in which or list(self.processes):
            self.processes[at].kill()
            self.processes.pop(at).wait()

    def end(self) -> None:
        self.kill()
        self._claim.close()

    def pause(self, at: int, is_paused: bool) -> None:
        self.processes[at].send_signal(signal.SIGSTOP if is_paused else signal.SIGCONT)

    def follower(self) -> int:
        def roles() -> list[str] | None:
            statuses = (
                json.load(urllib.request.urlopen(f"http://127.0.0.1:{port + 100}/status")) for port in self.ports
            )
            found = [status["role"] for status in statuses]
            return found if sorted(set(found)) == ["follower", "leader"] else None

        return wait_for("a leader", roles).index("follower")

    def cut_off(self, at: int, is_cut: bool) -> None:
        """Cuts the links to the other nodes. Clients still reach the node."""
        for other in set(range(len(self.ports))) - {at}:
            for sender, receiver in (at, other), (other, at):
                fault = {"kind": "cut", "node": f"n{sender}", "to": f"n{receiver}", "amount": int(is_cut)}
                url = f"http://127.0.0.1:{self.ports[sender] + 100}/faults/set"
                request = urllib.request.Request(url, json.dumps(fault).encode(), {"content-type": "application/json"})
                wait_for("a fault", lambda request=request: urllib.request.urlopen(request).read())  # type: ignore[misc]

    def wiber(self, command: str, *words: str) -> str:
        program = [str(BINARIES / "wiber"), command, "--config", str(self.config), *words]
        return subprocess.run(program, cwd=self.folder, check=True, stdout=subprocess.PIPE, text=True).stdout

    def switch_format(self) -> None:
        """Runs `wiber switch-format`, and retries until it succeeds. The command fails until the leader knows the
        versions of all members.
        """
        command = [BINARIES / "wiber", "switch-format", "--config", self.config]
        wait_for("the switch", lambda: subprocess.run(list(map(str, command)), check=False).returncode == 0)

    def ask(self, command: str) -> list[str]:
        """Repeats a command at any node until it succeeds, and returns the lines of its answer."""

        def attempt() -> list[str] | None:
            port = self.ports[random.choice(list(self.processes))]
            with socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
                connection.sendall(f"{command}\nQUIT\n".encode())
                lines = connection.makefile().read().splitlines()[:-1]
            return lines if lines and lines[-1].startswith("OK ") else None

        return wait_for(command, attempt)

    def records(self, topic: str) -> list[dict[str, Any]]:
        return [json.loads(line[7:]) for line in self.ask(f"READ {topic} --from 1 --limit 10000")[:-1]]

    def jobs(self, queue: str) -> dict[str, Any]:
        return dict(json.loads(self.ask(f"JOBS {queue} workers")[0].split(" ", 2)[2]))
