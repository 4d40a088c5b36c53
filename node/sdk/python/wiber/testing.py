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
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NoReturn, cast
from unittest import mock

from .connections import cluster as clusters
from .connections.access import Access
from .forms import calls
from .forms.errors import JobCancelled, JobLost, Reject, WiberError
from .forms.message import JOB_NAME, TYPE, Message, decoded, encoded, new_id, notes_of, type_of
from .jobs.job import CURRENT, Job
from .jobs.step_requests import Find, ReadChildren, Report, StepRequest, Write
from .jobs.step_values import document_of, dump_by_class, value_of
from .messages import client as clients
from .messages.client import VARIABLES, Client, default_client
from .workers.tasks import Task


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
    """Starts a temporary cluster with `wiber up --temporary`. Inside the `with` block, `WIBER_ADDR` points to this
    cluster, so queues without an explicit client use it.

    With `exclusive`, every `Client` in this process uses the temporary cluster and ignores its own addresses.
    The fixtures set `exclusive`.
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
            only = functools.partial(clusters.Cluster, printed["WIBER_ADDR"].split(","), Access())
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
    """The captured jobs and messages, in the order they were enqueued."""

    def of(self, task: Task[..., Any]) -> list[dict[str, Any]]:
        """Returns the arguments of each job of this task, by name, as the function would get them."""
        own = [job for job in self if (job.queue, job.name) == (task.queue.name, task.name)]
        return [calls.load(task.name, task._codecs[0], job.data, vars(job).get("_notes"))[0] for job in own]

    def _drop(self, entry: Enqueued) -> None:
        self[:] = [other for other in self if other is not entry]

    def _add(self, message: Message) -> None:
        body = _body_fields(message.body)
        data = decoded(type_of(message.headers), body["text"], body.get("data"))
        options = {name: value for name, value in message._given.items() if name != "name"}
        self.append(entry := Enqueued(message.topic, message.headers.get(JOB_NAME), data, options))
        if notes := notes_of(message):
            vars(entry)["_notes"] = notes


class _NoCluster(clusters.Cluster):
    def __init__(self, captured: Captured, timeout: float) -> None:
        super().__init__([""], Access(), timeout)
        self.captured, self.capture = captured, captured._add

    async def retry(self, attempt: object) -> NoReturn:
        raise RuntimeError(
            "while enqueues are captured, no cluster is used and no job runs; use wiber_workers for that"
        )


@contextmanager
def capture() -> Iterator[Captured]:
    """Captures the jobs and messages that any thread enqueues or publishes inside the `with` block. Nothing is
    stored.

    A worker that starts inside the block receives no jobs. Any other call to a cluster raises an error.
    """
    captured = Captured()
    with mock.patch.object(clients, "stand_in", functools.partial(_NoCluster, captured)):
        yield captured


class MadeJob(Job):
    """A job from `make_job`."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        self.enqueued = Captured()
        """What the handler has passed to `job.enqueue` and `job.publish`, what its steps have enqueued, and its children."""
        self.steps: dict[str, Any] = {}
        """The values of the stored steps. A run adds its own, as JSON."""
        self.signals: dict[str, Any] = {}
        """What each wait returns: its data, or `None` for a timeout. Any other wait raises `Sleeping`."""
        self.children: dict[str, Sequence[Any]] = {}
        """For each join, the result or the exception of each child. Any other join raises `Sleeping`."""
        self.reported: list[Report] = []
        """The fraction and the text of each call of `progress`."""
        self._link = self._serve
        #: The steps that runs have stored, with their notes.
        self._written: dict[str, dict[str, Any]] = {}
        self._listed: dict[str, list[Message]] = {}
        #: The joins whose lists have ended, and those that a run has got past.
        self._sealed, self._complete = set[str](), set[str]()
        #: Where the messages of this run's finish are listed. A sleep drops them.
        self._of_finish: list[tuple[Captured, Enqueued]] = []

    def _begin_run(self) -> None:
        vars(self).pop("_passage", None)
        vars(self).pop("_finish", None)
        self._of_finish = []

    def _list(self, message: Message) -> list[tuple[Captured, Enqueued]]:
        cluster = default_client()._cluster if clients.stand_in else None
        lists = [self.enqueued, *([cluster.captured] if isinstance(cluster, _NoCluster) else [])]
        for captured in lists:
            captured._add(message)
        return [(captured, captured[-1]) for captured in lists]

    def _add_to_finish(self, message: Message) -> None:
        super()._add_to_finish(message)
        self._of_finish += self._list(message)

    def _report(self, fraction: float, text: str | None) -> None:
        self.reported.append((fraction, text))

    async def _serve(self, request: StepRequest) -> Any:
        match request:
            case Find("step", name) if name in self.steps:
                if name in self._written and value_of(self._written[name]) == self.steps[name]:
                    return self._written[name]
                return document_of(dump_by_class(f"the step {name}", self.steps[name]))
            case Find("wait", name) if name in self.signals:
                self._ensure_passage().warn_of_caught(name)
                state = "timed_out" if self.signals[name] is None else "done"
                return {"state": state, **document_of(dump_by_class(f"the signal {name}", self.signals[name]))}
            case Find("join", name) if name in self._complete:
                states = [child["state"] for child in self._children_of(name)]
                ended = {state: states.count(state) for state in ("done", "dead", "cancelled", "lost")}
                return {"children": {"total": len(states), "open": states.count("waiting"), **ended}}
            case ReadChildren(name):
                return {"children": self._children_of(name), "next": None}
            case Write():
                if self._store(request):
                    return "stored"
                for captured, entry in self._of_finish:
                    captured._drop(entry)
                return "sleeping"
        return None

    def _store(self, write: Write) -> bool:
        """Stores in memory what a handler has sent: a step, a wait for a signal, or a batch of child jobs. Returns
        true if the handler continues, and false if the job goes to sleep.
        """
        if write.kind == "join":
            return self._store_piece(write)
        if write.value:
            self._written[write.name] = document_of(write.value)
            self.steps[write.name] = value_of(self._written[write.name])
        for message in write.messages:
            self._list(message)
        return write.kind == "step"

    def _store_piece(self, write: Write) -> bool:
        listed, position = self._listed.setdefault(write.name, []), cast(int, write.options["from"])
        other = Reject(f"other_children the join {write.name!r} lists other children than in an earlier run")
        for at, child in enumerate(write.messages, position):
            if at == len(listed) and write.name not in self._sealed:
                listed.append(child)
                self._list(child)
            elif at >= len(listed) or _comparison_key(child) != _comparison_key(listed[at]):
                raise other
        if write.options["more"]:
            return True
        if position + len(write.messages) < len(listed):
            raise other
        self._sealed.add(write.name)
        if write.name in self.children or not (listed and write.may_sleep):
            self._complete.add(write.name)
        return write.name in self._complete

    def _children_of(self, join: str) -> list[dict[str, Any]]:
        listed, ends = self._listed[join], self.children.get(join)
        if ends is not None and len(ends) != len(listed):
            raise ValueError(f"the join {join!r} has {len(listed)} children, but the test gives {len(ends)} results")
        return [
            {
                "position": at,
                "queue": child.topic,
                "id": child.id or f"{join}-{at}",
                "name": child.headers.get(JOB_NAME),
            }
            | (_end_fields(ends[at]) if ends else {"state": "waiting"})
            for at, child in enumerate(listed)
        ]


