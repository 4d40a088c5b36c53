"""Steps, waits, children and progress in Python's workers."""

import asyncio
import contextlib
import contextvars
import functools
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import wiber
from conftest import Start
from nodes import PATIENCE, Nodes, wait_for
from wiber.connections.connection import Answer, Connection, NodeFailed

APP = """
import os, time, wiber
queue = wiber.Queue(os.environ["QUEUE"], backoff=[0])

def say(text):
    os.write(1, f"{text}\\n".encode())

@queue.task
async def count(words: set[str]) -> int:
    return await wiber.current_job().astep("count", lambda: len(words))

@queue.task(name="parent")
def parent():
    job = wiber.current_job()
    job.step("charge", lambda: say("charge") or count.enqueue(set()).id)
    parts = job.join("parts", [count.message(set("abcdefgh"))] * 2)
    job.progress(1)
    return [parts.results(), job.wait("pause", 0.01)]

@queue.task(name="fickle", on_dead=lambda job, error: say(f"dead {error}"))
def fickle():
    wiber.current_job().join("parts", [count.message({str(time.time())})])
"""


@dataclass
class Charge:
    amount: Decimal


@pytest.fixture
def queue(new_queue: str) -> wiber.Queue:
    return wiber.Queue(new_queue, max_deliveries=2, backoff=[0])


@pytest.fixture
def other(new_queue: str) -> wiber.Queue:
    """A queue without a worker."""
    return wiber.Queue(f"{new_queue}-other")


def result_of(queue: wiber.Queue, handler: Callable[[wiber.Job], Any]) -> Any:
    with wiber.Worker(queue, handler, concurrency=2):
        return queue.enqueue().result(PATIENCE)


def record_of(job: wiber.JobHandle, state: str) -> wiber.JobRecord:
    return wait_for(state, lambda: record if (record := job.get()) and record["state"] == state else None)


def texts(queue: wiber.Queue) -> list[str]:
    return sorted(job["text"] or "" for job in queue.search())


def test_each_run_sees_the_same_values(queue: wiber.Queue) -> None:
    calls, seen = [], []

    def charge(amount: str) -> Charge:
        calls.append(amount)
        return Charge(Decimal(amount))

    def handle(job: wiber.Job) -> None:
        values = [job.step(f"{of!r} ü", lambda of=of: of) for of in (None, "", b"", b"\xff", "[1]", {1: (2,)})]  # type: ignore[misc]
        values.append(job.step("annotated", functools.partial(charge, "1.50")))
        values.append(job.step("named", lambda: [charge("2")], returns=list[Charge]))
        seen.append(values)
        assert job.attempt == 2

    result_of(queue, handle)
    assert seen == [[None, "", b"", b"\xff", "[1]", {"1": [2]}, Charge(Decimal("1.5")), [Charge(Decimal(2))]]] * 2
    assert calls == ["1.50", "2"]
    with pytest.raises(wiber.JobFailed, match="has run, but its value cannot be stored"):
        result_of(queue, lambda job: job.step("untyped", lambda: charge("3")))
    assert calls.count("3") == 1


def test_a_sleeper_is_shown_and_woken(queue: wiber.Queue) -> None:
    def handle(job: wiber.Job) -> object:
        job.progress(0.1)
        job.progress(0.5, "ä" * 200)
        values = [job.wait("early"), job.wait("empty"), job.wait("late", 0.01), job.wait("now", 0)]
        paid = job.wait("paid", returns=Charge)
        job.progress(1)
        return [*values, str(paid.amount), job.attempt]

    job = queue.enqueue()
    job.signal("early")
    job.signal("empty", "")
    with wiber.Worker(queue, handle):
        wait_for("the last wait", lambda: len(job.steps()) == 5)
        record = record_of(job, "sleeping")
        assert record["sleeps_in"] and record["sleeps_in"]["name"] == "paid"
        assert record["progress"] == {"fraction": 0.5, "text": "ä" * 128}
        assert (job.state(), queue.counts()["retrying"], len(queue.search(state="sleeping"))) == ("retrying", 1, 1)
        assert {state for state, count in queue.counts(sleeping=True).items() if count} == {"sleeping"}
        for refusing in job, queue.job("unknown"):
            with pytest.raises(wiber.Refused, match="signal_refused"):
                refusing.signal("late")
        job.signal("paid", Charge(Decimal("1.50")))
        assert job.result(PATIENCE) == [True, "", None, None, "1.50", 1]
    assert job.steps()[-1]["value"] == {"amount": "1.50"}
    assert record_of(job, "done")["progress"] == {"fraction": 1, "text": None}


