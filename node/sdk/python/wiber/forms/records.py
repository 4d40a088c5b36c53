"""The details of jobs, and the filters that select them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, TypedDict, cast

from .codec import type_with_notes
from .errors import JobCancelled, JobFailed, JobLost, ResultMissing
from .message import decoded, escaped, label, refuse_others, word

State = Literal["delayed", "waiting", "running", "retrying", "dead", "done", "cancelled", "lost"]
#: The state in a job's details. `State` counts a sleeping job as retrying.
Status = Literal[State, "sleeping"]
#: A job's details in the line protocol. They are empty for an unknown job.
JobFields = dict[str, Any]


class Attempt(TypedDict):
    """One run of a job. Times are milliseconds since the Unix epoch."""

    attempt: int
    worker: str
    worker_version: str | None
    worker_host: str | None
    started_ms: int
    #: `None` while the attempt runs, like `outcome`.
    ended_ms: int | None
    outcome: (
        Literal[
            "done", "failed", "rejected", "deferred", "timed_out", "worker_lost", "stopped", "slept", "other_children"
        ]
        | None
    )
    error: str | None
    error_kind: str | None


class Progress(TypedDict):
    """The last report of a job's handler."""

    fraction: float
    text: str | None


class StepSummary(TypedDict):
    """A summary of a step, which can also be waiting for a signal or for child jobs. The state `early` means that
    the signal arrived before the job began to wait for it.
    """

    name: str
    kind: Literal["step", "wait", "join"]
    state: Literal["done", "timed_out", "open", "early"]
    started_ms: int
    ended_ms: int | None
    #: The numbers of a join's children.
    children: dict[Literal["total", "open", "done", "dead", "cancelled", "lost"], int] | None


class StepRecord(StepSummary):
    """A step with its value, or a wait with its signal's data."""

    value: Any


class Parent(TypedDict):
    """The parent of a child job. `join` names the step in which the parent waits for its children, and `position`
    is this child's position among them.
    """

    queue: str
    id: str
    join: str
    position: int


class _JobFacts(TypedDict):
    id: str
    name: str | None
    #: `None` once the job's data has gone, like `text`.
    key: str | None
    text: str | None
    state: Status
    #: The first attempt and the last ten, oldest first.
    attempts: list[Attempt]
    #: Why a done job lacks its result.
    result_missing: str | None
    #: The last error of a job that is not done.
    error: str | None
    error_kind: str | None
    #: The id of the job that has replaced this one.
    successor: str | None
    offset: int | None
    priority: int | None
    max_deliveries: int | None
    unique: str | None
    user: str | None
    enqueued_ms: int | None
    due_ms: int | None
    ended_ms: int | None
    progress: Progress | None
    #: The wait or join of a sleeping job.
    sleeps_in: StepSummary | None


class JobSummary(_JobFacts):
    """A job as it appears in a list. `text`, `result` and `error` are truncated to 200 characters, and the attempts
    do not include their errors.
    """

    result: str | None


class JobRecord(_JobFacts):
    """The full record of a job. Times are milliseconds since the Unix epoch."""

    #: The value that was enqueued.
    data: Any
    #: The value that the handler has returned.
    result: Any
    steps: list[StepSummary]
    parent: Parent | None
    #: Why a job with steps does not get on, for example because its children's queue has no worker.
    held_up: str | None


class JobFilter(TypedDict, total=False):
    """Conditions for selecting jobs. A job matches only if it meets all of them."""

    state: Status | None
    name: str | None
    key: str | int | None
    #: The job has exactly this unique name. Dead and ended jobs match only if `state` asks for them.
    unique: str | int | None
    #: The job's id, name, key, data, result or an error contains this text.
    find: str | None
    #: The job was enqueued at this date or later.
    since: datetime | None


@dataclass(frozen=True)
class Steered:
    """The outcome of a bulk retry or cancellation. `count` is the number of jobs retried or cancelled. `skipped` is
    the number of dead jobs that were not retried because another job now has the same unique name.
    """

    count: int
    skipped: int


