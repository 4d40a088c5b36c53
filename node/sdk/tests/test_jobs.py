"""Tests job details, job names, waiting for jobs, and schedules. `jobs.test.mts` tests the same for TypeScript."""

import asyncio
import contextlib
import os
from typing import Any

import pytest
import wiber
from nodes import Nodes, wait_for


@pytest.fixture
def cluster(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> Nodes:
    nodes.start()
    nodes.ask("PUB t x")
    client = wiber.Client(nodes.addresses)
    monkeypatch.setattr("wiber.jobs.steering.default_client", lambda: client)
    return nodes


pytestmark = pytest.mark.usefixtures("cluster")


def test_a_record_has_each_attempt_with_its_worker_and_its_whole_error() -> None:
    queue, errors = wiber.Queue("q"), [KeyError("first " + "ü" * 500_000 + " last")]

    def handle(job: wiber.Job) -> object:
        if errors:
            raise errors.pop()
        return {"name": job.name}

    job = queue.enqueue([1], name="send mail", key="k", max_deliveries=1)
    with wiber.Worker(queue, handle), pytest.raises(wiber.JobFailed, match="(?s)Traceback.*first.*last") as failed:
        job.result(30)
    with wiber.Worker(queue, handle, name="second one", version="1.2"):
        assert (job.retry(), job.result(30), job.retry()) == (True, {"name": "send mail"}, False)
    record = job.get()
    assert record
    assert (record["state"], record["data"], record["result"]) == ("done", [1], {"name": "send mail"})
    first, second = record["attempts"]
    assert first["worker"].endswith(f":{os.getpid()}") and first["error_kind"] == failed.value.kind == "KeyError"
    assert (second["worker"], second["worker_version"], second["error"]) == ("second one", "1.2", None)
    assert first["worker"].startswith(f"{second['worker_host']}:")
    assert (queue.job("never").get(), wiber.Queue("none").job("never").state()) == (None, None)


@pytest.mark.parametrize("keep_result", [0, 60])
def test_a_job_enqueues_its_successor(keep_result: int) -> None:
    queue = wiber.Queue("q", keep_result=keep_result)
    with pytest.raises(TypeError, match="not True or False"):
        queue.enqueue(0, unique=False)
    first = queue.enqueue(0, unique="poll", delay=600)
    assert queue.client.batch([queue.message(unique="poll")]) == [wiber.Published(first.id, None, True)]
    second = queue.enqueue(3, unique="poll", on_duplicate="replace", delay=600, max_delay=0.5)
    with pytest.raises(wiber.JobCancelled) as cancelled:
        first.result(30)
    assert cancelled.value.successor == second.id
    with wiber.Worker(queue, lambda job: job.enqueue(queue, job.data - 1, unique="poll") if job.data else None):
        wait_for("the series", lambda: queue.counts()["done"] == 4)


def test_an_invalid_successor_makes_its_job_dead_at_once() -> None:
    queue, ordered = wiber.Queue("q", max_deliveries=2), wiber.Queue("ordered", order="key")
    job, worker = queue.enqueue(), wiber.Worker(queue, lambda job: job.enqueue(ordered, key="k", priority=1))
    with worker, pytest.raises(wiber.JobFailed, match="bad_priority"):
        job.result(30)
    record = job.get()
    assert record and len(record["attempts"]) == 1


def test_many_jobs_pass_a_duplicate_that_refuses_a_batch() -> None:
    queue = wiber.Queue("q")
    known, twice = queue.message("a", id="known"), queue.message(id="twice")
    assert [queue.enqueue("a", id="known").duplicate for _ in range(2)] == [False, True]
    for other in queue.message(), twice:
        with pytest.raises(wiber.Conflict) as refused:
            queue.client.batch([other, known])
        assert refused.value.index == 1
    assert [job.offset for job in queue.client.batch([queue.message(), queue.message(id="b")])] == [2, 3]
    jobs = queue.enqueue_many([*range(1100), known, twice, twice, *[bytes(900_000)] * 3])
    assert [at for at, job in enumerate(jobs) if job.duplicate] == [1100, 1102]
    with pytest.raises(wiber.Conflict) as refused:
        queue.enqueue_many([*range(1001), queue.message("other", id="known")])
    assert (refused.value.index, len(refused.value.enqueued), queue.counts()["waiting"]) == (1001, 1000, 2107)


def test_jobs_are_searched_retried_and_cancelled_by_a_filter() -> None:
    queue = wiber.Queue("q")
    assert queue.search() == []
    queue.enqueue_many(range(1100), name="bulk")
    queue.enqueue("an invoice", id="later", name="mail", delay=600)
    assert [job["text"] for job in queue.search(name="bulk", limit=None)] == list(map(str, range(1099, -1, -1)))
    assert [(job["id"], job["state"]) for job in queue.search(find="INVOICE")] == [("later", "delayed")]
    with pytest.raises(ValueError, match="a value for each"):
        queue.cancel_matching(key=None)
    assert (queue.cancel_matching(name="bulk").count, queue.retry_matching(state="delayed").count) == (1100, 1)
    wait_for("the job is due", lambda: queue.counts()["waiting"] == 1)


def test_delayed_jobs_are_listed_dead_ones_retried_and_a_wait_can_come_first() -> None:
    async def main() -> None:
        waiting = asyncio.create_task(queue.job("a").aresult(30, ahead=True))
        with pytest.raises(wiber.TimedOut):
            await queue.job("a").aresult(0.3, ahead=True)
        await queue.aenqueue(id="a", name="mail")
        async with wiber.Worker(queue, lambda _: 1 / 0):
            with pytest.raises(wiber.JobFailed):
                await waiting

    queue = wiber.Queue("q", max_deliveries=1)
    asyncio.run(main())
    with wiber.Worker(queue, lambda job: job.name):
        assert wait_for("the dead letter", queue.job("a").retry) and queue.job("a").result(30) == "mail"
    queue.enqueue(id="later", delay=600)
    assert [job["id"] for job in queue.jobs("delayed")] == ["later"]


def test_ten_thousand_waits_share_a_client() -> None:
    async def main() -> list[Any]:
        jobs = await queue.aenqueue_many(range(10_000))
        ends = asyncio.gather(*(job.aresult(120) for job in jobs), return_exceptions=True)
        await asyncio.sleep(0)
        with pytest.raises(wiber.TimedOut):
            await jobs[0].aresult(0.1)
        await queue.acancel_matching(state="waiting")
        return await ends

    queue = wiber.Queue("q")
    assert set(map(type, asyncio.run(main()))) == {wiber.JobCancelled}


def test_a_schedule_belongs_to_its_queue() -> None:
    mails, reports = wiber.Queue("mails"), wiber.Queue("reports")
    mails.schedule("nightly", 7, cron="@yearly", job_name="the digest")
    reports.schedule("nightly", cron="@yearly")
    mails.pause_schedule("nightly")
    with wiber.Worker(mails, lambda job: [job.name, job.data]):
        assert mails.run_schedule("nightly").result(30) == ["the digest", 7]
    assert [(of["paused"], of["runs"][0]["state"]) for of in mails.schedules()] == [(True, "done")]
    mails.resume_schedule("nightly")
    reports.unschedule("nightly")
    listed = [(of["name"], of["job_name"], of["paused"]) for of in mails.schedules() + reports.schedules()]
    assert listed == [("nightly", "the digest", False)]


def test_a_deleted_or_restored_queue_comes_back_whole(cluster: Nodes) -> None:
    def is_whole() -> bool:
        return all(text in cluster.ask("QUEUES --name q")[0] for text in ('"retention":"done"', '"order":"key"'))

    cluster.wiber("backup", "backup")
    queue, first = wiber.Queue("q", order="key"), wiber.Queue("first")
    queue.enqueue()
    with wiber.Worker(first, lambda job: job.enqueue(queue)):
        for add in queue.enqueue, lambda: queue.client.batch([queue.message(id=1)]), lambda: first.enqueue().result(30):
            cluster.ask("TOPIC q --delete")
            add()
            assert is_whole()
    with wiber.Worker(queue, lambda _: None, cron="@yearly"):
        queue.enqueue().result(30)
        cluster.ask("TOPIC q --delete")
        wait_for("the queue after its deletion", lambda: is_whole() and queue.schedules())
        cluster.kill()
        cluster.wiber("restore", "backup", "--replace")
        cluster.start()
        wait_for("the queue after the restore", lambda: is_whole() and queue.schedules())


def test_a_worker_stops_although_its_join_swallows_a_cancellation(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = []

    async def join(*_: object) -> None:
        steps.append("connecting")
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.sleep(5)
        raise AssertionError("the worker goes on")

    monkeypatch.setattr("wiber.workers.shift.Shift._be_member", join)
    with wiber.Worker(wiber.Queue("q"), lambda _: None):
        wait_for("the join", lambda: steps)