def test_a_join_gives_every_end(queue: wiber.Queue, other: wiber.Queue) -> None:
    @queue.task
    def part(number: int) -> Charge:
        return Charge(1 / Decimal(number))

    @queue.task
    def parent() -> None:
        job = wiber.current_job()
        assert job.join("none", []).results() == []
        parts = job.join("parts", [part.message(2), part.message(0), other.message(id="idle")])
        job.wait("pause", 0.01)
        ends = [(child.state, child.result) for child in parts]
        assert ends == [("done", Charge(Decimal("0.5"))), ("dead", None), ("cancelled", None)]
        assert (len(parts), parts.done, parts.dead, parts.cancelled) == (3, 1, 1, 1)
        with pytest.raises(wiber.JobFailed, match="the child 1"):
            parts.results()
        with pytest.raises(wiber.Refused, match="step_refused"):
            job.join("delayed", [part.options(delay=5).message(1)])

    with wiber.Worker(queue):
        job = parent.enqueue()
        link = record_of(other.job("idle"), "waiting")["parent"]
        assert link == {"queue": queue.name, "id": job.id, "join": "parts", "position": 2}
        other.job("idle").cancel()
        job.result(PATIENCE)
    assert [child.error_kind for child in job.children("parts") or ()] == [None, "DivisionByZero", None]
    assert job.children("unknown") is None


def test_a_long_list_that_breaks_off_stores_each_child_once(queue: wiber.Queue, other: wiber.Queue) -> None:
    async def listed(job: wiber.Job) -> AsyncIterator[wiber.Message]:
        for number in range(1_100):
            assert number < 1_050 or job.attempt == 2
            yield other.message("x" * 800_000 if number > 1_096 else number)

    async def handle(job: wiber.Job) -> list[int]:
        return [child.position async for child in await job.ajoin("parts", listed(job), wait=False)]

    assert result_of(queue, handle) == list(range(1_100))
    assert other.counts()["waiting"] == 1_100


