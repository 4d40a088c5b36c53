"""A program whose values have long details. It runs unchanged on each release since 0.4.0.

The first argument names the function to run, and the second the kind of value.
"""

import logging
import os
import random
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from uuid import UUID

import pydantic
import wiber
from wiber import outbox


class Item(pydantic.BaseModel):
    count: int
    reserved: int = 0


Stock = dict[str, Item] | list[Item]
CHILDREN = 7
queue = wiber.Queue(os.environ.get("QUEUE", "stock"), backoff=[0.01], keep_done=float(os.environ.get("KEEP", "60")))


def by_id(count: int, seed: int = 0) -> dict[str, Item]:
    """Returns items whose details are long because of their keys."""
    dice = random.Random(seed)
    return {str(UUID(int=dice.getrandbits(128))): Item(count=3) for _ in range(count)}


def unlike(count: int, seed: int = 0) -> list[Item]:
    """Returns items whose details are long because they differ."""
    dice = random.Random(seed)
    return [Item(count=3) if dice.random() < 0.5 else Item(count=3, reserved=0) for _ in range(count)]


def unset(stock: Stock) -> int:
    items = stock.values() if isinstance(stock, dict) else stock
    return sum("reserved" not in item.model_fields_set for item in items)


def value(seed: int = 0) -> Stock:
    return by_id(400, seed) if sys.argv[2] == "dict" else unlike(3_000, seed)


@queue.task(name="update")
def update(stock: Stock) -> int:
    return len(stock)


@queue.task(name="nightly")
def nightly() -> int:
    job = wiber.current_job()
    size = len(job.step("fetch", value, returns=Stock))

    def children() -> Iterator[wiber.Message]:
        for number in range(CHILDREN):
            yield update.message(value(number + int(os.environ.get("SHIFT", "0"))))
            # This child fills a piece of the list, so that the pieces before it are stored.
            yield update.message({"x" * 400_000: Item(count=1, reserved=1)})
            if sys.argv[1] == "begin" and number == CHILDREN - 2:
                os._exit(0)

    return (sum(job.join("shops", children()).results()) - CHILDREN) // size


def begin() -> None:
    """Runs the parent until it has listed some of its children."""
    job = nightly.options(id="monday").enqueue()
    with wiber.Worker(queue, concurrency=4):
        try:
            print(job.result(120))
        except wiber.JobFailed as error:
            print(error)


def enqueue() -> None:
    jobs = [update.options(id="alone").enqueue(value())]
    jobs += queue.enqueue_many([update.options(id=f"many-{seed}").message(value(seed)) for seed in range(3)])
    jobs[0].signal("go", value())
    print(*{job.duplicate for job in jobs})


def relay() -> None:
    with closing(sqlite3.connect("outbox.db")) as tx:
        outbox.create_table(tx)
        with tx:
            for seed in range(2):
                update.options(id=f"row-{seed}", tx=tx).enqueue(value(seed))
        with outbox.Relay(lambda: sqlite3.connect("outbox.db")):
            while outbox.status(tx).waiting:
                time.sleep(0.02)
        print(*tx.execute("select count(*) from wiber_outbox where error is not null").fetchone())


if __name__ == "__main__":
    logging.disable()
    {"begin": begin, "go_on": begin, "enqueue": enqueue, "relay": relay}[sys.argv[1]]()
