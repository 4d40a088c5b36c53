"""Converts between Django's tasks and task results on one side, and Wiber's jobs and job details on the other."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping
from datetime import datetime
from datetime import timezone as zones
from importlib import import_module
from typing import Any, TypeAlias

from django.apps import apps
from django.conf import settings
from django.utils import timezone

from ..forms.errors import InvalidData, UnknownTask
from ..forms.message import printable
from .api import InvalidTask, base, normalize_json

AnyTask: TypeAlias = "base.Task[..., Any]"
AnyResult: TypeAlias = "base.TaskResult[..., Any]"

#: The errors of the states in which no attempt need have failed. `refused` is a row that a relay has set aside.
_ENDS = {"cancelled": "wiber.JobCancelled", "lost": "wiber.JobLost", "refused": "wiber.Refused"}
_STATUS: dict[str, Any] = {
    "running": base.TaskResultStatus.RUNNING,
    "done": base.TaskResultStatus.SUCCESSFUL,
    **dict.fromkeys(["dead", *_ENDS], base.TaskResultStatus.FAILED),
}


def find_task(name: str | None) -> AnyTask:
    """Finds a task by its name. The name comes from the queue and is not trusted, so only modules of installed
    applications and modules called `tasks` are imported.
    """
    module, _, function = (name or "").rpartition(".")
    parts = module.split(".")
    is_plain = all(part.isidentifier() and not part.startswith("__") for part in parts)
    if is_plain and (module in sys.modules or "tasks" in parts or apps.get_containing_app_config(module)):
        try:
            if isinstance(task := getattr(import_module(module), function, None), base.Task):
                return task
        except ModuleNotFoundError as error:
            if not f"{module}.".startswith(f"{error.name}."):
                raise
    advice = "define it in the tasks.py of an installed application"
    raise UnknownTask(f"this program has no task {printable(str(name))}; {advice}")


def data_of(task: AnyTask, args: Iterable[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "args": normalize_json(args),
        "kwargs": normalize_json(kwargs),
        "priority": task.priority,
        "run_after": task.run_after and task.run_after.isoformat(),
    }


def now_ms() -> int:
    return int(timezone.now().timestamp() * 1000)


def result_of(backend: str, queue: str, task: AnyTask, record: Mapping[str, Any]) -> AnyResult:
    """Converts `record` to a Django task result. `record` is a `JobRecord`, which can be partial but must contain
    `id` and `data`.
    """
    data, attempts = record["data"] or {}, record.get("attempts", [])
    try:
        args, kwargs, run_after = list(data.get("args", [])), dict(data.get("kwargs", {})), data.get("run_after")
        enqueued_ms = int(data.get("enqueued_ms") or record.get("enqueued_ms") or 0)
        task = task.using(
            backend=backend,
            queue_name=queue,
            priority=data.get("priority"),
            run_after=run_after and datetime.fromisoformat(run_after),
        )
    except (AttributeError, TypeError, ValueError, InvalidTask) as error:
        raise InvalidData(f'the data of {task.module_path} is not {{"args": […], "kwargs": {{…}}}}: {error}') from None

    def date(ms: int | None) -> datetime | None:
        # The enqueue time comes from the producer's clock, which can be ahead of the cluster's. Make sure that no other
        # time is earlier.
        return (
            datetime.fromtimestamp(max(ms, enqueued_ms) / 1000, zones.utc if settings.USE_TZ else None) if ms else None
        )

    # Index the workers by attempt number, not by position in `attempts`. The two can differ: a deferred attempt repeats
    # its number, and a job with many attempts lists only its first and last attempts.
    workers = {attempt["attempt"]: attempt["worker"] for attempt in attempts}
    result: AnyResult = base.TaskResult(
        task=task,
        id=f"{queue}:{record['id']}",
        status=_STATUS.get(record.get("state", ""), base.TaskResultStatus.READY),
        enqueued_at=date(enqueued_ms),
        started_at=date(attempts[0]["started_ms"]) if attempts else None,
        last_attempted_at=date(attempts[-1]["started_ms"]) if attempts else None,
        finished_at=date(record.get("ended_ms")),
        args=args,
        kwargs=kwargs,
        backend=backend,
        errors=_errors_of(record),
        worker_ids=[workers.get(number + 1, "unknown") for number in range(max(workers, default=0))],
    )
    object.__setattr__(result, "_return_value", record.get("result"))
    return result


def _errors_of(record: Mapping[str, Any]) -> list[base.TaskError]:
    errors = []
    for attempt in record.get("attempts", []):
        outcome, kind = attempt.get("outcome"), attempt.get("error_kind") or ""
        if outcome in ("failed", "rejected", "other_children"):
            # A stored attempt can name one of the library's own errors by the path `wiber.errors`.
            path = re.sub(r"^wiber\.errors\.", "wiber.", kind) if "." in kind else "wiber.JobFailed"
            errors.append((path, attempt["error"] or outcome))
        elif outcome in ("timed_out", "worker_lost"):
            errors.append(("wiber.JobCrashed", f"the worker {attempt['worker']} has not answered: {outcome}"))
    if (state := record.get("state")) in _ENDS:
        errors.append((_ENDS[state], record["error"] if state == "refused" else f"the job was {state}"))
    if record.get("result_missing"):
        errors.append(("wiber.ResultMissing", record["result_missing"]))
    return [base.TaskError(exception_class_path=path, traceback=f"{text}\n") for path, text in errors]
