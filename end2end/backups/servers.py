"""Wiber clusters, nats-server and MinIO, on free loopback ports and in a temporary folder."""

import json
import os
import random
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodes import Nodes

HOST = "127.0.0.1"
PATIENCE_S = 60

Json = dict[str, Any]


def until(what: str, holds: Callable[[], object], seconds: float = PATIENCE_S) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)


def listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection((HOST, port), 1):
        return True
    return False


class Process:
    """A program that can be killed and started again. Its output goes to a file."""

    def __init__(self, words: Sequence[object], log: Path, variables: dict[str, str]) -> None:
        self.words, self.log, self.variables = list(map(str, words)), log, variables
        self.start()

    def start(self) -> None:
        with self.log.open("a") as output:
            self.running = subprocess.Popen(self.words, stdout=output, stderr=output, env=os.environ | self.variables)

    def kill(self) -> None:
        self.running.kill()
        self.running.wait()


@dataclass
class Lab:
    """The programs, the folder and the processes of one test."""

    programs: Path
    nats_server: str
    minio: str | None
    folder: Path
    ends: ExitStack
    variables: dict[str, str]
    ports: set[int]

    def port(self) -> int:
        """Returns a port below the range that the kernel uses for outgoing connections."""
        while True:
            port = random.SystemRandom().randrange(20_000, 31_000)
            with suppress(OSError):
                socket.create_server((HOST, port)).close()
                if port not in self.ports:
                    self.ports.add(port)
                    return port

    def start(self, name: str, *words: object) -> Process:
        process = Process(words, self.folder / f"{name}.log", self.variables)
        self.ends.callback(process.kill)
        return process

    def run(self, *words: object, text: bytes = b"") -> tuple[int, str]:
        """Runs `wiber`, and returns its exit code and all that it has written."""
        done = subprocess.run(
            [self.programs / "wiber", *map(str, words)],
            input=text,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=os.environ | self.variables,
            timeout=600,
            check=False,
        )
        return done.returncode, done.stdout.decode(errors="replace")

    def ok(self, *words: object, text: bytes = b"") -> str:
        code, output = self.run(*words, text=text)
        assert code == 0, f"wiber {words} ended with {code}: {output}"
        return output

    def start_nats(self, config: str = "") -> tuple[Process, int]:
        port = self.port()
        file = self.folder / f"nats{port}.conf"
        file.write_text(f'listen: "{HOST}:{port}"\njetstream {{ store_dir: "{self.folder}/nats{port}" }}\n{config}')
        process = self.start(f"nats{port}", self.nats_server, "-c", file)
        until("nats-server", lambda: listens(port))
        return process, port

    def start_minio(self) -> Process:
        """Starts an S3 server with the bucket `backups`."""
        port, secret = self.port(), os.urandom(12).hex()
        (self.folder / "s3/backups").mkdir(parents=True)
        self.variables |= {"MINIO_ROOT_USER": "wiber", "MINIO_ROOT_PASSWORD": secret, "MINIO_BROWSER": "off"}
        self.variables |= {"MINIO_UPDATE": "off", "AWS_ACCESS_KEY_ID": "wiber", "AWS_SECRET_ACCESS_KEY": secret}
        self.variables["AWS_ENDPOINT_URL"] = f"http://{HOST}:{port}"
        own = ["--address", f"{HOST}:{port}", "--certs-dir", self.folder / "certs"]
        process = self.start("minio", self.minio, "server", *own, self.folder / "s3")
        until("MinIO", lambda: listens(port))
        return process


class Cluster:
    """A cluster whose nodes stop when the test ends. Also runs `wiber` commands against the cluster."""

    def __init__(self, lab: Lab, size: int, settings: str = "") -> None:
        self.lab, self.root = lab, Path(tempfile.mkdtemp(prefix="cluster-", dir=lab.folder))
        self.nodes = Nodes(self.root, size, has_nats=True)
        lab.ends.callback(self.nodes.end)
        self.config, self.ports = self.nodes.config, self.nodes.ports
        self.config.write_text(self.config.read_text() + settings)
        self.url = f"nats://{HOST}:{self.nodes.nats_ports[0]}"

    def start_node(self, at: int, *options: str, root: Path | None = None) -> subprocess.Popen[bytes]:
        program = self.lab.programs.absolute() / "wiber-node"
        self.nodes.start(at, program=program, options=["--data-root", root or self.root, *options])
        return self.nodes.processes[at]

    def start(self) -> "Cluster":
        for at in range(len(self.ports)):
            self.start_node(at)
        self.ok("status", "--wait", "1m")
        return self

    def run(self, verb: str, *words: object, text: bytes = b"") -> tuple[int, str]:
        return self.lab.run(verb, "--config", self.config, *words, text=text)

    def ok(self, verb: str, *words: object, text: bytes = b"") -> str:
        return self.lab.ok(verb, "--config", self.config, *words, text=text)

    def spawn(self, verb: str, *words: object) -> Process:
        return self.lab.start(verb, self.lab.programs / "wiber", verb, "--config", self.config, *words)

    def records(self, topic: str) -> list[Json]:
        lines = self.ok("history", topic, "--offset", 1, "--json").splitlines()
        return [json.loads(line) for line in lines if line.startswith("{")]

    def get(self, at: int, path: str) -> str:
        """Fetches `path` from the admin port of the node `at`. The result is empty if the node does not answer."""
        with (
            suppress(OSError),
            urllib.request.urlopen(f"http://{HOST}:{self.ports[at] + 100}{path}", None, 5) as answer,
        ):
            return str(answer.read().decode())
        return ""

    def status(self, at: int) -> Json:
        return dict(json.loads(self.get(at, "/status") or "{}"))

    def leader(self) -> int:
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            for at in self.nodes.processes:
                if self.status(at).get("role", "").lower() == "leader":
                    return at
            time.sleep(0.05)
        raise AssertionError("there is no leader")
