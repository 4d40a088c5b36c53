"""One process of `./dev bench`. It either adds jobs one by one, or runs them in 64 threads. Prints the elapsed
seconds.
"""

import importlib
import itertools
import os
import sys
import threading
import time
from collections.abc import Callable

import wiber

CONCURRENCY = 64
TEXT = "x" * 254
system, address, task, count = sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])
numbers, times, has_ended = itertools.count(1), [time.monotonic()], threading.Event()

# The functions that add a job and that start the worker.
Library = tuple[Callable[[], object], Callable[[], object]]


def handle(text: str) -> None:
    assert text == TEXT
    number = next(numbers)
    if number == 1:
        times[0] = time.monotonic()
    if number == count:
        has_ended.set()


def of_wiber() -> Library:
    queue = wiber.Queue("python", client=wiber.Client(address), keep_done=0, keep_result=0)
    worker = queue.worker(concurrency=CONCURRENCY)(lambda job: handle(job.data))
    return lambda: queue.enqueue(TEXT), worker.__enter__


def of_celery() -> Library:
    app = importlib.import_module("celery").Celery(broker=f"redis://{address}")
    app.conf.update(task_acks_late=True, task_ignore_result=True)
    job = app.task(name="job")(handle)
    options = ["--quiet", "worker", "--pool=threads", f"--concurrency={CONCURRENCY}", "--without-mingle"]
    return lambda: job.delay(TEXT), lambda: app.worker_main([*options, "--without-gossip", "--without-heartbeat"])


def end() -> None:
    has_ended.wait()
    os.write(1, f"{time.monotonic() - times[0]}\n".encode())
    os._exit(0)


add, work = of_wiber() if system == "wiber" else of_celery()
if task == "add":
    times[0] = time.monotonic()
    for _ in range(count):
        add()
    print(time.monotonic() - times[0])
else:
    threading.Thread(target=end, daemon=True).start()
    work()
    threading.Event().wait(300)
    sys.exit("the jobs have not ended")
