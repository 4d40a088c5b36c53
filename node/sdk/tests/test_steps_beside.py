"""Tests a handler that makes other calls concurrently with a wait or a join (a wait for child jobs)."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator

import pytest
import wiber
from nodes import PATIENCE, wait_for
from wiber.testing import make_job

PARTS = wiber.Queue("parts")


@pytest.mark.parametrize("first", ["wait", "join"])
def test_all_children_are_stored_before_the_sleep(new_queue: str, first: str) -> None:
    queue, parts = wiber.Queue(new_queue), wiber.Queue(f"{new_queue}-parts")

    async def slowly() -> AsyncIterator[wiber.Message]:
        await asyncio.sleep(0.1)
        yield parts.message(2)

    async def handle(job: wiber.Job) -> object:
        sleeper = job.await_signal("a") if first == "wait" else job.ajoin("a", [parts.message(1)])
        detached = job.ajoin("c", [parts.message(3)], wait=False)
        _, joined, _ = await asyncio.gather(sleeper, job.ajoin("b", slowly()), detached)
        return await joined.aresults()

    with wiber.Worker(queue, handle):
        job = queue.enqueue()
        wait_for("the sleep", lambda: queue.search(state="sleeping"))
        assert len(parts.search()) == 2 + (first == "join")
        job.signal("a")
        with wiber.Worker(parts, lambda part: part.data):
            assert job.result(PATIENCE) == [2]


def test_a_branch_goes_on_to_its_next_step_before_the_sleep() -> None:
    job = make_job()

    async def branch() -> None:
        await job.astep("draft", lambda: asyncio.sleep(0.05))
        time.sleep(0.05)  # noqa: ASYNC251 - the code between two steps takes time
        await job.astep("send", lambda: 1)

    async def handle() -> None:
        await asyncio.gather(job.await_signal("reply"), branch())

    with pytest.raises(wiber.Sleeping):
        asyncio.run(handle())
    assert list(job.steps) == ["draft", "send"]


def test_a_sleep_does_not_hide_the_failure_of_a_join() -> None:
    async def broken() -> AsyncIterator[wiber.Message]:
        yield PARTS.message(await asyncio.sleep(0.05, 1))
        raise OSError

    async def handle(job: wiber.Job) -> list[type]:
        errors = await asyncio.gather(job.await_signal("a"), job.ajoin("b", broken()), return_exceptions=True)
        return [type(error) for error in errors]

    assert asyncio.run(handle(make_job())) == [RuntimeError, OSError]


def test_a_list_of_children_cannot_wait() -> None:
    job = make_job(signals={"a": 1})

    def children() -> Iterator[wiber.Message]:
        yield PARTS.message(job.wait("a"))

    with pytest.raises(RuntimeError, match="inside of the join 'b'"):
        job.join("b", children())


def test_a_step_that_holds_up_a_sleep_is_reported(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("wiber.jobs.passage._HELD_UP_SECONDS", 0.01)

    async def handle(job: wiber.Job) -> None:
        reply = asyncio.ensure_future(job.await_signal("reply"))
        step = asyncio.ensure_future(job.astep("read", lambda: reply))
        await asyncio.to_thread(wait_for, "the warning", lambda: "cannot sleep in 'reply'" in caplog.text)
        assert step.cancel()

    asyncio.run(handle(make_job()))
