"""Runs the same scenarios against real nodes with the Rust, Python and TypeScript libraries.

Each library has a driver program with these commands:

- `work N` runs up to N jobs of the queue `jobs` at once. Each job's finish publishes the job's id to `effects`.
- `produce FILE` enqueues numbered jobs until the file exists, and then awaits their results.
- `follow TOPIC` prints the topic's records.
- `steer FILE` enqueues a job, waits for the file, and then pauses and resumes the queue.
- `wait ID` awaits a job, even if the job is not stored yet.
- `replace NAME` keeps, replaces and cancels jobs that share a unique name.
"""

import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import Program, Start
from nodes import ROOT, SDK, Nodes, wait_for

DRIVERS = {
    "rust": [os.environ.get("WIBER_DRIVER", str(ROOT / "target/debug/examples/scenario-driver"))],
    "python": [sys.executable, str(SDK / "tests/driver.py"), "plain"],
    "asyncio": [sys.executable, str(SDK / "tests/driver.py"), "async"],
    "typescript": ["node", str(SDK / "build/driver.mjs")],
}
REPLACED = ["kept true", "replaced true", "result did", "cancelled true"]
Drive = Callable[..., Program]


@pytest.fixture(params=DRIVERS)
def language(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def drive(language: str, nodes: Nodes, start: Start) -> Drive:
    nodes.start()
    nodes.ask("QUEUE jobs --order key --max-deliveries 100 --backoff 20 --ack-timeout 2000")
    return lambda *words, at=nodes.addresses: start(*DRIVERS[language], *words, WIBER_ADDR=at)


def enqueue(nodes: Nodes, id: str, text: str) -> None:
    nodes.ask(f"PUBLISH jobs {len(text)} --id {id} --key {id}\n{text}")


def await_counts(nodes: Nodes, **counts: int) -> None:
    wait_for(f"the counts {counts}", lambda: counts.items() <= nodes.jobs("jobs")["counts"].items())


def await_workers(nodes: Nodes, count: int) -> None:
    wait_for("the workers", lambda: f'"workers":{count}' in nodes.ask("QUEUES")[0])


@pytest.mark.parametrize("fault", ["killed", "paused", "cut off", "all down", "workers killed"])
def test_each_job_has_one_result_in_the_order_of_its_key(
    fault: str, nodes: Nodes, drive: Drive, tmp_path: Path
) -> None:
    workers = [drive("work", "3"), drive("work", "3")]
    producer, follower = drive("produce", "end"), drive("follow", "effects")

    def await_progress() -> None:
        count = len(follower.said("record")) + 10
        wait_for("further jobs are done", lambda: len(follower.said("record")) > count)

    await_progress()
    await_workers(nodes, 2)
    for at in range(1 if fault == "all down" else 3):
        if fault == "killed":
            nodes.kill(at)
            await_progress()
            nodes.start(at)
        elif fault in ("paused", "cut off"):
            inject = nodes.pause if fault == "paused" else nodes.cut_off
            inject(at, True)
            await_progress()
            inject(at, False)
        elif fault == "all down":
            nodes.kill()
            # Wait longer than the timeout of a request.
            time.sleep(11)
            nodes.start()
        else:
            workers.pop(0).process.kill()
            workers.append(drive("work", "3"))
        await_progress()
    (tmp_path / "end").touch()
    assert producer.await_end() == 0
    count = len(producer.said("result"))
    await_counts(nodes, waiting=0, running=0, retrying=0, dead=0)
    effects = [int(record["text"]) for record in nodes.records("effects")]
    assert producer.said("result") == [f"did {number}" for number in range(count)]
    # Allow one extra job. The producer's last job can have been stored without the producer receiving the answer.
    assert sorted(effects) in (list(range(count)), list(range(count + 1)))
    for key in range(4):
        of_key = [number for number in effects if number % 4 == key]
        assert of_key == sorted(of_key)
    wait_for("the follower has every record once", lambda: follower.said("record") == list(map(str, effects)))
    assert all(worker.process.poll() is None for worker in workers)


def test_a_handler_that_blocks_for_three_deadlines_runs_once(nodes: Nodes, drive: Drive) -> None:
    workers = drive("work", "1"), drive("work", "1")
    await_workers(nodes, 2)
    enqueue(nodes, "a", "block 7000")
    await_counts(nodes, done=1)
    assert workers[0].said("start") + workers[1].said("start") == ["a 1"]


@pytest.mark.parametrize("language", ["rust", "python", "typescript"])
def test_a_job_for_a_frozen_worker_runs_once_at_another_one(nodes: Nodes, drive: Drive) -> None:
    frozen = drive("work", "1")
    enqueue(nodes, "a", "sleep 100")
    await_counts(nodes, done=1)
    frozen.process.send_signal(signal.SIGSTOP)
    enqueue(nodes, "b", "sleep 0")
    await_counts(nodes, running=1)
    other = drive("work", "1")
    await_counts(nodes, done=2)
    other.process.terminate()
    other.await_end()
    frozen.process.send_signal(signal.SIGCONT)
    enqueue(nodes, "c", "sleep 0")
    await_counts(nodes, done=3)
    assert (frozen.said("start"), other.said("start")) == (["a 1", "c 1"], ["b 1"])


@pytest.mark.parametrize("fault", ["killed", "paused"])
def test_a_running_job_outlives_its_node(fault: str, nodes: Nodes, drive: Drive) -> None:
    nodes.ask("QUEUE jobs --ack-timeout 30000")
    enqueue(nodes, "a", "sleep 12000")
    worker = drive("work", "1", at=nodes.addresses.split(",")[0])
    worker.await_line("start")
    other = drive("work", "1", at=nodes.addresses.split(",")[1])
    await_workers(nodes, 2)
    nodes.kill(0) if fault == "killed" else nodes.pause(0, True)
    await_counts(nodes, done=1)
    assert (worker.said("st"), other.said("st")) == (["art a 1"], [])


@pytest.mark.parametrize("language", ["rust", "python", "typescript"])
@pytest.mark.parametrize("fault", ["killed", "paused", "cut off"])
def test_a_wait_outlives_its_node(fault: str, nodes: Nodes, drive: Drive) -> None:
    lost, addresses = nodes.follower(), nodes.addresses.split(",")
    waiter = drive("wait", "a", at=addresses.pop(lost))
    drive("work", "1", at=addresses[0])
    waiter.await_line("ready")
    nodes.kill(lost) if fault == "killed" else (nodes.pause if fault == "paused" else nodes.cut_off)(lost, True)
    nodes.ask("ENQUEUE jobs 7 --id a\nsleep 0")
    assert (waiter.await_line("result"), waiter.await_end()) == ("did a", 0)


@pytest.mark.parametrize("language", ["rust", "python", "typescript"])
def test_a_unique_job_is_kept_replaced_and_cancelled(drive: Drive) -> None:
    worker, producer = drive("work", "1"), drive("replace", "u")
    assert (producer.await_end(), producer.said(""), len(worker.said("start"))) == (0, REPLACED, 1)


def test_a_thawed_node_does_not_carry_out_its_copy_of_a_call(nodes: Nodes, drive: Drive, tmp_path: Path) -> None:
    frozen = nodes.follower()
    addresses = nodes.addresses.split(",")
    program = drive("steer", "go", at=addresses[frozen])
    program.await_line("ready")
    nodes.pause(frozen, True)
    (tmp_path / "go").touch()
    assert program.await_end() == 0
    nodes.pause(frozen, False)
    log = nodes.folder / f"n{frozen}.log"
    wait_for("the thawed node has met its copy", lambda: "pause group" in log.read_text())
    assert nodes.ask("PULL jobs workers")[-1] == "OK pulled 1"


def test_errors_retry_and_special_ones_reject_and_defer(nodes: Nodes, drive: Drive) -> None:
    worker = drive("work", "1")
    for kind in "fail", "reject", "defer":
        enqueue(nodes, kind, f"{kind} 0")
    await_counts(nodes, done=2, dead=1)
    assert sorted(worker.said("start")) == ["defer 1", "defer 1", "fail 1", "fail 2", "reject 1"]
    assert "hopeless" in nodes.records("dead.jobs.workers")[0]["headers"]["dead-error"]
    assert sorted(record["text"] for record in nodes.records("effects")) == ["defer", "fail"]


def test_a_cancelled_or_lost_job_signals_its_handler(language: str, nodes: Nodes, drive: Drive) -> None:
    worker = drive("work", "1")
    enqueue(nodes, "a", "sleep 600000")
    worker.await_line("start a")
    nodes.ask("CANCEL jobs workers --offsets 1")
    assert worker.await_line("stopped a") == "JobCancelled"
    enqueue(nodes, "b", "sleep 600000")
    worker.await_line("start b")
    if language != "rust":
        nodes.ask("GROUP jobs workers --seek 3")
        assert worker.await_line("stopped b") == "JobLost"
    assert nodes.records("effects") == []


def test_sigterm_lets_the_running_jobs_end_and_takes_no_others(nodes: Nodes, drive: Drive) -> None:
    worker = drive("work", "2")
    for id in "abc":
        enqueue(nodes, id, "sleep 4000")
    wait_for("two jobs run", lambda: len(worker.said("start")) == 2)
    worker.process.send_signal(signal.SIGTERM)
    assert worker.await_end() == 0
    await_counts(nodes, done=2, running=0)
    assert drive("work", "1").await_line("start") == "c 1"


def test_a_node_of_another_cluster_gets_nothing(nodes: Nodes, drive: Drive, tmp_path: Path) -> None:
    programs = [drive("work", "1"), drive("produce", "end"), drive("follow", "effects")]
    programs[2].await_line("record")
    other = Nodes(tmp_path / "other", 1, nodes.ports[0])
    try:
        nodes.kill(0)
        other.start()
        other.ask("PUB effects foreign")
        programs.append(drive("follow", "effects"))
        programs[3].await_line("record")
        # Now every client looks for another node.
        nodes.kill()
        time.sleep(2)
        nodes.start(1, 2)
        count = len(nodes.records("effects"))
        wait_for("the jobs go on", lambda: len(programs[2].said("record")) > count + 10)
        assert len(other.ask("TOPICS")) == 2 and len(other.records("effects")) == 1
        assert not any(program.said("record foreign") + program.said("restarted") for program in programs)
    finally:
        other.end()


def test_a_restored_cluster_is_reported_and_used(nodes: Nodes, drive: Drive) -> None:
    drive("work", "1")
    follower = drive("follow", "effects")
    for id in "ab":
        nodes.wiber("backup", "backup")
        enqueue(nodes, id, "sleep 0")
        follower.await_line(f"record {id}")
    nodes.kill()
    nodes.wiber("restore", "backup", "--replace")
    nodes.start()
    enqueue(nodes, "c", "sleep 0")
    follower.await_line("record c")
    assert follower.said("re") == ["cord a", "cord b", "started", "cord c"]
