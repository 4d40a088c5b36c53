"""Runs one instance of each long-running program against a cluster. A test can change the nodes' names, addresses
and files.
"""

import json
import os
import sqlite3
import subprocess
import sys
import urllib.request
from contextlib import closing
from pathlib import Path
from typing import Any

import wiber
from conftest import Program, Start
from nodes import PATIENCE, SDK, wait_for
from wiber import outbox

PYTHON = "import wiber; wiber.run(wiber.Worker(wiber.Queue('python'), lambda job: None))"
TYPESCRIPT = f"""
const {{ Queue, Worker }} = await import("{SDK}/typescript/dist/index.js");
await new Worker(new Queue("typescript"), () => null).ended;
"""
RELAY = """
import logging, sqlite3, sys, wiber.outbox
logging.basicConfig(stream=sys.stdout, format="%(message)s")
with wiber.outbox.Relay(lambda: sqlite3.connect("shop.db")) as relay:
    relay.wait()
"""
#: `file` and `addresses` are `wiber work`, which is a worker of the Rust library.
WORKERS = ["python", "typescript", "file", "addresses"]


class Fleet:
    """The nodes read `nodes.yaml`, and the programs read `programs.yaml`."""

    def __init__(self, folder: Path, start: Start, ports: list[int]) -> None:
        self.folder, self._start, self._free = folder, start, ports
        self._gateway_port = ports.pop()
        self.ports: dict[str, int] = {}
        self.settings: dict[str, Any] = {}
        self.nodes: dict[str, Program] = {}
        self.programs: dict[str, Program] = {}
        #: The login of the test's own commands.
        self.login: dict[str, str] = {}

    def write(self, file: str = "nodes.yaml") -> None:
        nodes = [{"id": name, "host": "127.0.0.1", "port": port} for name, port in self.ports.items()]
        (self.folder / "new").write_text(json.dumps({"nodes": nodes, **self.settings}))
        (self.folder / "new").replace(self.folder / file)

    def place(self, *names: str) -> None:
        """Gives these nodes unused addresses."""
        self.ports |= {name: self._free.pop() for name in names}
        self.write()

    def start(self, *names: str, forces: bool = False) -> None:
        options = ["--config=nodes.yaml", *["--force-new-cluster"] * forces]
        for name in names or self.ports:
            self.nodes[name] = self._start("wiber-node", "--id", name, *options)

    def stop(self, *names: str) -> None:
        for name in names or list(self.nodes):
            self.nodes[name].process.kill()
            self.nodes.pop(name).await_end()

    def wiber(self, line: str, check: bool = True) -> str:
        env = {**os.environ, "WIBER_CONFIG": "nodes.yaml", **self.login}
        words = ["wiber", *line.split()]
        done = subprocess.run(
            words, cwd=self.folder, env=env, check=check, stdout=subprocess.PIPE, timeout=2 * PATIENCE
        )
        return done.stdout.decode()

    def launch(self, **login: str) -> None:
        self.start()
        self.wiber("status --wait 1m")
        self.write("programs.yaml")
        with self.database() as database, database:
            outbox.create_table(database)
        file = "--config=programs.yaml"
        commands = {
            "python": [sys.executable, "-c", PYTHON],
            "typescript": ["node", "--input-type=module", "-e", TYPESCRIPT],
            "file": ["wiber", "work", "file", file, "--", "true"],
            "addresses": ["wiber", "work", "addresses", "--", "true"],
            "relay": [sys.executable, "-c", RELAY],
            "writer": ["sh", "-c", f"exec wiber backup --follow place {file} 2>&1"],
            "gateway": ["wiber-gateway", file, f"--port={self._gateway_port}", "--data-root=gateway"],
        }
        addresses = self.addresses()
        self.programs = {name: self._start(*words, WIBER_ADDR=addresses, **login) for name, words in commands.items()}
        self.check()

    def addresses(self) -> str:
        return ",".join(f"127.0.0.1:{port}" for port in self.ports.values())

    def database(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self.folder / "shop.db"))

    def check(self, *names: str) -> None:
        """Waits until each of these programs has made progress. Without names, waits for all programs."""
        self.wiber("status --wait 1m")
        text = os.urandom(8).hex()
        self.wiber(f"pub news {text}")
        for name in names or self.programs:
            self._check(name, text)

    def _check(self, name: str, text: str) -> None:
        if name in WORKERS:
            self.wiber(f"jobs add {name} job --id {text}")
            wait_for(name, lambda: json.loads(self.wiber(f"jobs show {name} {text} --json"))["state"] == "done")
        elif name == "relay":
            with self.database() as database, database:
                wiber.Queue("relayed").enqueue(text, tx=database)
            wait_for(name, lambda: text in self.wiber("history relayed", check=False))
        elif name == "writer":
            files = self.folder.glob
            wait_for(name, lambda: any(text.encode() in of.read_bytes() for of in files("place/**/*") if of.is_file()))
        else:
            url = f"http://127.0.0.1:{self._gateway_port}/api/topics/news/records"
            token = wait_for("the gateway's token", (self.folder / "gateway/publish.token").read_text).strip()
            request = urllib.request.Request(url, headers={"authorization": f"Bearer {token}"})
            wait_for(name, lambda: text.encode() in urllib.request.urlopen(request, timeout=PATIENCE).read())
