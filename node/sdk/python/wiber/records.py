"""The records of jobs, and the filters that select them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, TypedDict, cast

from .message import decoded, escaped, label, refuse_others, word

State = Literal["delayed", "waiting", "running", "retrying", "dead", "done", "cancelled", "lost"]
#: A job's record in the line protocol. It is empty for an unknown job.
JobFields = dict[str, Any]


class Attempt(TypedDict):
    """One run of a job. Times are milliseconds since the Unix epoch."""

    attempt: int
    worker: str
    worker_version: str | None
    started_ms: int
    #: `None` while the attempt runs, like `outcome`.
    ended_ms: int | None
    outcome: Literal["done", "failed", "rejected", "deferred", "timed_out", "worker_lost", "stopped"] | None
    error: str | None
    error_kind: str | None


class _JobFacts(TypedDict):
    id: str
    name: str | None
    #: `None` once the job's data has gone, like `text`.
    key: str | None
    text: str | None
    state: State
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


class JobSummary(_JobFacts):
    """A job in a list. `text`, `result` and `error` are cut to 200 characters, and the attempts lack their errors."""

    result: str | None


class JobRecord(_JobFacts):
    """All that the cluster knows of a job. Times are milliseconds since the Unix epoch."""

    #: The value that was enqueued.
    data: Any
    #: The value that the handler has returned.
    result: Any


class JobFilter(TypedDict, total=False):
    """A job must meet all conditions."""

    state: State | None
    name: str | None
    key: str | int | None
    #: The job's id, name, key, data, result or an error contains this text.
    find: str | None
    #: The job was enqueued at this date or later.
    since: datetime | None


@dataclass(frozen=True)
class Steered:
    """How many jobs were retried or cancelled. A dead job is `skipped` if another job has its unique name."""

    count: int
    skipped: int


@dataclass
class JobRef:
    """Names a job. Its serial and its offset hold only in `cluster`."""

    queue: str
    id: str
    cluster: str
    serial: int | None
    offset: int | None

    def words(self, cluster: str) -> str:
        """Returns the words that name the job in a command for this cluster."""
        # A handle from before log format 5 has only an offset. A node takes twice the offset as a serial.
        serial = self.serial or (self.offset and 2 * self.offset)
        return f"{self.queue} {self.id}" + (f" --serial {serial}" if serial and cluster == self.cluster else "")


def summary_of(job: JobFields) -> JobSummary:
    attempts = [{name: attempt.get(name) for name in Attempt.__annotations__} for attempt in job["attempts"]]
    return cast(JobSummary, {name: job.get(name) for name in JobSummary.__annotations__} | {"attempts": attempts})


def record_of(job: JobFields) -> JobRecord:
    def value(kind: str, text: str, binary: str) -> Any:
        try:
            return decoded(job.get(kind), job.get(text), job.get(binary))
        except ValueError:
            # A job that has failed for its broken JSON must still be shown.
            return job.get(text)

    data, result = value("content_type", "text", "base64"), value("result_type", "result", "result_base64")
    return {**summary_of(job), "data": data, "result": result}


def progress_of(job: JobFields) -> str:
    """Says how far a job is, for the message of a timeout."""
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
        "find": escaped(given.get("find"), "the text to find"),
        "since_ms": since and max(int(since.timestamp() * 1000), 0),
    }
