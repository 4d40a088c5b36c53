"""Tests refused steps, parents with dead children, and unique names with handlers that do not stop."""

import asyncio
import contextlib
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import wiber
from conftest import Start
from nodes import PATIENCE, Nodes, wait_for
from wiber.connections import threads
from wiber.connections.connection import Answer, Connection, NodeFailed
from wiber.testing import make_job, running
from wiber.workers.contact import Contact

APP = """
import asyncio, logging, os, sys, wiber
logging.basicConfig(stream=sys.stdout, format="%(message)s")
queue = wiber.Queue(os.environ["QUEUE"], backoff=[0])

@queue.task(name="charge")
async def charge(topic: str, expect: int | None = None):
    job = wiber.current_job()
    await job.astep("card", lambda: print("charged", flush=True) or job.publish(topic, "paid", expect=expect))

@queue.task(name="part")
def part():
    try:
        return os.stat("mended").st_size
    except OSError as error:
        raise wiber.Reject("no such address") from error

@queue.task(name="parent")
def parent():
    job = wiber.current_job()
    parts = job.join("the parts", [part.message()])
    job.step("later", lambda: None)
    return parts.results()

@queue.task(name="twins")
def twins():
    parts = wiber.Queue(f"{queue.name}-parts")
    return [of.results() for of in [wiber.current_job().join(name, [parts.message(id=name)]) for name in "ab"]]
"""
PLACES = pytest.mark.parametrize("places", ["--concurrency=1", "--processes=1"])


@pytest.fixture
def queue(new_queue: str, tmp_path: Path) -> wiber.Queue:
    (tmp_path / "app.py").write_text(APP)
    return wiber.Queue(new_queue, backoff=[0])


