"""Python's workers: processes, stopping, probes, and handlers that misbehave."""

import asyncio
import http.client
import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
import wiber
from conftest import Program, Start
from nodes import PATIENCE, Nodes, wait_for
from wiber.connections import threads
from wiber.workers.turns import Turns

APP = """
import asyncio, ctypes, logging, os, re, resource, signal, sys, time, wiber
logging.basicConfig(stream=sys.stdout, level="INFO", format="%(message)s")
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
queue, kept = wiber.Queue(os.environ["QUEUE"], max_deliveries=1), []
wiber.workers.shift._LEAVE_SECONDS = 600  # A stalled node must not cost an attempt.

def say(*words):
    os.write(1, " ".join(map(str, words)).encode() + b"\\n")

def until(condition):
    while not condition():
        time.sleep(0.02)

@queue.task(name="run", on_dead=lambda job, error: say("dead", type(error).__name__))
def run(code: str):
    say("start", os.getpid())
    return eval(code, {**globals(), "job": wiber.current_job()})

@queue.task(name="spin", max_run=0.2)
def spin():
    re.match("(a+)+$", "a" * 60 + "b")

@queue.task(name="linger")
async def linger():
    say("start", os.getpid())
    await asyncio.to_thread(time.sleep, 600)

queue.task(linger.function, name="overrun", max_run=0.2)
"""
OWN_PROGRAM = """
import atexit
from concurrent.futures import ThreadPoolExecutor
atexit.register(say, "exit function")
wiber.run(wiber.Worker(queue, concurrency=2), grace=0)
sys.exit(7)
"""
SLOW_CHILD = """
wiber.workers.processes._EXIT_SECONDS = 600
if os.environ.setdefault("PARENT", str(os.getpid())) != str(os.getpid()):
    say("importing")
    time.sleep(600)
"""
ASSIGNED = """
plain = wiber.Worker(queue, lambda job: [plain.concurrency, plain.max_run])
plain.concurrency = plain.max_run = 77
"""
SECOND_QUEUE = """
wiber.Queue(queue.name + "b", max_deliveries=1).task(run.function, name="run")
"""
SLOW_TASKS = """
wiber.workers.lease._STOP_SECONDS = 0.1
queue.task(run.function, name="limited", max_run=1)
queue.task(linger.function, name="awaiting", max_run=1)
"""
Work = Callable[..., Program]


@pytest.fixture
def queue(new_queue: str) -> wiber.Queue:
    return wiber.Queue(new_queue)


@pytest.fixture
def work(new_queue: str, start: Start, tmp_path: Path) -> Work:
    (tmp_path / "app.py").write_text(APP)
    return lambda *options, **variables: start(sys.executable, "-m", "wiber", "work", "app", *options, **variables)


def run(queue: wiber.Queue, code: str) -> wiber.JobHandle:
    return queue.enqueue({"code": code}, name="run")


def is_gone(pid: int | str) -> bool:
    state = os.popen(f"ps -o stat= -p {pid}").read().strip()
    return not state or state.startswith("Z")


