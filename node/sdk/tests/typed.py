"""Checks the type annotations of tasks. Each line marked `type: ignore` must be a type error, because `mypy
--strict` reports unused ignores.
"""

from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from typing import Any

import wiber
from typing_extensions import assert_type

queue = wiber.Queue("typed")


@queue.task
def charge(user: int, at: datetime) -> Decimal:
    return Decimal(user + at.day)


@queue.task(max_deliveries=5, on_dead=lambda job, error: print(job.id, error))
async def greet(name: str) -> list[str]:
    return [name]


class Tenant(wiber.Middleware):
    def enqueue(self, job: wiber.NewJob) -> Iterator[None]:
        yield

    async def on_dead(self, job: wiber.Job, error: BaseException) -> None:
        pass


async def right(now: datetime, released: wiber.JobHandle) -> None:
    assert_type(charge(1, now), Decimal)
    assert_type(charge.enqueue(1, at=now), wiber.JobHandle[Decimal])
    assert_type(charge.options(delay=5).enqueue(1, now).result(), Decimal)
    assert_type(charge.job("a").result(), Decimal)
    assert_type(await greet("Ada"), list[str])
    assert_type(await (await greet.aenqueue("Ada")).aresult(), list[str])
    assert_type(released.result(), Any)
    assert_type(queue.counts()["dead"], int)
    wiber.run(wiber.Worker(queue, [charge, greet], concurrency=2), wiber.Worker(queue, lambda job: job.attempt))


async def steps(job: wiber.Job, now: datetime) -> None:
    assert_type(job.step("a", lambda: charge(1, now), returns=Decimal), Decimal)
    assert_type(await job.astep("b", lambda: greet("Ada")), list[str])
    assert_type(await job.astep("c", lambda: now.day), int)
    assert_type(job.wait("d", 5, returns=Decimal), Decimal | None)
    assert_type(await job.await_signal("e", returns=list[int]), list[int])
    assert_type(job.join("f", (charge.message(user, now) for user in range(3))).results(), list[Decimal])
    assert_type(await job.ajoin("g", [queue.message()]), wiber.Children[Any])
    assert_type(queue.counts(sleeping=True)["sleeping"], int)
    job.join("h", [greet.enqueue("Ada")])  # type: ignore[arg-type]


def wrong(now: datetime) -> None:
    charge.enqueue("1", now)  # type: ignore[arg-type]
    charge.enqueue(1)  # type: ignore[call-arg]
    greet.options(delay=5).message(name=1)  # type: ignore[arg-type]
    greet.options(delay="5s")  # type: ignore[arg-type]
    greet.enqueue("Ada").result().upper()  # type: ignore[attr-defined]
    wiber.Worker(queue, grace="5s")  # type: ignore[arg-type]