@dataclass
class JobRef:
    """Identifies a job. `serial` and `offset` are numbers that `cluster` gave the job, and mean nothing elsewhere."""

    queue: str
    id: str
    cluster: str
    serial: int | None
    offset: int | None

    def words(self, cluster: str, before_id: str = "") -> str:
        """Returns the command arguments that identify the job: its queue and id, plus `--serial` if the job belongs
        to `cluster`.
        """
        # The answer to `ENQUEUE --sole` has an offset but no serial number. For a job without a delay, the serial
        # number is twice the offset.
        serial = self.serial or (self.offset and 2 * self.offset)
        return f"{self.queue} {before_id}{self.id}" + (
            f" --serial {serial}" if serial and cluster == self.cluster else ""
        )


def _shaped(shape: type, fields: JobFields | None) -> Any:
    """Returns `fields` with exactly the keys of the `TypedDict` `shape`. A node omits fields that have no value, so
    missing keys are set to `None`.
    """
    return fields and {name: fields.get(name) for name in shape.__annotations__}


def _decoded_or_raw(fields: JobFields, kind: str = "content_type", text: str = "text", binary: str = "base64") -> Any:
    try:
        return decoded(fields.get(kind), fields.get(text), fields.get(binary))
    except ValueError:
        # The JSON is invalid, so return the raw text. A job that failed for this very reason must still be viewable.
        return fields.get(text)


def summary_of(job: JobFields) -> JobSummary:
    summary: JobSummary = _shaped(JobSummary, job)
    summary["attempts"] = [_shaped(Attempt, attempt) for attempt in job["attempts"]]
    summary["sleeps_in"] = _shaped(StepSummary, job.get("sleeps_in"))
    return summary


def record_of(job: JobFields) -> JobRecord:
    return {
        **summary_of(job),
        "data": _decoded_or_raw(job),
        "result": _decoded_or_raw(job, "result_type", "result", "result_base64"),
        "steps": [_shaped(StepSummary, step) for step in job.get("steps", ())],
        "parent": _shaped(Parent, job.get("parent")),
        "held_up": job.get("held_up"),
    }


def step_of(step: JobFields) -> StepRecord:
    return cast(StepRecord, _shaped(StepSummary, step) | {"value": _decoded_or_raw(step)})


def outcome_of(name: str, job: JobFields) -> Any:
    """Returns the result of an ended job, or raises an error that says why it has none."""
    state, successor = job.get("state"), job.get("successor")
    if state == "done" and not job.get("result_missing"):
        return decoded(job.get("result_type"), job.get("result"), job.get("result_base64"))
    if state == "done":
        raise ResultMissing(f"{name} is done, but has no result: {job['result_missing']}")
    if state == "dead":
        failed = JobFailed(f"{name} is dead: {job.get('error') or 'its workers have crashed or timed out'}")
        failed.kind = job.get("error_kind")
        raise failed
    if state == "cancelled":
        cancelled = JobCancelled(f"{name} was cancelled" + (f", and replaced by {successor}" if successor else ""))
        cancelled.successor = successor
        raise cancelled
    if state == "lost":
        raise JobLost(f"{name} was deleted before its end, by a limit or its time to live")
    raise ResultMissing(f"{name} is unknown or has ended, and its result has expired or was not kept")


def result_type_of(job: JobFields) -> str | None:
    """Returns the content type of a job's result, with all notes that a task needs to rebuild the result."""
    return type_with_notes(job.get("result_type"), job.get("result"), job.get("result_base64"))


def progress_of(job: JobFields) -> str:
    """Describes the job's state and last error, for use in a timeout message."""
    return f"it is {job.get('state', 'not stored')}" + (f" after {job['error']}" if job.get("error") else "")


def filter_options(given: JobFilter) -> dict[str, object]:
    refuse_others(given, JobFilter.__optional_keys__, "a filter")
    state, since = given.get("state"), given.get("since")
    if not (since is None or isinstance(since, datetime)):
        raise TypeError(f"since is a datetime, not {since!r}")
    return {
        "state": None if state is None else word(state, "a state"),
        "name": escaped(label(given.get("name"), "the name of a job"), "a name"),
        "key": escaped(given.get("key"), "a key"),
        "unique": escaped(given.get("unique"), "a unique name"),
        "find": escaped(given.get("find"), "the text to find"),
        "since_ms": since and max(int(since.timestamp() * 1000), 0),
    }
