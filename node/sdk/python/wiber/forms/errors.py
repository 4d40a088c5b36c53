"""The library's errors, and the exceptions that a handler raises to retry, defer or reject its job."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from ..jobs.handle import JobHandle

Seconds = float | timedelta


def seconds(time: Seconds) -> float:
    try:
        number = time.total_seconds() if isinstance(time, timedelta) else float(time)
    except ValueError:
        raise ValueError(f"a time is a number of seconds or a timedelta, not {time!r}") from None
    if not 0 <= number < float("inf"):
        raise ValueError(f"a time is a number of seconds from 0 up, not {time!r}")
    return number


class WiberError(Exception):
    """The base of all errors."""

    #: After `enqueue_many`, the first jobs, which were stored before the error.
    enqueued: Sequence[JobHandle] = ()
    #: Whether a handler that lets it pass is dead, because another attempt would be in vain or would repeat a step.
    _is_final = False
    #: For the error of a child, the join that a retry of the parent must mend.
    _join: str | None = None


class Unavailable(WiberError):
    """No node has served the request in time. It has had no effect."""


class OutcomeUnknown(WiberError):
    """The request might have taken effect, or might take effect later. It is safe to repeat it with the same `ids`:
    the cluster stores each message only once.
    """

    ids: tuple[str, ...] = ()


class Refused(WiberError):
    """The cluster has refused the request, which has had no effect."""

    #: In a batch, the place of the message that is the cause.
    index: int | None = None

    @property
    def code(self) -> str:
        """The first word of the refusal, such as `too_large` or `topic_full`."""
        return str(self).split()[0].rstrip(":")


class Denied(Refused):
    """A password, a certificate or a right is missing or wrong."""


class Conflict(Refused):
    """The id was already used for a different message, or the `expect` or `expect_key` condition failed."""


class NotPermitted(Refused):
    """The person is blocked, is no participant of the room, or lacks a right in it."""


class UnknownSeen(Refused):
    """The cluster cannot tell whether a message with this `seen` is a repeat. Load the newest messages, and send it
    with the topic's newest offset if it is missing.
    """


class Restarted(WiberError):
    """The cluster was restored, or the topic's offsets have restarted at 1. The subscription can continue."""


class Skipped(WiberError):
    """Records were deleted before the subscription reached them. The subscription can go on."""


class JobFailed(WiberError):
    """The job is a dead letter. The text is its last error."""

    #: The kind of that error, such as `KeyError`, if the worker has named it.
    kind: str | None = None


class JobCancelled(WiberError):
    """The job was cancelled, replaced or purged."""

    #: The id of the job that has replaced it.
    successor: str | None = None


class JobLost(WiberError):
    """Outside a handler: the job was deleted because of a limit. Inside a handler: the job no longer belongs to
    this worker, and might be running elsewhere.
    """


class ResultMissing(WiberError):
    """The job is unknown or has ended, and its result is not stored."""


class TimedOut(WiberError, TimeoutError):
    """Outside a handler: waiting for a job timed out, but the job itself continues. Inside a handler: the job has
    run longer than `max_run`.
    """


class WorkerStopped(WiberError):
    """Raised in a handler when the worker is stopping and cannot wait any longer for the job. The job returns to
    the queue, and this attempt does not count.
    """


class JobCrashed(WiberError):
    """An attempt has ended without an answer: its process has died, or its worker was lost or frozen."""


class UnknownTask(WiberError):
    """The worker does not recognise the job's name or arguments. This attempt fails, so that a worker with newer
    code can receive the next attempt.
    """


class Retry(Exception):
    """Fails this attempt like any exception, and sets the delay of the next one."""

    def __init__(self, delay: Seconds, reason: str = "") -> None:
        super().__init__(reason)
        self.delay = seconds(delay)


class Defer(Exception):
    """Runs the job again after `delay`, without counting this attempt. `scope` selects what waits for the delay:
    only this job, its lane, or the whole queue.
    """

    def __init__(self, delay: Seconds, scope: Literal["job", "lane", "queue"] = "job") -> None:
        super().__init__(delay, scope)
        if scope not in ("job", "lane", "queue"):
            raise ValueError(f"the scope is job, lane or queue, not {scope!r}")
        self.delay, self.scope = seconds(delay), scope


class Reject(Exception):
    """Makes the job a dead letter now."""

    _is_final = True


class InvalidData(Reject):
    """The job's data does not match its task's annotations, or a step's value does not match its declared type."""


def of_other_version(text: str) -> InvalidData:
    """Returns an `InvalidData` that fails the attempt but does not make the job dead, because another version of
    the program might accept the data.
    """
    error = InvalidData(text)
    error._is_final = False
    return error


class TooLarge(Refused, Reject):
    """The call added nothing, because too much would have to be committed together with the job's end or the
    current step.

    If the handler does not catch this error, the job is dead at once.
    """

    _is_final = True


class Sleeping(BaseException):
    """Ends a handler's run when its job goes to sleep, for example to wait for a signal or for child jobs. It is
    not a failure, so do not swallow it.
    """
