"""Handlers with steps in unit tests, without a cluster."""

import asyncio
from collections.abc import Callable
from decimal import Decimal

import pytest
import wiber
from wiber.testing import Captured, make_job, running


def test_a_made_job_goes_through_its_runs(wiber_enqueued: Captured) -> None:
    queue = wiber.Queue("made")

    def handle(job: wiber.Job) -> object:
        job.enqueue(queue, "finish")
        job.step("mail", lambda: queue.enqueue("mail").queue)
        price = job.step("price", lambda: Decimal(0), returns=Decimal)
        parts = job.join("parts", map(queue.message, "ab"))
        job.progress(0.5, "packed")
        return price, [child.result or child.error for child in parts], job.wait("signed", 5)

    job = make_job(steps={"price": Decimal(7)})
    with running(job), pytest.raises(wiber.Sleeping, match="parts"):
        handle(job)
    for others in "a", "ba", "abc":
        with running(job), pytest.raises(wiber.Reject, match="other children"):
            job.join("parts", map(queue.message, others))
    job.children["parts"], job.signals["signed"] = [1, OSError("broken")], None
    with running(job):
        assert handle(job) == (7, [1, "OSError: broken"], None)
    assert [entry.data for entry in job.enqueued] == ["mail", "a", "b", "finish"] and wiber_enqueued == job.enqueued
    assert (job.steps["mail"], job.reported) == ("made", [(0.5, "packed")])


def test_a_wrong_call_says_what_to_do() -> None:
    job = make_job()
    assert asyncio.run(job.astep("once", lambda: asyncio.sleep(0, 1))) == 1
    calls: list[tuple[Callable[[], object], str]] = [
        (lambda: job.step("once", lambda: 2), "used twice"),
        (lambda: job.step("a", lambda: job.wait("b")), "before or after"),
        (lambda: job.step("a", lambda: asyncio.sleep(0)), "astep"),
        (lambda: job.step("a", 1), "lambda"),  # type: ignore[arg-type]
        (lambda: job.join("a", [wiber.Message("topic")]), "task.message"),
        (lambda: job.wait("a", 1e10), "3650 days"),
        (lambda: job.progress(50), "from 0 to 1"),
    ]
    for call, advice in calls:
        with pytest.raises((TypeError, ValueError, RuntimeError), match=advice):
            call()
