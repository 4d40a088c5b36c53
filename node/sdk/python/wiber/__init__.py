"""Job queues and a replicated log.

Each method that talks to the cluster has two forms: `enqueue` blocks, and `aenqueue` is awaited. Times are seconds or
`timedelta`.
"""

from . import outbox
from .children import Child, Children
from .client import Client, Published, default_client
from .errors import (
    Conflict,
    Defer,
    Denied,
    InvalidData,
    JobCancelled,
    JobCrashed,
    JobFailed,
    JobLost,
    OutcomeUnknown,
    Refused,
    Reject,
    Restarted,
    ResultMissing,
    Retry,
    Skipped,
    Sleeping,
    TimedOut,
    TooLarge,
    Unavailable,
    UnknownTask,
    WiberError,
    WorkerStopped,
)
from .handle import JobHandle
from .job import Job, current_job
from .message import JobOptions, Message, Record
from .middleware import Middleware, NewJob, use
from .people import conversation, user_token
from .queues import Queue
from .records import Attempt, JobRecord, JobSummary, Steered, StepRecord
from .runner import run
from .schedules import Schedule, ScheduleRun
from .subscription import Subscription
from .tasks import AsyncTask, Task, TaskCall, TaskOptions
from .worker import Worker, WorkerOptions

__all__ = [
    "AsyncTask",
    "Attempt",
    "Child",
    "Children",
    "Client",
    "Conflict",
    "Defer",
    "Denied",
    "InvalidData",
    "Job",
    "JobCancelled",
    "JobCrashed",
    "JobFailed",
    "JobHandle",
    "JobLost",
    "JobOptions",
    "JobRecord",
    "JobSummary",
    "Message",
    "Middleware",
    "NewJob",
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
    "Sleeping",
    "Steered",
    "StepRecord",
    "Subscription",
    "Task",
    "TaskCall",
    "TaskOptions",
    "TimedOut",
    "TooLarge",
    "Unavailable",
    "UnknownTask",
    "WiberError",
    "Worker",
    "WorkerOptions",
    "WorkerStopped",
    "conversation",
    "current_job",
    "default_client",
    "outbox",
    "run",
    "use",
    "user_token",
]