def test_a_crash_or_a_kill_fails_only_its_own_job(queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    worker, bystander = work("--processes", "2"), run(queue, "until(lambda: os.path.exists('go')) or job.attempt")
    for job, cause in [
        (run(queue, "ctypes.string_at(0)"), "JobCrashed.*SIGSEGV"),
        (run(queue, "os.kill(os.getpid(), 9)"), "lack of memory"),
        (queue.enqueue(name="spin"), "more than 0.2 s"),
        (run(queue, "{}[1]"), "KeyError"),
    ]:
        with pytest.raises(wiber.JobFailed, match=cause):
            job.result(PATIENCE)
    (tmp_path / "go").touch()
    assert bystander.result(PATIENCE) == 1
    assert worker.said("dead") == ["JobCrashed", "JobCrashed", "KeyError"]
    run(queue, "job.enqueue(run.options(id='next').message('queue.counts()[\"dead\"]'))").result(PATIENCE)
    assert queue.job("next").result(PATIENCE) == 4


def test_the_threads_of_a_job_beyond_max_run_end_with_its_child(queue: wiber.Queue, work: Work) -> None:
    work("--processes=1")
    first = run(queue, "os.getpid()").result(PATIENCE)
    queue.enqueue(name="overrun")
    assert run(queue, "os.getpid()").result(PATIENCE) != first and is_gone(first)


@pytest.mark.parametrize("places", ["--concurrency=4", "--processes=4"])
def test_a_timeout_has_the_stack_of_its_handler(places: str, queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + SLOW_TASKS)
    work(places)
    codes = ["time.sleep(600)", "job.sleep(600)", *["ctypes.PyDLL(None).sleep(600)"] * ("processes" in places)]
    for job in *queue.enqueue_many(({"code": code} for code in codes), name="limited"), queue.enqueue(name="awaiting"):
        with pytest.raises(wiber.JobFailed, match=r"(?s)app.py.*(return eval|await asyncio.to_thread).*TimedOut"):
            job.result(PATIENCE)


def test_a_cancel_kills_the_child_only_if_it_asks_for_that(queue: wiber.Queue, work: Work) -> None:
    worker, job = (
        work("--processes=1"),
        run(queue, "until(lambda: job.stopped) or time.sleep(2) or say('on') or time.sleep(600)"),
    )
    child = worker.await_line("start")
    assert job.cancel()
    worker.await_line("on")
    assert job.cancel(kill=True)
    assert run(queue, "1").result(PATIENCE) == 1 and is_gone(child)
    assert (job.state(), worker.said("dead")) == ("cancelled", [])


def test_busy_children_leave_other_queues_to_other_workers(queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + SECOND_QUEUE)
    busy, other = work("--processes=1"), wiber.Queue(queue.name + "b")
    run(other, "1").result(PATIENCE)
    run(queue, "say('busy') or until(lambda: os.path.exists('go'))")
    busy.await_line("busy")
    job = run(other, "'busy'")
    with wiber.Worker(other, lambda job: job.attempt):
        assert job.result(PATIENCE) == 1
    assert (record := job.get()) and len(record["attempts"]) == 1
    (tmp_path / "go").touch()
    assert run(other, "2").result(PATIENCE) == 2


def test_busy_children_use_up_no_starts_of_a_rate(queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + SECOND_QUEUE.replace("max_deliveries=1", 'rate="4/24h"'))
    worker = work("--processes=2")
    for job in [
        run(queue, f"os.mkdir('{own}') or until(lambda: os.path.exists('{peer}'))") for own, peer in ("ab", "ba")
    ]:
        job.result(PATIENCE)
    run(other := wiber.Queue(queue.name + "b"), "1").result(PATIENCE)
    run(queue, "say('busy') or time.sleep(600)")
    worker.await_line("busy")
    jobs = other.enqueue_many([{"code": "time.sleep(1)"}] * 3, name="run")
    assert [job.result(PATIENCE) for job in jobs] == [None] * 3


def test_queues_take_turns_and_get_all_children_back(queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + SECOND_QUEUE)
    worker, other = work("--processes=2"), wiber.Queue(queue.name + "b")
    queue.enqueue_many([{"code": "time.sleep(0.3)"}] * 1000, name="run")
    worker.await_line("start")
    for job in [run(other, f"say('other', {at}) or time.sleep(0.2)") for at in range(4)]:
        job.result(PATIENCE)
    assert sorted(worker.said("other")) == list("0123")
    queue.cancel_matching(state="waiting")
    for own, peer in "ab", "ba":
        job = run(other, f"os.mkdir('{own}') or until(lambda: os.path.exists('{peer}'))")
    job.result(PATIENCE)


def test_another_worker_reports_a_job_that_has_died_with_its_worker(queue: wiber.Queue, work: Work) -> None:
    job, dead = run(queue, "os._exit(1)"), []
    assert work().await_end() == 1
    with wiber.Worker(queue, print, on_dead=lambda job, error: dead.append((job.id, job.name, job.data, type(error)))):
        wait_for("the hook", lambda: dead)
    assert dead == [(job.id, "run", {"code": "os._exit(1)"}, wiber.JobCrashed)]


def test_children_are_replaced_and_end_with_their_parent(queue: wiber.Queue, work: Work) -> None:
    worker = work("--processes=1", "--max-jobs-per-process=2", "--max-memory-per-process=150MB")
    for code in "1", "2", "kept.append(b'x' * 150_000_000)":
        run(queue, code).result(PATIENCE)
    run(queue, "say('asleep') or time.sleep(600)")
    worker.await_line("asleep")
    pids = worker.said("start")
    assert list(map(pids.index, pids)) == [0, 0, 2, 3]
    worker.process.kill()
    wait_for("the end of all children", lambda: all(map(is_gone, pids)))


def test_a_worker_ends_if_its_children_cannot_start(queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    worker = work("--processes=1", "--max-jobs-per-process=1")
    run(queue, "os.remove('app.py')").result(PATIENCE)
    job = run(queue, "1")
    assert worker.await_end() == 1
    with wiber.Worker(queue, lambda job: job.attempt):
        assert job.result(PATIENCE) == 1


@pytest.mark.parametrize("places", ["--concurrency=3", "--processes=3"])
def test_after_the_grace_time_jobs_go_back_with_their_attempt(places: str, queue: wiber.Queue, work: Work) -> None:
    worker = work(places, "--grace=3s")
    run(queue, "until(lambda: job.stopping) or say('stopping')")
    jobs = run(queue, "time.sleep(600)"), queue.enqueue(name="linger")
    wait_for("three jobs run", lambda: len(worker.said("start")) == 3)
    # Signal every process of the worker, as systemd does.
    for pid in dict.fromkeys([*map(int, worker.said("start")), worker.process.pid]):
        os.kill(pid, signal.SIGTERM)
    assert (worker.await_end(), worker.said("dead")) == (0, [])
    assert "" in worker.said("stopping") and all(map(is_gone, worker.said("start")))
    with wiber.Worker(queue, lambda job: job.attempt):
        assert [job.result(PATIENCE) for job in jobs] == [1, 1]


def test_a_signal_that_another_thread_gets_stops_the_worker(queue: wiber.Queue, work: Work) -> None:
    run(queue, "signal.raise_signal(signal.SIGTERM)")
    assert work().await_end() == 0


def test_pools_of_stopped_handlers_do_not_keep_a_program(queue: wiber.Queue, start: Start) -> None:
    program = start(sys.executable, "-c", APP + OWN_PROGRAM)
    queue.enqueue(name="linger")
    run(queue, "ThreadPoolExecutor().submit(lambda: say('start') or time.sleep(600)).result()")
    wait_for("both jobs and the pool run", lambda: len(program.said("start")) == 3)
    program.process.terminate()
    assert program.await_end() == 7 and program.said("exit function")


def test_a_stop_waits_for_no_child_that_still_starts(new_queue: str, start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + SLOW_CHILD)
    worker = start(sys.executable, "-m", "wiber", "work", "app", "--processes=1")
    worker.await_line("importing")
    worker.process.terminate()
    assert worker.await_end() == 0


def test_the_command_keeps_assigned_options(queue: wiber.Queue, start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + ASSIGNED)
    start(sys.executable, "-m", "wiber", "work", "app:plain", "--max-run=5m")
    assert queue.enqueue().result(PATIENCE) == [77, 300]


def test_probes_follow_an_outage_in_which_the_worker_can_stop(work: Work, nodes: Nodes) -> None:
    worker = work("--probe=127.0.0.1:0", WIBER_ADDR=nodes.addresses)
    port = int(worker.await_line("answering").split()[-1])

    def status(path: str) -> int:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.status

    wait_for("the start", lambda: status("/alive") == 200)
    assert (status("/ready"), status("/other")) == (503, 404)
    nodes.start()
    wait_for("the join", lambda: status("/ready") == 200)
    nodes.kill()
    wait_for("the loss", lambda: (status("/alive"), status("/ready")) == (200, 503))
    worker.process.terminate()
    assert worker.await_end() == 0


def test_a_client_moves_to_the_leader_unless_that_has_failed_it(nodes: Nodes) -> None:
    nodes.start()
    nodes.ask("PUB t x")

    def is_as_expected() -> bool:
        follower = nodes.addresses.split(",")[nodes.follower()]
        with wiber.Client(nodes.addresses, timeout=PATIENCE) as client:
            client.publish("t")
            cluster, reached = client._cluster, []
            for _ in range(2):
                cluster._next = follower
                reached.append(threads.submit(cluster.retry(cluster.open)).result().address)
                cluster.avoid(reached[-1])
        return reached[0] != follower == reached[1]

    # Retry, because an election can disturb an attempt.
    wait_for("a move, and then none", is_as_expected)


def test_reload_runs_new_code_also_after_a_syntax_error(queue: wiber.Queue, work: Work, tmp_path: Path) -> None:
    worker = work("--reload")
    first = run(queue, "os.getpid()").result(PATIENCE)
    (tmp_path / "app.py").write_text("open('broken', 'w'); exec('def')")
    wait_for("the broken start", (tmp_path / "broken").exists)
    (tmp_path / "new").write_text(APP + "kept.append('new')")
    (tmp_path / "new").replace(tmp_path / "app.py")
    assert run(queue, "kept").result(PATIENCE) == ["new"]
    worker.process.terminate()
    assert worker.await_end() == 0 and is_gone(first) and is_gone(worker.said("start")[-1])


def test_reload_names_the_cause_of_a_crash(start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text("import os; os.kill(os.getpid(), 9)")
    watcher = start("sh", "-c", 'exec "$0" -m wiber work app --reload 2>&1', sys.executable)
    assert "SIGKILL" in watcher.await_line("wiber: the worker")


def test_a_stuck_handler_keeps_its_key_but_not_its_place(new_queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wiber.workers.lease._STOP_SECONDS", 0.1)
    queue, release = wiber.Queue(new_queue, order="key", max_deliveries=1), threading.Event()
    stuck, look = queue.task(lambda: release.wait(), name="stuck", max_run=0.1), queue.task(lambda: release.is_set())
    jobs = [task.options(key=key).enqueue() for task, key in [(stuck, "a"), (look, "a"), (look, "b")]]
    with wiber.Worker(queue):
        assert jobs[2].result(PATIENCE) is False
        assert [job.state() for job in jobs[:2]] == ["running", "waiting"]
        release.set()
        assert jobs[1].result(PATIENCE) is True
        release.clear()
        stuck.options(key="a").enqueue()
        look.options(key="b").enqueue().result(PATIENCE)
    release.set()
    wait_for("both are dead", lambda: queue.counts()["dead"] == 2)


def test_without_an_order_a_stuck_handler_fails_at_once(new_queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wiber.workers.lease._STOP_SECONDS", 0.1)
    queue, release = wiber.Queue(new_queue, max_deliveries=1), threading.Event()
    with wiber.Worker(queue, lambda _: release.wait(), max_run=0.1), pytest.raises(wiber.JobFailed, match="more than"):
        queue.enqueue(key="a").result(PATIENCE)
    release.set()


def test_a_worker_goes_on_whatever_a_handler_does_to_its_loop(new_queue: str) -> None:
    abuses: list[Callable[[], object]] = [
        lambda: asyncio.get_running_loop().stop(),
        lambda: asyncio.get_running_loop().call_soon(sys.exit),
        lambda: [task.cancel() for task in asyncio.all_tasks()],
        sys.exit,
    ]

    async def handle(job: wiber.Job) -> int:
        if job.attempt == 1:
            abuses[job.data]()
        await asyncio.sleep(0.01)
        return job.attempt

    queue = wiber.Queue(new_queue, backoff=[0])
    with wiber.Worker(queue, handle):
        assert [queue.enqueue(at).result(PATIENCE) for at in range(len(abuses))] == [1, 1, 2, 2]


def test_a_worker_whose_loop_stays_blocked_ends(new_queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wiber.workers.lease._STOP_SECONDS", 0.5)
    queue, release = wiber.Queue(new_queue, max_deliveries=1), threading.Event()

    async def handle(_: wiber.Job) -> None:
        pass

    innocent = queue.enqueue()
    threads.loop(threads.HANDLERS).call_soon_threadsafe(release.wait, PATIENCE)
    with pytest.raises(wiber.WiberError, match="is blocked"), wiber.Worker(queue, handle, max_run=0.1) as worker:
        wait_for("the worker's end", lambda: not worker.alive)
    release.set()
    with wiber.Worker(queue, lambda job: job.attempt):
        assert innocent.result(PATIENCE) == 1


def test_a_handler_can_stop_its_own_worker(queue: wiber.Queue) -> None:
    worker: wiber.Worker = wiber.Worker(queue, lambda _: worker.stop())
    with worker:
        queue.enqueue().result(PATIENCE)
        wait_for("the worker's end", lambda: not worker.alive)


def test_an_outage_while_a_finish_declares_a_queue_costs_no_attempt(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    node, attempts = Nodes(tmp_path, 1), []
    client = wiber.Client(node.addresses, timeout=0.5)
    first, further = (wiber.Queue(name, client=client, ack_timeout=600) for name in ("first", "further"))

    def handle(job: wiber.Job) -> None:
        attempts.append(job.attempt)
        node.pause(0, len(attempts) == 1)
        job.enqueue(further)

    try:
        node.start()
        node.ask("QUEUE first")
        node.ask("PUBLISH first 1 --id a\nx")
        with wiber.Worker(first, handle):
            wait_for("the outage", lambda: "the end of the job a of first waits" in caplog.text)
            node.pause(0, False)
            wait_for("the end", lambda: node.jobs("first")["counts"]["done"])
        assert (attempts, node.jobs("further")["counts"]["waiting"]) == ([1], 1)
    finally:
        node.end()


def test_a_queue_of_short_jobs_gets_its_whole_limit_back_in_one_join(monkeypatch: pytest.MonkeyPatch) -> None:
    async def limit(pause: float, settings: dict[str, int]) -> int:
        turns = Turns(lambda: 1)
        for now in 10, 10 + pause:
            monkeypatch.setattr("wiber.workers.turns.threads", SimpleNamespace(now=lambda now=now: now))
            turns.note_free_child()
        return turns.limit(4, set(), settings)

    assert [asyncio.run(of) for of in (limit(0.05, {}), limit(5, {}), limit(0.05, {"lanes": 1}))] == [4, 1, 1]