def test_a_step_leaves_out_only_the_messages_whose_ids_are_taken(
    queue: wiber.Queue, shared_node: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    topics = [f"{queue.name}-{name}" for name in ("new", "same", "other")]
    queue.client.publish(topics[1], "paid", id="7")
    queue.client.publish(topics[2], "ordered", id="7")

    def charge(job: wiber.Job) -> int:
        for topic in topics:
            job.publish(topic, "paid", id="7")
        return job.attempt

    with wiber.Worker(queue, lambda job: job.step("card", lambda: charge(job))):
        assert queue.enqueue().result(PATIENCE) == 1
    assert [of["text"] for topic in topics for of in shared_node.records(topic)] == ["paid", "paid", "ordered"]
    assert f"leaves out a message to {topics[2]}" in caplog.text


@PLACES
def test_a_refused_step_waits_or_is_dead(places: str, queue: wiber.Queue, shared_node: Nodes, start: Start) -> None:
    worker, topic = start(sys.executable, "-m", "wiber", "work", "app", places, "--grace=0s"), f"{queue.name}-full"
    with pytest.raises(wiber.JobFailed, match="offset_mismatch.*has run but is not stored"):
        queue.enqueue({"topic": topic, "expect": 9}, name="charge").result(PATIENCE)
    queue.client.publish(topic)
    shared_node.ask(f"TOPIC {topic} --set --max-records 1 --discard new")
    waiting, stopped = queue.enqueue_many([{"topic": topic}] * 2, name="charge")
    worker.await_line(f"the step 'card' of the job {waiting.id}")
    shared_node.ask(f"TOPIC {topic} --set --max-records 2")
    waiting.result(PATIENCE)
    worker.await_line(f"the step 'card' of the job {stopped.id}")
    worker.process.terminate()
    with pytest.raises(wiber.JobFailed, match="topic_full.*has run but is not stored"):
        stopped.result(PATIENCE)
    assert len(worker.said("charged")) == 3


@pytest.mark.parametrize("way", ["library", "inner", "node", "join", "retry", "mended"])
def test_a_wrapped_refusal_gets_no_further_attempt(queue: wiber.Queue, way: str) -> None:
    def charge(job: wiber.Job) -> None:
        with contextlib.suppress(*([ValueError] if way == "inner" else [])):
            job.enqueue(queue, key="k" * 300, priority=0 if way == "node" else 9)
            return
        raise OSError

    def handle(job: wiber.Job) -> None:
        if way == "join":
            job.join("parts", [queue.message(id="same")] * 2)
        with contextlib.suppress(ValueError, wiber.Refused):
            job.step("card", lambda: charge(job))
        if way == "mended":
            job.step("card", lambda: None)
        raise wiber.Retry(0) if way == "retry" else OSError()

    deaths = []
    with wiber.Worker(queue, handle, on_dead=lambda job, _: deaths.append(job.attempt)):
        queue.enqueue(max_deliveries=2)
        assert wait_for("the death", lambda: deaths) == [2 if way in ("retry", "mended") else 1]


def test_a_step_notices_a_full_disk_at_once(queue: wiber.Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    ask = Connection.ask

    async def refuse_steps(self: Connection, commands: bytes, count: int = 1) -> Answer:
        if commands.startswith(b"STEP "):
            raise NodeFailed("the leader's disk is full")
        return await ask(self, commands, count)

    monkeypatch.setattr(Connection, "ask", refuse_steps)
    worker = wiber.Worker(queue, lambda job: job.step("card", lambda: 1), max_run=1)
    with worker, pytest.raises(wiber.JobFailed, match="disk is full.*has run but is not stored"):
        queue.enqueue(max_deliveries=1).result(PATIENCE)


def test_a_deferral_drops_and_repeats_nothing_silently(
    queue: wiber.Queue, shared_node: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    def listed(job: wiber.Job) -> Iterator[wiber.Message]:
        job.publish(f"{queue.name}-listed")
        yield queue.message("child")

    def handle(job: wiber.Job) -> None:
        if job.data:
            return
        job.publish("repeated")
        job.join("parts", listed(job))
        with contextlib.suppress(ZeroDivisionError):
            job.step("card", lambda: (queue.enqueue(), 1 / 0))
        raise wiber.Defer(3600)

    with wiber.Worker(queue, handle):
        job = queue.enqueue()
        wait_for("the deferral", lambda: "drops the" in caplog.text and job.state() == "retrying")
    assert len(shared_node.records(f"{queue.name}-listed")) == 1
    assert f"drops the messages to {queue.name} " in caplog.text
    assert "'card', which will run again after the deferral" in caplog.text


@PLACES
def test_one_retry_mends_a_parent_and_its_child(places: str, queue: wiber.Queue, start: Start, tmp_path: Path) -> None:
    worker, parent = start(sys.executable, "-m", "wiber", "work", "app", places), queue.enqueue({}, name="parent")
    with pytest.raises(wiber.JobFailed, match="the child 0 .* is dead: wiber.*Reject: no such address$"):
        parent.result(PATIENCE)
    assert worker.await_line(f"the job {parent.id}").endswith("is dead after attempt 1")
    (tmp_path / "mended").touch()
    assert parent.retry() and parent.result(PATIENCE) == [0]


@pytest.mark.parametrize("way", ["cause", "retry", *(["group"] if sys.version_info >= (3, 11) else [])])
def test_only_retry_gives_the_parent_of_a_cancelled_child_another_attempt(queue: wiber.Queue, way: str) -> None:
    parts, attempts = wiber.Queue(f"{queue.name}-parts"), []

    async def handle(job: wiber.Job) -> None:
        children = await job.ajoin("parts", [parts.message(id="part")])
        attempts.append(job.attempt)
        if way == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(children.aresults())
        try:
            await children.aresults()
        except wiber.JobCancelled as error:
            raise (wiber.Retry(0) if way == "retry" else OSError()) from error

    with wiber.Worker(queue, handle):
        parent = queue.enqueue(max_deliveries=2)
        wait_for("the child", parts.job("part").cancel)
        wait_for("the parent's death", lambda: parent.state() == "dead")
    assert attempts == ([1, 2] if way == "retry" else [1])


@pytest.mark.parametrize("signals", [{}, {"shipped": True}])
def test_only_a_caught_step_that_runs_again_is_warned_of(
    signals: dict[str, bool], caplog: pytest.LogCaptureFixture
) -> None:
    def catch(name: str) -> None:
        with contextlib.suppress(ZeroDivisionError):
            job.step(name, lambda: 1 / 0)

    with running(make_job(signals=signals, name="a\nb")) as job, contextlib.suppress(wiber.Sleeping):
        catch("card")
        catch("repeated")
        job.step("repeated", lambda: catch("inner"))
        job.wait("shipped")
    [warning] = caplog.messages
    assert r"(a\nb) of test has caught the ZeroDivisionError of its step 'card', which will run again" in warning


@pytest.mark.parametrize("cause", ["cancel", "max_run", "to_thread"])
def test_a_handler_keeps_its_unique_name(new_queue: str, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wiber.workers.lease._STOP_SECONDS", 0.1)
    queue, release = wiber.Queue(new_queue, ack_timeout=2, max_deliveries=1), threading.Event()

    def handle(job: wiber.Job) -> object:
        if cause == "to_thread":
            return job.astep("slow", lambda: asyncio.to_thread(release.wait, job.data))
        return release.wait(job.data)

    with wiber.Worker(queue, handle, concurrency=2, max_run=0.5):
        first = queue.enqueue(PATIENCE, unique="u", delay=0.01)
        wait_for("the start", lambda: first.state() == "running")
        if cause == "cancel":
            first.cancel()
        second = queue.enqueue(0, unique="u", on_duplicate="replace")
        # Await a job with a 4 s delay, so that the first job's deadline passes.
        queue.enqueue(0, delay=4).result(PATIENCE)
        release.set()
        assert second.result(PATIENCE) is True


@pytest.mark.parametrize("event", ["cancel", "signal", "join"])
def test_a_sleeper_keeps_its_unique_name_until_its_handler_has_ended(queue: wiber.Queue, event: str) -> None:
    cleaning, cleaned = threading.Event(), threading.Event()

    def handle(job: wiber.Job) -> object:
        if not job.data:
            return cleaned.is_set()
        try:
            return job.join("parts", [queue.message(), queue.message()]).done if event == "join" else job.wait("go")
        finally:
            cleaning.set()
            cleaned.wait(PATIENCE)

    with wiber.Worker(queue, handle, concurrency=4):
        first = queue.enqueue(True, unique="u", max_deliveries=1)
        assert cleaning.wait(PATIENCE)
        second = queue.enqueue(unique="u", on_duplicate="replace")
        if event == "cancel":
            first.cancel()
        else:
            first.signal("go", 2)
        # Await a delayed job. If the cancellation has wrongly released `second`, then `second` runs during this delay,
        # before the cleanup ends.
        queue.enqueue(delay=0.2).result(PATIENCE)
        cleaned.set()
        assert second.result(PATIENCE) is True
        assert event == "cancel" or first.result(PATIENCE) == 2


@PLACES
def test_one_retry_mends_two_joins(places: str, queue: wiber.Queue, start: Start) -> None:
    worker, parts = start(sys.executable, "-m", "wiber", "work", "app", places), wiber.Queue(f"{queue.name}-parts")
    parent = queue.enqueue({}, name="twins", unique="u")
    for name in "ab":
        wait_for("the child", parts.job(name).cancel)
    wait_for("the parent's death", lambda: parent.state() == "dead")
    with wiber.Worker(parts, lambda job: job.id):
        assert parent.retry() and parent.result(PATIENCE) == [["a"], ["b"]]
    assert len(worker.said(f"the job {parent.id}")) == 1


def test_a_queue_is_not_moved_under_a_unique_job(queue: wiber.Queue) -> None:
    seek = f"GROUP {queue.name} workers --seek 9\n".encode()
    worker = wiber.Worker(queue, lambda _: threads.submit(queue.client._cluster.ask(seek)).result())
    with worker, pytest.raises(wiber.JobFailed, match="bad_settings jobs with unique names are running"):
        queue.enqueue(unique="u", max_deliveries=1).result(PATIENCE)


def test_a_worker_confirms_a_job_after_a_suspend(queue: wiber.Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    ask, verbs, suspends = Connection.ask, [], [0]

    async def note_verb(self: Connection, commands: bytes, count: int = 1) -> Answer:
        verbs.append(commands.split()[0])
        return await ask(self, commands, count)

    def take_after_suspend(self: Contact) -> None:
        suspends.append(3600)

    monkeypatch.setattr(Connection, "ask", note_verb)
    monkeypatch.setattr(Contact, "confirm", take_after_suspend)
    monkeypatch.setattr("wiber.workers.contact._wall_clock", lambda: time.time() + sum(suspends), raising=False)
    with wiber.Worker(queue, lambda _: b"EXTEND" in verbs):
        assert queue.enqueue().result(PATIENCE)
