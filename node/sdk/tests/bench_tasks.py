"""The benchmark behind `./dev bench tasks`. Compares two processes with one process, tasks with plain handlers, and
child jobs with plain jobs.

Each run fills a paused queue on a private node, and measures the time from resuming the queue until the last job
ends. The variants under comparison run alternately.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import wiber
from nodes import Nodes

plain, typed = wiber.Queue("plain"), wiber.Queue("typed")
#: A queue, the options of its worker, and a function that makes a job.
Rival = tuple[wiber.Queue, str, Callable[[], wiber.Message]]


@plain.worker
def handle(job: wiber.Job) -> int:
    return len(job.data["to"]) + sum(range(job.data["count"]))


@typed.task
def send(to: str, count: int) -> int:
    return len(to) + sum(range(count))


@typed.task
def parent(count: int) -> int:
    return wiber.current_job().join("all", (send.message(str(at), 1) for at in range(count))).done


@typed.task
def producer(count: int) -> str:
    return typed.enqueue_many(send.message(str(at), 1) for at in range(count))[-1].id


@contextmanager
def working(queue: wiber.Queue, option: str) -> Iterator[None]:
    command = [sys.executable, "-m", "wiber", "work", __file__, "--queues", queue.name, option]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as worker:
        try:
            yield
        finally:
            worker.terminate()


def rate(rival: Rival, count: int) -> float:
    queue, option, make = rival
    with working(queue, option):
        queue.enqueue_many([make()] * 4)[-1].result(60)
        queue.pause()
        jobs = queue.enqueue_many([make()] * count)
        began = time.monotonic()
        queue.resume()
        for job in jobs[-2:]:
            job.result(600)
        return count / (time.monotonic() - began)


def family_rates(count: int) -> list[float]:
    """Measures the jobs per second for child jobs, then for plain jobs. In both cases, a job on the worker enqueues
    them.

    The time for child jobs includes the second run of their parent, which lists them again.
    """
    with working(typed, "--concurrency=64"):
        parent.enqueue(4).result(60)
        began = time.monotonic()
        assert parent.enqueue(count).result(3_600) == count
        between = time.monotonic()
        typed.job(producer.enqueue(count).result(3_600)).result(3_600)
        return [count / (between - began), count / (time.monotonic() - between)]


def compare(title: str, rounds: int, count: int, *rivals: Rival) -> None:
    show(title, [[rate(rival, count) for rival in rivals] for _ in range(rounds)])


def show(title: str, rates: list[list[float]]) -> None:
    first, second = map(statistics.median, zip(*rates, strict=True))
    ratios = [one / other for one, other in rates]
    spread = f"{statistics.median(ratios):.2f} times ({min(ratios):.2f} to {max(ratios):.2f})"
    print(f"{title}: {first:,.1f} against {second:,.1f} jobs/s, {spread}", flush=True)


def main(rows: list[str]) -> None:
    if "processes" in rows:
        rivals = [(typed, f"--processes={size}", lambda: send.message("ada", 3_000_000)) for size in (2, 1)]
        compare("two processes against one", 3, 40, *rivals)
    if "tasks" in rows:
        of_task = typed, "--concurrency=64", lambda: send.message("ada", 1)
        of_handler = plain, "--concurrency=64", lambda: plain.message({"to": "ada", "count": 1})
        compare("a task against a plain handler", 7, 5_000, of_task, of_handler)
    for count in [int(row.partition("=")[2] or 100_000) for row in rows if row.startswith("children")]:
        show(f"one parent with {count:,} children against plain jobs", [family_rates(count) for _ in range(3)])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        node = Nodes(Path(folder), 1)
        try:
            node.start()
            os.environ["WIBER_ADDR"] = node.addresses
            main(sys.argv[1:] or ["processes", "tasks", "children"])
        finally:
            node.end()
