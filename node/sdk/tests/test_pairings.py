"""Tests the producers, workers and waiters of released libraries together with those of the current libraries.
`./dev upgrade` runs this file.

Each library runs a worker on a queue named after that library. Each library also enqueues numbered jobs to all
queues, awaits them, and publishes their ids to the topic `ids`. Finally, it awaits every published id in every
queue. Job N is enqueued once the file `round-N` exists, and keeps running while the file `hold-N` exists.
"""

import functools
import os
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import Program, Start
from nodes import ROOT, SDK, Nodes, wait_for

NODE, COMMIT = os.environ.get("WIBER_RELEASED_NODE", ""), os.environ.get("WIBER_RELEASED_COMMIT", "")
LIBRARIES = ["old-python", "old-typescript", "old-rust", "new-python", "new-typescript", "new-rust"]
pytestmark = pytest.mark.skipif(not (NODE and COMMIT), reason="it needs a release; run ./dev upgrade")


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The release's `node/sdk`, compiled."""
    folder = tmp_path_factory.mktemp("released")
    archive = subprocess.check_output(["git", "archive", f"{COMMIT}:node/sdk"], cwd=ROOT)
    subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folder, check=True)
    for name in "node_modules", "build":
        (folder / name).mkdir()
    (folder / "node_modules/@types").symlink_to(SDK / "node_modules/@types")
    (folder / "node_modules/wiber").symlink_to(folder / "typescript")
    subprocess.run([SDK / "node_modules/.bin/tsc", "--noCheck", "--project", folder / "typescript"], check=True)
    shutil.copy(SDK / "build/pairing.mjs", folder / "build")
    return folder


@pytest.mark.parametrize("upgrades", [False, True], ids=["a new cluster", "a rolling upgrade"])
def test_every_pairing_gets_its_results(upgrades: bool, released: Path, nodes: Nodes, start: Start) -> None:
    def run(name: str) -> Program:
        sdk = released if name.startswith("old") else SDK
        python, typescript = (sys.executable, f"{SDK}/tests/pairing.py"), ("node", f"{sdk}/build/pairing.mjs")
        rust = f"{NODE}-pairing" if name.startswith("old") else f"{os.environ['WIBER_BINARIES']}/examples/pairing"
        command = {"python": python, "typescript": typescript, "rust": (rust,)}[name.split("-")[1]]
        return start(*command, name, *LIBRARIES, WIBER_ADDR=nodes.addresses, PYTHONPATH=f"{sdk}/python")

    def announced() -> list[str]:
        return [record["text"] for record in nodes.records("ids")]

    def play(meanwhile: Callable[[], object] = lambda: None) -> None:
        """Runs four rounds of jobs, which cover every kind of outcome."""
        first = len(list(nodes.folder.glob("round-*")))
        for number in range(first, first + 4):
            (nodes.folder / f"round-{number}").touch()
        wait_for("jobs are under way", lambda: f"new-python.{first}" in announced())
        meanwhile()
        wanted = {(queue, f"{name}.{first + 2}") for queue in LIBRARIES for name in LIBRARIES}

        def has_all(program: Program) -> bool:
            return wanted <= {tuple(line.split()[:2]) for line in program.said("got")}

        wait_for("all jobs are announced", lambda: {f"{name}.{first + 3}" for name in LIBRARIES} <= {*announced()})
        wait_for("every pairing goes on", lambda: all(map(has_all, programs.values())))

    def check(name: str) -> None:
        ids, program = announced(), programs[name]
        own = {id for id in ids if id.startswith(name)}
        ids = [*own, *(id for id in ids if not name.endswith("rust") or int(id.split(".")[1]) % 4 != 3)]
        outcomes = [f"{id} {[id, id, 'nothing', 'dead'][int(id.split('.')[1]) % 4]}" for id in ids]
        expected = Counter(f"{queue} {outcome}" for queue in LIBRARIES for outcome in outcomes)
        wait_for(f"all waits of {name} end", lambda: len(program.said("got")) >= expected.total())
        assert not list(Counter(program.said("got")) - expected), name

    nodes.start(program=NODE) if upgrades else nodes.start()
    for name in LIBRARIES:
        nodes.ask(f"QUEUE {name} --backoff 20")
    programs = {name: run(name) for name in LIBRARIES}
    play()
    if upgrades:
        released_format = nodes.ask("FORMAT")
        for at in range(3):
            play(functools.partial(nodes.kill, at))
            nodes.start(at)
        # Block job 16, the first job of the next rounds, so that it is still running when the log format switches.
        (nodes.folder / "hold-16").touch()
        play()
        assert nodes.ask("FORMAT") == released_format
        play(nodes.switch_format)
        (nodes.folder / "hold-16").unlink()
        play()
    for name in LIBRARIES:
        for number in 1, 2, 3:
            nodes.ask(f"PUB ids {name}.{number}")
    for name in LIBRARIES:
        check(name)
