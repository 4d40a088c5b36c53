"""Tests steps across languages. One language starts a job, sends its signals and runs its child jobs. The other
language reads the stored values, and finishes the job.
"""

from typing import Any

import wiber
from conftest import Start
from nodes import PATIENCE, SDK, wait_for

VALUES: list[Any] = ["", "7", "é\n", 1.5, False, {"a": [1, None, "é"]}, b"\x00\xff"]
PEER = ["node", str(SDK / "build/steps-peer.mjs")]


def parent(job: wiber.Job) -> str:
    first, children = job.step("first", lambda: "python"), wiber.Queue(f"{job.topic}-children")

    def step(at: int, value: Any) -> Any:
        return job.step(f"step {at}", lambda: value if first == "python" else "again")

    assert [step(at, value) for at, value in enumerate([*VALUES, None])] == [*VALUES, None]
    assert job.join("all é", [children.message(value) for value in VALUES]).results() == VALUES
    assert [job.wait(f"signal {at}") for at in range(len(VALUES) + 1)] == [*VALUES, True]
    return str(first)


def test_typescript_ends_a_job_of_python(new_queue: str, start: Start) -> None:
    queue = wiber.Queue(new_queue)
    job = queue.enqueue(id="order")
    with wiber.Worker(queue, parent):
        wait_for("the sleep", lambda: queue.search(state="sleeping"))
    for at, value in enumerate([*VALUES, None]):
        job.signal(f"signal {at}", value)
    start(*PEER, "parent")
    with wiber.Worker(wiber.Queue(f"{new_queue}-children"), lambda child: child.data):
        assert job.result(PATIENCE) == "python"


def test_python_ends_a_job_of_typescript(new_queue: str, start: Start) -> None:
    queue = wiber.Queue(new_queue)
    job, first = queue.enqueue(id="order"), start(*PEER, "parent")
    wait_for("the sleep", lambda: queue.search(state="sleeping"))
    first.process.terminate()
    first.await_end()
    start(*PEER, "others")
    with wiber.Worker(queue, parent):
        assert job.result(PATIENCE) == "typescript"
