"""Tests the parts of the Python library that `test_scenarios.py` does not cover."""

import asyncio
import contextlib
import os
import signal
import sys
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import wiber
from conftest import Start
from nodes import SDK, Nodes, wait_for
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from test_scenarios import REPLACED
from wiber.testing import Cluster

VALUES = [{"a": [1, None, "ü\n"]}, "7", '{"text": 1}', "", b"\xff\x00\n", b"text", None, 0]


def test_data_and_results_keep_their_types(wiber_cluster: Cluster) -> None:
    echo = wiber.Queue("echo")
    with wiber.Worker(echo, lambda job: job.data):
        assert [echo.enqueue(value, key="a b\n%").result(30) for value in VALUES] == VALUES


def test_a_handle_tells_each_fate(wiber_cluster: Cluster) -> None:
    queue, runs = wiber.Queue("q", max_deliveries=2, backoff=[0]), []

    def handle(job: wiber.Job) -> object:
        runs.append(job.id)
        return {"odd": {1}, "huge": "x" * (2 << 20)}.get(job.data, job.data) or 1 / 0

    lost, waiting = queue.enqueue("x", ttl=0.01), queue.enqueue("x", id="waits")
    queue.enqueue("x", id="later", delay=timedelta(days=1))
    with pytest.raises(wiber.TimedOut, match="it is waiting"):
        waiting.result(1)
    assert [queue.job(id).cancel() for id in ("later", "later", "waits", "never")] == [True, True, True, False]
    wait_for("the time to live", lambda: lost.state() == "lost")
    with wiber.Worker(queue, handle):
        for job, error, text in [
            (lost, wiber.JobLost, "deleted"),
            (waiting, wiber.JobCancelled, "cancelled"),
            (queue.job("later"), wiber.JobCancelled, "cancelled"),
            (queue.job("never"), wiber.ResultMissing, "unknown"),
            (queue.enqueue("", id="fails"), wiber.JobFailed, "ZeroDivisionError"),
            (queue.enqueue("odd", id="odd"), wiber.ResultMissing, "not JSON serializable"),
            (queue.enqueue("huge", id="huge"), wiber.ResultMissing, "large"),
        ]:
            with pytest.raises(error, match=text):
                job.result(30)
        due = queue.enqueue("due", id="due", delay=0.2)
        assert (due.result(30), queue.job("due").result(30), due.cancel()) == ("due", "due", False)
    assert sorted(runs) == ["due", "fails", "fails", "huge", "odd"]


def test_further_jobs_declare_their_queue_and_an_id_is_stored_once(wiber_cluster: Cluster) -> None:
    first, second, third = map(wiber.Queue, ["first", "second", "third"])
    second.enqueue("other", id="once")

    def handle(job: wiber.Job) -> None:
        for queue in second, third:
            job.enqueue(queue, "x", id="once")

    with wiber.Worker(first, handle):
        assert [first.enqueue().result(30) for _ in range(2)] == [None, None]
    assert [queue.counts()["waiting"] for queue in (second, third)] == [1, 1]


def test_an_exception_that_counts_as_false_fails_its_job(wiber_cluster: Cluster) -> None:
    class NoErrors(Exception):
        def __len__(self) -> int:
            return 0

    def handle(_: wiber.Job) -> None:
        raise NoErrors

    queue = wiber.Queue("q", max_deliveries=1)
    with wiber.Worker(queue, handle), pytest.raises(wiber.JobFailed, match="NoErrors"):
        queue.enqueue().result(30)


