import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from nodes import BINARIES, PATIENCE, SDK, Nodes, wait_for

sys.path.insert(0, str(SDK / "python"))
os.environ["PYTHONPATH"] = str(SDK / "python")
os.environ["PATH"] = f"{BINARIES}:{os.environ['PATH']}"
pytest_plugins = ["panics", "wiber.fixtures"]


class Program:
    """A running process, and the lines that it has printed."""

    def __init__(self, command: list[str], out: Path, variables: dict[str, str]) -> None:
        self._out = out
        with out.open("w") as file:
            self.process = subprocess.Popen(command, stdout=file, env={**os.environ, **variables}, cwd=out.parent)

    def said(self, start: str) -> list[str]:
        lines = self._out.read_text().split("\n")[:-1]
        return [line.removeprefix(start).strip() for line in lines if line.startswith(start)]

    def await_line(self, start: str) -> str:
        return wait_for(f"the line {start}", lambda: self.said(start))[0]

    def await_end(self) -> int:
        return self.process.wait(PATIENCE)


Start = Callable[..., Program]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    programs: list[Program] = []

    def start(*command: str, **variables: str) -> Program:
        programs.append(Program(list(command), tmp_path / f"{len(programs)}.out", variables))
        return programs[-1]

    yield start
    for program in programs:
        program.process.kill()
        program.process.wait()


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """Three nodes that are not started yet."""
    nodes = Nodes(tmp_path)
    yield nodes
    nodes.end()


@pytest.fixture(scope="session")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    node = Nodes(tmp_path_factory.mktemp("shared"), 1)
    try:
        node.start()
        node.await_ready()
        yield node
    finally:
        node.end()


@pytest.fixture
def new_queue(shared_node: Nodes, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yields an unused queue name, on a node that all tests share. Sets the environment variables `QUEUE` to that
    name and `WIBER_ADDR` to the node's address.
    """
    monkeypatch.setenv("WIBER_ADDR", shared_node.addresses)
    monkeypatch.setenv("QUEUE", name := f"q{os.urandom(6).hex()}")
    yield name


@pytest.fixture
def own_node(tmp_path: Path) -> Iterator[Nodes]:
    """One running node that no other test uses."""
    node = Nodes(tmp_path / "own", 1)
    try:
        node.start()
        yield node
    finally:
        node.end()