def _comparison_key(child: Message) -> object:
    return child.topic, child.headers.get(JOB_NAME), child._given.get("key"), child.body


def _end_fields(end: Any) -> dict[str, Any]:
    if isinstance(end, JobCancelled | JobLost):
        return {"state": "lost" if isinstance(end, JobLost) else "cancelled"}
    if isinstance(end, BaseException):
        kind = type(end).__name__
        error = f"{kind}: {end}"
        return {"state": "dead", "error": error, "error_cause": error.partition("\n")[0], "error_kind": kind}
    sent = document_of(dump_by_class("the result of a child", end))
    return {
        "state": "done",
        "result_type": sent["content_type"],
        "result": sent.get("text"),
        "result_base64": sent.get("base64"),
    }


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
    steps: Mapping[str, Any] | None = None,
    signals: Mapping[str, Any] | None = None,
    children: Mapping[str, Sequence[Any]] | None = None,
) -> MadeJob:
    """Builds a job for a test. Pass it to a handler, a hook or `running`. The data is encoded and decoded as JSON,
    as for a real job.
    """
    kind, body = encoded(data, f"the data for {queue}")
    headers = {TYPE: kind, **({JOB_NAME: name} if name else {}), **(headers or {})}
    place = {"topic": queue, "offset": 1, "logical_time": 1, "corrected_ts": time.time()}
    own = {"id": id or new_id(), "key": key, "headers": headers, "delivery": attempt, "last": is_last_attempt}
    job = MadeJob({**place, **own, **_body_fields(body)})
    job.stopping = stopping
    job.steps, job.signals, job.children = dict(steps or {}), dict(signals or {}), dict(children or {})
    if stopped:
        job._stop(stopped)
    return job


@contextmanager
def running(job: MadeJob | None = None) -> Iterator[MadeJob]:
    """Makes `wiber.current_job()` return `job` inside the `with` block. The default is a new job on its first
    attempt. Each `with` block counts as a new run of the job.
    """
    token = CURRENT.set(job := job or make_job())
    job._begin_run()
    try:
        yield job
    finally:
        CURRENT.reset(token)