def test_a_worker_without_its_event_loop_costs_no_attempt(
    wiber_cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def handle(job: wiber.Job) -> int:
        return job.attempt

    async def forget_it() -> None:
        worker.start()
        with pytest.raises(RuntimeError, match="async with"):
            worker.stop()

    queue = wiber.Queue("q")
    worker = wiber.Worker(queue, handle)
    asyncio.run(forget_it())
    job = queue.enqueue()
    wait_for("the worker stops", lambda: "is closed" in caplog.text)
    worker.stop()
    with worker:
        assert job.result(30) == 1


def test_a_cancelled_reader_loses_no_record_and_ends_with_its_client(wiber_cluster: Cluster) -> None:
    async def read() -> None:
        for number in range(200):
            publishing = asyncio.create_task(client.apublish("t", number))
            record = None
            while not record:
                with contextlib.suppress(asyncio.TimeoutError):
                    record = await asyncio.wait_for(records.anext(), 0.0002)
            assert (record.data, (await publishing).offset) == (number, number + 1)

    with wiber.Client() as client:
        records = client.subscribe("t")
        asyncio.run(asyncio.wait_for(read(), 60))
    assert records.next(30) is None


def test_a_job_that_runs_too_long_has_failed(wiber_cluster: Cluster) -> None:
    queue = wiber.Queue("q", max_deliveries=1)
    with (
        wiber.Worker(queue, lambda job: job.sleep(600), max_run=0.2),
        pytest.raises(wiber.JobFailed, match="more than"),
    ):
        queue.enqueue().result(30)


def test_lanes_limits_and_schedules(wiber_cluster: Cluster) -> None:
    queue = wiber.Queue("q", lanes=1, rate="100 / s", lane_max_running=2)
    queue.set_lane("b", paused=True, weight=3)
    wiber_cluster.client.batch([queue.message(key=f"{lane}.1") for lane in "ab"])
    assert [(lane["lane"], lane["why"]) for lane in queue.lanes()] == [("a", "no_worker"), ("b", "lane_paused")]
    queue.cancel_key("a.1")
    assert [job["key"] for job in queue.jobs("waiting")] == ["b.1"]
    queue.schedule("often", {"n": 1}, every=0.1)
    seen: list[Any] = []
    with wiber.Worker(queue, lambda job: seen.append(job.data)):
        assert wait_for("a run", lambda: seen)[0] == {"n": 1}
    for _ in range(2):
        queue.unschedule("often")
    with pytest.raises(wiber.Refused, match="a rate is"):
        wiber.Queue("q", rate="0/s").enqueue()


def test_the_log_with_ids_batches_and_keys(wiber_cluster: Cluster) -> None:
    client = wiber_cluster.client
    assert [client.publish("t", 1, id="a", key="k").offset for _ in range(2)] == [1, 1]
    for refused in [wiber.Message("t", 2, id="a"), wiber.Message("t", 1, id="a", key="k")]:
        with pytest.raises(wiber.Conflict):
            client.batch([wiber.Message("t", 0), refused])
    with pytest.raises(wiber.Conflict, match="key_mismatch 1"):
        client.publish("t", 2, key="k", expect_key=0)
    with pytest.raises(wiber.Refused, match="too_large"):
        client.publish("t", bytes(2 << 20))
    for first in 0, 1000:
        client.batch(wiber.Message("t", key, key=key) for key in range(first, first + 1000))
    client.publish("t", key="k", ends_key=True)
    assert {key: record.data for key, record in client.table("t").items()} == {str(key): key for key in range(2000)}
    assert (client.get("t", "k"), [record.data for record in client.read("t", start=3, limit=2)]) == (None, [1, 2])


def test_a_read_pages_backwards_over_gaps(nodes: Nodes) -> None:
    nodes.start()
    client = wiber.Client(nodes.addresses)
    nodes.ask("TOPIC t --create --keep-per-key 1")
    for key in "abxcxx":
        client.publish("t", key=key)
    for before, offsets in [(None, [4, 6]), (6, [2, 4]), (2, [1]), (1, []), (0, [])]:
        assert [record.offset for record in client.read("t", before=before, limit=2)] == offsets
    with pytest.raises(ValueError, match="only one"):
        client.read("t", start=1, before=2)


def test_a_subscription_resumes_and_tells_what_is_gone(nodes: Nodes) -> None:
    nodes.start()
    client, began = wiber.Client(nodes.addresses), datetime.now() - timedelta(minutes=1)
    client.batch(wiber.Message("a.b", number) for number in range(1, 101))
    with client.subscribe("a.*", start=began) as records:
        position = next(records).logical_time + 1
    with client.subscribe("a.*", start=position) as records:
        assert [next(records).data for _ in range(99)] == list(range(2, 101))
    nodes.ask("TOPIC a.b --purge --before 100")
    with client.subscribe("a.b", start=5) as records:
        with pytest.raises(wiber.Skipped):
            next(records)
        assert next(records).data == 100
        with pytest.raises(wiber.TimedOut):
            records.next(0.1)
        nodes.ask("TOPIC a.b --delete")
        nodes.ask("TOPIC a.b --create --from-one")
        client.publish("a.b", "again")
        with pytest.raises(wiber.Restarted):
            records.next(30)
        assert next(records).data == "again"
    assert list(records) == []


def test_async_code_runs_its_handlers_on_its_own_loop(wiber_cluster: Cluster) -> None:
    async def main() -> list[Any]:
        queue, loop = wiber.Queue("q"), asyncio.get_running_loop()

        async def handle(job: wiber.Job) -> Any:
            return asyncio.get_running_loop() is loop and job.data

        async with wiber.Worker(queue, handle, concurrency=8), wiber.Worker(queue, lambda job: handle(job)):
            jobs = await asyncio.gather(*map(queue.aenqueue, range(1, 300)))
            return await asyncio.gather(*(job.aresult(60) for job in jobs))

    assert asyncio.run(main()) == list(range(1, 300))


def test_a_request_without_an_answer_is_unknown_and_one_without_a_node_is_not(nodes: Nodes) -> None:
    client = wiber.Client(nodes.addresses, timeout=0.2)
    with pytest.raises(wiber.Unavailable, match="connection refused.*wiber up"):
        client.publish("t")
    nodes.start()
    nodes.ask("PUB t x")
    client = wiber.Client(nodes.addresses, timeout=3)
    client.publish("t")
    for at in range(3):
        nodes.pause(at, True)
    with pytest.raises(wiber.OutcomeUnknown) as unknown:
        client.publish("t", id="m")
    assert unknown.value.ids == ("m",)


@pytest.mark.parametrize(
    "options", [{"id": "a b"}, {"key": ""}, {"key": {}}, {"delay": -1}, {"headers": {"a\nb": ""}}, {"dely": 1}]
)
def test_wrong_options_reach_no_node(options: Any) -> None:
    with pytest.raises((ValueError, TypeError)):
        wiber.Message("t", **options)


def test_wrong_options_of_a_job_reach_no_node() -> None:
    wrong: dict[str, Any] = {"name": "a\n", "unique": "", "on_duplicate": "replace", "max_delay": 1, "priority": 3}
    for name, value in {**wrong, "max_deliveries": 0}.items():
        with pytest.raises(ValueError, match=name):
            wiber.Queue("q").message(**{name: value})


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_has_its_own_connections_and_ids(wiber_cluster: Cluster) -> None:
    queue = wiber.Queue("q")
    with wiber.Worker(queue, lambda _: os.getpid()):
        queue.enqueue().result(30)
        if not (child := os.fork()):
            os._exit(queue.enqueue().result(30) != os.getppid())
        assert (queue.enqueue().result(30), os.waitpid(child, 0)[1]) == (os.getpid(), 0)
    assert queue.counts()["done"] == 3


def test_a_child_does_not_hold_the_job_of_its_killed_worker(
    wiber_cluster: Cluster, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "app.py").write_text(
        "import os, time, wiber\n"
        "@wiber.Queue('q').worker\n"
        "def fork(job):\n"
        "    if child := os.fork(): print('child', child, flush=True)\n"
        "    time.sleep(120)\n"
    )
    queue, worker = wiber.Queue("q"), start(sys.executable, "-m", "wiber", "work", "app")
    job = queue.enqueue()
    child = int(worker.await_line("child"))
    worker.process.kill()
    try:
        with wiber.Worker(queue, lambda job: job.attempt):
            assert job.result(20) == 2
    finally:
        os.kill(child, signal.SIGKILL)


def test_the_trace_of_a_request_goes_on_in_its_job(wiber_cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # `set_tracer_provider` cannot be undone, so it would add spans to all later tests of this process.
    provider = TracerProvider()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    queue, traces = wiber.Queue("q"), []
    for _ in range(2):
        with trace.get_tracer("test").start_as_current_span("request") as span:
            job = queue.enqueue(id="the-same")
            traces.append(span.get_span_context().trace_id)
    with wiber.Worker(queue, lambda _: trace.get_current_span().get_span_context().trace_id):
        assert job.result(30) == traces[0]


def test_a_worker_warns_of_a_misread_schedule(wiber_cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    with wiber.Worker(wiber.Queue("q"), print, cron="*/90 * * * *"):
        wait_for("the warning", lambda: "the schedule q: the step of */90" in caplog.text)


def test_tls_and_users_in_both_libraries(nodes: Nodes, start: Start) -> None:
    nodes.wiber("certs")
    hashes = [nodes.wiber("certs", "--user", name).split("password_hash: ")[1].split()[0].strip(",") for name in "abc"]
    with nodes.config.open("a") as config:
        config.write(
            "tls: { dir: certs, trust_loopback: true }\nusers:\n"
            f"- {{ name: a, password_hash: {hashes[0]}, publish: ['>'], subscribe: ['>'], manage: ['>'] }}\n"
            f"- {{ name: b, password_hash: {hashes[1]}, publish: [effects, jobs], subscribe: [jobs] }}\n"
            f"- {{ name: c, password_hash: {hashes[2]}, publish: [jobs] }}\n"
        )
    nodes.start()
    ca, files = nodes.folder / "certs/ca.pem", [nodes.folder / f"certs/user-{name}.password" for name in "abc"]
    client = wiber.Client(nodes.addresses, tls=ca, user="a", password=files[0].read_text(), timeout=60)
    queue = wiber.Queue("jobs", client=client)
    queue.enqueue(id="later", delay=600)
    for id in "plain", "from-python", "from-typescript":
        client.publish("jobs", id=id, delay=600)
    with wiber.Client(nodes.addresses, tls=ca, user="b", password=files[1].read_text()) as colleague:
        theirs = wiber.Queue("jobs", client=colleague)
        assert theirs.job("plain").cancel()
        with pytest.raises(wiber.Denied):
            theirs.job("later").cancel()
    with wiber.Client(nodes.addresses, tls=ca, user="c", password=files[2].read_text()) as publisher:
        assert wiber.Queue("jobs", client=publisher).job("from-python").cancel()
    right = {"WIBER_ADDR": nodes.addresses, "WIBER_TLS_CA": str(ca), "WIBER_USER": "b"}
    right["WIBER_PASSWORD_FILE"] = str(files[1])
    only_publish = {**right, "WIBER_USER": "c", "WIBER_PASSWORD_FILE": str(files[2])}
    code = f"""new (require("{SDK}/typescript/dist/index.js").Queue)("jobs").job("from-typescript").cancel()
      .then((isCancelled) => console.log("cancelled", String(isCancelled)))"""
    assert start("node", "-e", code, **only_publish).await_line("cancelled") == "true"
    other = Nodes(nodes.folder / "other", 1, nodes.ports[0])
    other.wiber("certs")
    other.end()
    for driver in [sys.executable, str(SDK / "tests/driver.py"), "plain"], ["node", str(SDK / "build/driver.mjs")]:
        for name, value in [
            ("WIBER_PASSWORD_FILE", str(files[0])),
            ("WIBER_TLS_CA", str(other.folder / "certs/ca.pem")),
        ]:
            assert start(*driver, "work", "1", **{**right, name: value}).await_end() == 1
        worker = start(*driver, "work", "1", **right)
        producer = start(*driver, "replace", "u", **only_publish)
        assert (producer.await_end(), producer.said("")) == (0, REPLACED)
        worker.process.terminate()
        assert worker.await_end() == 0


def test_a_pattern_reports_a_purge_only_on_request(new_queue: str, shared_node: Nodes, start: Start) -> None:
    with wiber.Client() as client:
        for name in "ab":
            client.publish(f"{new_queue}.{name}", name)
        shared_node.ask(f"TOPIC {new_queue}.a --purge")
        silent, told = (client.subscribe(f"{new_queue}.*", start=1, deletions=asks) for asks in (False, True))
        with pytest.raises(wiber.Skipped):
            next(told)
        assert next(silent).data == next(told).data == "b"
    code = f"""new (require("{SDK}/typescript/dist/index.js").Client)()
      .subscribe("{new_queue}.*", {{ start: 1, deletions: true }})
      .then((records) => records.next()).catch((error) => console.log(error.name))"""
    start("node", "-e", code).await_line("Skipped")