@pytest.mark.parametrize("loses_answers", [False, True])
def test_enqueues_are_stored_once(
    queue: wiber.Queue, other: wiber.Queue, loses_answers: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask, lost, sleeps = Connection.ask, set(), []

    async def lose_first_answer(self: Connection, commands: bytes, count: int = 1) -> Answer:
        answer = await ask(self, commands, count)
        if loses_answers and commands.startswith(b"STEP ") and commands not in lost:
            lost.add(commands)
            raise NodeFailed("no answer", may_be_done=True)
        return answer

    def outer(job: wiber.Job) -> str:
        job.step("inner", lambda: job.enqueue(other, "inner"))
        other.enqueue_many(["many"])
        with ThreadPoolExecutor() as pool:
            pool.submit(contextvars.copy_context().run, job.enqueue, other, "thread").result()
            assert "copy_context" in str(pool.submit(job.enqueue, other, "stray").exception())
        handle = other.enqueue("plain")
        with pytest.raises(RuntimeError, match="exists only when"):
            handle.result()
        assert job.attempt == 2
        return handle.id

    def handle(job: wiber.Job) -> str:
        job.enqueue(other, "finish")
        id = job.step("outer", lambda: outer(job))
        job.join("parts", [other.message("child")], wait=False)
        try:
            job.wait("pause")
        except BaseException as error:
            sleeps.append(type(error))
            queue.job(job.id).signal("pause")
            raise
        return id

    monkeypatch.setattr(Connection, "ask", lose_first_answer)
    assert other.job(result_of(queue, handle)).state() == "waiting"
    assert (texts(other), sleeps) == (["child", "finish", "inner", "many", "plain", "thread"], [wiber.Sleeping])


def test_a_job_that_wakes_before_the_answer_to_its_sleep_runs(
    queue: wiber.Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask, woken = Connection.ask, threading.Event()

    async def answer_late(self: Connection, commands: bytes, count: int = 1) -> Answer:
        answer = await ask(self, commands, count)
        if answer.lines == ['OK step "sleeping"']:
            await asyncio.to_thread(woken.wait, 2 * PATIENCE)
        return answer

    monkeypatch.setattr(Connection, "ask", answer_late)
    result_of(queue, lambda job: None if job.wait("pause", 0.01) else woken.set())
    assert woken.is_set()


@pytest.mark.parametrize("way", ["return", "raise", "step", "pass"])
def test_a_swallowed_sleep_is_reported(queue: wiber.Queue, way: str, caplog: pytest.LogCaptureFixture) -> None:
    seen = []

    class Watch(wiber.Middleware):
        def attempt(self, job: wiber.Job) -> Iterator[None]:
            try:
                yield
            except BaseException as error:
                seen.append(type(error))
                raise

    def handle(job: wiber.Job) -> object:
        with contextlib.suppress(Exception if way == "pass" else BaseException):
            return [job.wait("go"), job.attempt]
        assert way != "raise"
        return way == "step" and job.step("too early", lambda: seen.append(AssertionError))

    with contextlib.ExitStack() as stack, wiber.Worker(queue, handle):
        stack.callback(wiber.use(Watch()))
        record_of(job := queue.enqueue(), "sleeping")
        job.signal("go")
        assert job.result(PATIENCE) == [True, 1]
    assert (seen, caplog.text.count("has swallowed")) == ([wiber.Sleeping], way != "pass")


@pytest.mark.parametrize("way", ["gather", *(["TaskGroup"] if sys.version_info >= (3, 11) else [])])
def test_a_sleep_waits_for_the_steps_beside_it(queue: wiber.Queue, way: str, caplog: pytest.LogCaptureFixture) -> None:
    calls = []

    async def ask_for_reply() -> None:
        calls.append(attempt := wiber.current_job().attempt)
        await asyncio.sleep(0.1)
        assert attempt == 2

    async def handle(job: wiber.Job) -> None:
        works = job.await_signal("reply"), job.astep("ask", ask_for_reply)
        if way == "gather":
            await asyncio.gather(*works)
        else:
            async with asyncio.TaskGroup() as group:
                list(map(group.create_task, works))

    with wiber.Worker(queue, handle):
        job = queue.enqueue()
        assert [step["name"] for step in record_of(job, "sleeping")["steps"]] == ["ask", "reply"]
        job.signal("reply")
        job.result(PATIENCE)
    assert calls == [1, 2] and "swallowed" not in caplog.text


def test_a_failure_waits_for_the_steps_of_other_threads(queue: wiber.Queue) -> None:
    def handle(job: wiber.Job) -> int:
        begun = threading.Event()

        def slow() -> int:
            begun.set()
            job.sleep(0.2)
            return job.attempt

        stepping = pool.submit(job.step, "slow", slow)
        if job.attempt == 1 and begun.wait(PATIENCE):
            raise OSError
        return stepping.result()

    with ThreadPoolExecutor() as pool:
        assert result_of(queue, handle) == 1


@pytest.mark.parametrize("cause", [wiber.TimedOut, wiber.WorkerStopped, wiber.JobCancelled])
def test_a_stopped_run_begins_no_step(queue: wiber.Queue, cause: type, monkeypatch: pytest.MonkeyPatch) -> None:
    job, seen = queue.enqueue(max_deliveries=1), list[object]()

    def first(running: wiber.Job) -> None:
        if cause is wiber.JobCancelled:
            job.cancel()
        elif cause is wiber.TimedOut:
            running._stop(wiber.TimedOut())
        else:
            worker.stop(0)
            wait_for("the end of the grace time", lambda: running.stopped)

    def handle(running: wiber.Job) -> None:
        with contextlib.suppress(wiber.JobCancelled):
            running.step("first", lambda: first(running))
        try:
            running.step("second", lambda: seen.append("second"))
        finally:
            seen.append(sys.exc_info()[0])

    monkeypatch.setattr("wiber.workers.lease._SHORT_STOP_SECONDS", PATIENCE)
    monkeypatch.setattr("wiber.workers.shift._LEAVE_SECONDS", PATIENCE)
    with (worker := wiber.Worker(queue, handle)):
        assert wait_for("the handler's end", lambda: seen) == [cause]
    assert len(job.steps()) == (cause is not wiber.JobCancelled)


def test_a_run_whose_job_comes_back_sees_the_steps_of_others(queue: wiber.Queue, shared_node: Nodes) -> None:
    def lose_job() -> str:
        assert worker._shift
        [lease] = worker._shift.running
        shared_node.ask(f"STEP {queue.name} 6 --receipt {(old := lease.receipt)} --name first\ntheirs")
        shared_node.ask(f"STEP {queue.name} 6 --receipt {old} --name second\ntheirs")
        shared_node.ask(f"NACK {queue.name} workers --receipt {old} --delay 0")
        wait_for("the next delivery", lambda: lease.receipt != old)
        return "own"

    with (worker := wiber.Worker(queue, lambda job: [job.step("first", lose_job), job.step("second", lambda: 1 / 0)])):
        assert queue.enqueue().result(PATIENCE) == ["theirs", "theirs"]


def fill(job: wiber.Job, queue: wiber.Queue, sizes: list[int]) -> int:
    """For each size in turn, enqueues jobs of that size until `job.enqueue` raises `TooLarge`. Returns the number
    of jobs enqueued.
    """
    count = 0
    for size in sizes:
        with contextlib.suppress(wiber.TooLarge):
            for _ in range(2_000):
                job.enqueue(queue, "x" * size, key="ü", name="part")
                count += 1
    return count


@pytest.mark.parametrize("sizes", [[1], [(1 << 20) + 1, 1 << 19, 1 << 14, 1 << 9]])
def test_the_call_that_overfills_raises(queue: wiber.Queue, other: wiber.Queue, sizes: list[int]) -> None:
    def handle(job: wiber.Job) -> int:
        with pytest.raises(wiber.TooLarge, match="the value of"):
            job.step("large", lambda: bytes((1 << 20) + 1))
        return job.step("fill", lambda: fill(job, other, sizes)) + fill(job, other, sizes)

    assert result_of(queue, handle) == other.counts()["waiting"] > 100


@pytest.mark.parametrize("way", ["processes", "gevent"])
def test_steps_work_in_the_command(new_queue: str, way: str, start: Start, tmp_path: Path) -> None:
    patch = "from gevent import monkey; monkey.patch_all()" if way == "gevent" else ""
    (tmp_path / "app.py").write_text(patch + APP)
    worker = start(sys.executable, "-m", "wiber", "work", "app", "--concurrency=2" if patch else "--processes=2")
    queue = wiber.Queue(new_queue)
    job, fickle = queue.enqueue({}, name="parent"), queue.enqueue({}, name="fickle")
    assert job.result(PATIENCE) == [[8, 8], None]
    assert record_of(job, "done")["progress"] and worker.said("charge") == [""]
    assert "other children" in worker.await_line("dead") and record_of(fickle, "dead")


def test_a_timeout_can_be_the_time_until_a_date_that_has_passed(queue: wiber.Queue) -> None:
    assert result_of(queue, lambda job: [job.wait("a", -1), job.wait("b", timedelta(days=-1))]) == [None, None]
