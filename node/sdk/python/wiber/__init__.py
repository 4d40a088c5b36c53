"""Job queues and a replicated log.

Each method that talks to the cluster has two forms: `enqueue` blocks, and `aenqueue` is awaited. Times are seconds or
`timedelta`.
"""

import sys as _sys

if _sys.version_info < (3, 10):  # noqa: UP036
    raise ImportError(f"Wiber needs Python 3.10 or later, and {_sys.executable} is {_sys.version.split()[0]}.")

from . import outbox
from .forms.chat import (
    Amended,
    ChatMessage,
    Conversation,
    Erased,
    Imported,
    ImportMistake,
    LastMessage,
    MessagePage,
    Page,
    Participant,
    ParticipantPage,
    Reaction,
    Room,
    Sent,
    ShownMessage,
)
from .forms.errors import (
    Conflict,
    Defer,
    Denied,
    InvalidData,
    JobCancelled,
    JobCrashed,
    JobFailed,
    JobLost,
    NotPermitted,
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
    UnknownSeen,
    UnknownTask,
    WiberError,
    WorkerStopped,
)
from .forms.message import JobOptions, Message, Record
from .forms.records import Attempt, JobRecord, JobSummary, Steered, StepRecord
from .jobs.children import Child, Children
from .jobs.handle import JobHandle
from .jobs.job import Job, current_job
from .jobs.middleware import Middleware, NewJob, use
from .jobs.schedules import Schedule, ScheduleRun
from .messages.chat import Chat
from .messages.client import Client, Published, default_client
from .messages.people import conversation, user_token
from .messages.subscription import Subscription
from .workers.queues import Queue
from .workers.runner import run
from .workers.tasks import AsyncTask, Task, TaskCall, TaskOptions
from .workers.worker import Worker, WorkerOptions

__all__ = [
    "Amended",
    "AsyncTask",
    "Attempt",
    "Chat",
    "ChatMessage",
    "Child",
    "Children",
    "Client",
    "Conflict",
    "Conversation",
    "Defer",
    "Denied",
    "Erased",
    "ImportMistake",
    "Imported",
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
    "LastMessage",
    "Message",
    "MessagePage",
    "Middleware",
    "NewJob",
    "NotPermitted",
    "OutcomeUnknown",
    "Page",
    "Participant",
    "ParticipantPage",
    "Published",
    "Queue",
    "Reaction",
    "Record",
    "Refused",
    "Reject",
    "Restarted",
    "ResultMissing",
    "Retry",
    "Room",
    "Schedule",
    "ScheduleRun",
    "Sent",
    "ShownMessage",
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
    "UnknownSeen",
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

# Tracebacks and stored errors name an exception by the path that programs import.
for _public in map(globals().get, __all__):
    if isinstance(_public, type) and issubclass(_public, BaseException):
        _public.__module__ = __name__
