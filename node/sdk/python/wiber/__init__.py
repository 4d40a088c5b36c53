"""Job queues and a replicated log.

Each method that talks to the cluster has two forms: `enqueue` blocks, and `aenqueue` is awaited. Times are seconds or
`timedelta`.
"""

from .client import Client, Published, default_client
from .errors import (
    Conflict,
    Defer,
    Denied,
    JobCancelled,
    JobFailed,
    JobLost,
    OutcomeUnknown,
    Refused,
    Reject,
    Restarted,
    ResultMissing,
    Retry,
    Skipped,
    TimedOut,
    Unavailable,
    WiberError,
)
from .handle import JobHandle
from .job import Job
from .message import Message, Record
from .queues import Queue
from .records import Attempt, JobRecord, JobSummary, Steered
from .schedules import Schedule, ScheduleRun
from .subscription import Subscription
from .worker import Worker, run

__all__ = [
    "Attempt",
    "Client",
    "Conflict",
    "Defer",
    "Denied",
    "Job",
    "JobCancelled",
    "JobFailed",
    "JobHandle",
    "JobLost",
    "JobRecord",
    "JobSummary",
    "Message",
    "OutcomeUnknown",
    "Published",
    "Queue",
    "Record",
    "Refused",
    "Reject",
    "Restarted",
    "ResultMissing",
    "Retry",
    "Schedule",
    "ScheduleRun",
    "Skipped",
    "Steered",
    "Subscription",
    "TimedOut",
    "Unavailable",
    "WiberError",
    "Worker",
    "default_client",
    "run",
]
