"""The program that `test_pairings.py` runs with each version of the Python library. It uses only the API of the
previous release.
"""

import asyncio
import contextlib
import itertools
import os
import sys
import time

import wiber

me, *libraries = sys.argv[1:]
queues = [wiber.Queue(name) for name in libraries]
tasks: list[asyncio.Task[None]] = []


def await_file(name: str) -> None:
    while not os.path.exists(name):
        time.sleep(0.05)


def handle(job: wiber.Job) -> object:
    while os.path.exists(f"hold-{job.data}"):
        job.sleep(0.05)
    if job.data % 4 == 3:
        raise wiber.Reject("hopeless")
    return None if job.data % 4 == 2 else {"id": job.id}


async def check(job: wiber.JobHandle) -> None:
    try:
        value = await job.aresult()
        outcome = "nothing" if value is None else value["id"]
    except wiber.WiberError as error:
        outcome = "dead" if isinstance(error, wiber.JobFailed) and "hopeless" in str(error) else repr(error)
    print("got", job.queue, job.id, outcome, flush=True)


async def produce() -> None:
    for number in itertools.count():
        await asyncio.to_thread(await_file, f"round-{number}")
        id, jobs = f"{me}.{number}", None
        while not jobs:
            with contextlib.suppress(wiber.OutcomeUnknown, wiber.Unavailable):
                stored = [await queue.aenqueue(number, id=id, delay=0.2 * (number % 3)) for queue in queues]
                await wiber.default_client().apublish("ids", id, id=id)
                jobs = stored
        tasks.extend(asyncio.create_task(check(job)) for job in jobs)


async def main() -> None:
    wiber.Worker(wiber.Queue(me), handle, concurrency=8).start()
    tasks.append(asyncio.create_task(produce()))
    async for record in await wiber.default_client().asubscribe("ids", start="oldest"):
        tasks.extend(asyncio.create_task(check(queue.job(record.text))) for queue in queues)


asyncio.run(main())
