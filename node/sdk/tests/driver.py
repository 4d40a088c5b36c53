"""The Python driver for the scenarios in `test_scenarios.py`. Uses the `async` API if its first argument is
`async`.
"""

import asyncio
import contextlib
import ctypes
import itertools
import sys
import threading
import time
from pathlib import Path

import wiber

jobs = wiber.Queue("jobs")
deferred: set[str] = set()


def say(*words: object) -> None:
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


def begin(job: wiber.Job) -> float:
    say("start", job.id, job.attempt)
    kind, ms = job.text.split()
    job.publish("effects", job.id, key=job.key)
    if kind == "fail" and job.attempt == 1:
        raise ValueError("the first attempt fails")
    if kind == "reject":
        raise wiber.Reject("hopeless")
    if kind == "defer" and job.id not in deferred:
        deferred.add(job.id)
        raise wiber.Defer(0.05)
    if kind == "block":
        # A call through `PyDLL` does not release the GIL, so this sleep blocks all other threads.
        ctypes.PyDLL(None).sleep(int(ms) // 1000)
    return int(ms) / 1000 if kind == "sleep" else 0


def plain(job: wiber.Job) -> str:
    try:
        job.sleep(begin(job))
    except wiber.WiberError as reason:
        say("stopped", job.id, type(reason).__name__)
        raise
    return f"did {job.id}"


async def awaited(job: wiber.Job) -> str:
    try:
        await asyncio.sleep(begin(job))
    except asyncio.CancelledError:
        say("stopped", job.id, type(job.stopped).__name__)
        raise
    return f"did {job.id}"


def produce(end: Path, is_async: bool) -> None:
    handles: list[wiber.JobHandle] = []
    for _ in itertools.takewhile(lambda _: not end.exists(), itertools.count()):
        number = len(handles)
        data, key = ("fail 0" if number % 7 == 0 else "sleep 5"), f"k{number % 4}"
        with contextlib.suppress(wiber.OutcomeUnknown, wiber.Unavailable):
            if is_async:
                handles.append(asyncio.run(jobs.aenqueue(data, id=number, key=key)))
            else:
                handles.append(jobs.enqueue(data, id=number, key=key))
        time.sleep(0.02)
    for handle in handles:
        say("result", asyncio.run(handle.aresult()) if is_async else handle.result())


def steer(go: Path) -> None:
    jobs.enqueue("sleep 0")
    # Give the client time to learn the other members.
    time.sleep(1)
    say("ready")
    while not go.exists():
        time.sleep(0.02)
    jobs.pause()
    jobs.resume()


def wait(id: str) -> None:
    # Give the client time to send its wait and to learn the other members.
    threading.Timer(1.5, say, ["ready"]).start()
    say("result", jobs.job(id).result(ahead=True))


def replace(name: str) -> None:
    first, kept = (jobs.enqueue("sleep 0", unique=name, delay=600) for _ in range(2))
    say("kept", str(kept.duplicate and kept.id == first.id).lower())
    last = jobs.enqueue("sleep 0", unique=name, on_duplicate="replace")
    try:
        first.result()
    except wiber.JobCancelled as error:
        say("replaced", str(error.successor == last.id).lower())
    say("result", last.result().replace(last.id, ""))
    say("cancelled", str(jobs.enqueue("sleep 0", unique=name, delay=600).cancel()).lower())


def follow(topic: str) -> None:
    records = wiber.Client().subscribe(topic, start="oldest")
    while True:
        try:
            for record in records:
                say("record", record.text)
        except wiber.Restarted:
            say("restarted")


if __name__ == "__main__":
    form, command, argument = sys.argv[1:]
    if command == "work":
        wiber.run(wiber.Worker(jobs, awaited if form == "async" else plain, concurrency=int(argument)))
    elif command == "produce":
        produce(Path(argument), form == "async")
    elif command == "steer":
        steer(Path(argument))
    else:
        {"wait": wait, "replace": replace, "follow": follow}[command](argument)
