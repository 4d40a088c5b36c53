"""Helpers for tests: jobs and enqueues without a cluster, and a private cluster.

With pytest, use the fixtures `wiber_enqueued`, `wiber_cluster` and `wiber_workers`.
"""

from __future__ import annotations

import base64
import functools
import os
import shutil
import subprocess
import sysconfig
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NoReturn
from unittest import mock

from . import client as clients
from . import cluster as clusters
from .client import VARIABLES, Client, default_client
from .errors import WiberError
from .job import CURRENT, Job
from .message import JOB_NAME, TYPE, Message, decoded, encoded, new_id, type_of
from .tasks import Task


@dataclass(frozen=True)
class Cluster:
    """Three nodes and a gateway."""

    client: Client
    addresses: str
    nats_url: str
    #: The page and the HTTP API.
    url: str


@contextmanager
def temporary_cluster(*, exclusive: bool = False) -> Iterator[Cluster]:
    """Runs `wiber up --temporary`. Meanwhile `WIBER_ADDR` names it, so queues without a client use it.

    If it is `exclusive`, as in the fixtures, every `Client` of this process uses it, whatever its addresses are.
    """
    program = shutil.which("wiber", path=sysconfig.get_path("scripts")) or shutil.which("wiber")
    if not program:
        raise WiberError("the program `wiber` is not in PATH; install the package wiber-server")
    command = [program, "up", "--temporary"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as up:
        try:
            printed = dict(text.strip().split("=", 1) for _, text in zip(range(3), up.stdout or (), strict=False))
            if "WIBER_URL" not in printed:
                raise WiberError("`wiber up --temporary` has failed; the cause is on stderr")
            only = functools.partial(clusters.Cluster, printed["WIBER_ADDR"].split(","), None, b"")
            with (
                mock.patch.dict(os.environ, {**dict.fromkeys(VARIABLES, ""), **printed}),
                mock.patch.object(clients, "stand_in", only if exclusive else None),
                default_client() as client,
            ):
                yield Cluster(client, printed["WIBER_ADDR"], printed["NATS_URL"], printed["WIBER_URL"])
        finally:
            up.terminate()


@dataclass(frozen=True)
class Enqueued:
    """A job or a message that would have been stored."""

    queue: str
    name: str | None
    data: Any
    """As it would arrive. For a task, its arguments by name, as JSON."""
    options: dict[str, Any] = field(default_factory=dict)
    """The options that were given, such as `delay`."""


class Captured(list[Enqueued]):
    """What was enqueued, in its order."""

    def of(self, task: Task[..., Any]) -> list[dict[str, Any]]:
        """Returns the arguments of each job of this task, by name, as the function would get them."""
        return [task._codecs[0].load(job.data) for job in self if (job.queue, job.name) == (task.queue.name, task.name)]

    def _add(self, message: Message) -> None:
        body = _body_fields(message.body)
        data = decoded(type_of(message.headers), body["text"], body.get("data"))
        options = {name: value for name, value in message._given.items() if name != "name"}
        self.append(Enqueued(message.topic, message.headers.get(JOB_NAME), data, options))


class _NoCluster(clusters.Cluster):
    def __init__(self, captured: Captured, timeout: float) -> None:
        super().__init__([""], None, b"", timeout)
        self.capture = captured._add

    async def retry(self, attempt: object) -> NoReturn:
        raise RuntimeError(
            "while enqueues are captured, no cluster is used and no job runs; use wiber_workers for that"
        )


@contextmanager
def capture() -> Iterator[Captured]:
    """Lists what any thread enqueues or publishes meanwhile, and stores nothing.

    A worker that starts meanwhile gets no jobs. Other calls to a cluster raise.
    """
    captured = Captured()
    with mock.patch.object(clients, "stand_in", functools.partial(_NoCluster, captured)):
        yield captured


class MadeJob(Job):
    """A job from `make_job`."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        self.enqueued = Captured()
        """What the handler has passed to `job.enqueue` and `job.publish`."""

    def _add(self, message: Message) -> None:
        self.enqueued._add(message)
        if clients.stand_in and (add := default_client()._cluster.capture):
            add(message)


def _body_fields(body: bytes) -> dict[str, str]:
    text = body.decode(errors="replace")
    return {"text": text} if text.encode() == body else {"text": text, "data": base64.b64encode(body).decode()}


def make_job(
    data: Any = None,
    *,
    queue: str = "test",
    id: str | None = None,
    key: str | None = None,
    name: str | None = None,
    headers: Mapping[str, str] | None = None,
    attempt: int = 1,
    is_last_attempt: bool = False,
    stopping: bool = False,
    stopped: WiberError | None = None,
) -> MadeJob:
    """Returns a job with these attributes, for a handler, a hook or `running`. Its data passes through JSON."""
    kind, body = encoded(data, f"the data for {queue}")
    headers = {TYPE: kind, **({JOB_NAME: name} if name else {}), **(headers or {})}
    place = {"topic": queue, "offset": 1, "logical_time": 1, "corrected_ts": time.time()}
    own = {"id": id or new_id(), "key": key, "headers": headers, "delivery": attempt, "last": is_last_attempt}
    job = MadeJob({**place, **own, **_body_fields(body)})
    job.stopping = stopping
    if stopped:
        job._stop(stopped)
    return job


@contextmanager
def running(job: MadeJob | None = None) -> Iterator[MadeJob]:
    """Meanwhile `wiber.current_job()` returns this job, or else a first attempt."""
    token = CURRENT.set(job := job or make_job())
    try:
        yield job
    finally:
        CURRENT.reset(token)
