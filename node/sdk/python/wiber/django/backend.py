"""Enqueues Django's tasks, and reads their results."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import unquote

from django.db import connections

from ..forms.errors import InvalidData, UnknownTask
from ..forms.message import JOB_NAME, Message, decoded
from ..jobs.outbox.drivers import database_of
from ..outbox.table import WAITING
from .api import BaseTaskBackend, InvalidTask, TaskResultDoesNotExist, signals
from .options import Entry, entries
from .results import AnyResult, AnyTask, data_of, find_task, now_ms, result_of

#: Django promises that the id of a result has fewer than 64 characters. It is `<queue>:<24 digits>`.
_QUEUE = r"[\w./:-]{1,38}"
#: The backends that allow any queue, each with a queue that a task has named.
NAMED_QUEUES: set[tuple[str, str]] = set()


def backends() -> list[Backend]:
    return [backend for backend in entries() if isinstance(backend, Backend)]


def _priority_of(task: AnyTask) -> int:
    return ((task.priority > 0) - (task.priority < 0)) * (2 if abs(task.priority) >= 50 else 1)


def message(task: AnyTask, /, *args: Any, **kwargs: Any) -> Message:
    """Returns the message for a call of a Django task, to pass to `job.join` or `job.enqueue`. The message has no
    timestamp, so every run of the handler builds the same message.
    """
    if not isinstance(backend := task.get_backend(), Backend):
        raise TypeError(f"the backend {task.backend!r} of {task.module_path} is not wiber.django.Backend")
    return backend.queue(task.queue_name).message(
        data_of(task, args, kwargs), name=task.module_path, priority=_priority_of(task), at=task.run_after
    )


class Backend(Entry, BaseTaskBackend):
    """Stores each task as a job in the Wiber queue with the same name as the task's queue. The backend's `OPTIONS`
    are:

    - `QUEUES`: maps a queue's name to its arguments for `wiber.Queue`. Default: none.
    - `OUTBOX`: `True` or a database alias. Tasks are then enqueued in that database's transactions. Default:
      `False`.
    - `OUTBOX_KEEP`: how many seconds relayed rows are kept, in case Wiber is restored from a backup. Default: 0.
    - `CLIENT`: a `wiber.Client`. Default: a client for `WIBER_ADDR`.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        BaseTaskBackend.__init__(self, alias, params)
        Entry.__init__(self, alias, params)

    def validate_task(self, task: AnyTask) -> None:
        super().validate_task(task)
        if not re.fullmatch(_QUEUE, task.queue_name):
            raise InvalidTask(
                f"The name of a queue has up to 38 letters, digits or . _ - : /, not {task.queue_name!r}."
            )
        if not self.queues:
            NAMED_QUEUES.add((self.alias, task.queue_name))

    def enqueue(self, task: AnyTask, args: Iterable[Any], kwargs: dict[str, Any]) -> Any:
        self.validate_task(task)
        data = data_of(task, args, kwargs) | {"enqueued_ms": now_ms()}
        job = self.queue(task.queue_name).enqueue(
            data,
            name=task.module_path,
            priority=_priority_of(task),
            at=task.run_after,
            # Use a random id: ids can appear in URLs, so they must not be predictable. The outbox generates its own
            # random ids.
            id=None if self.outbox else os.urandom(12).hex(),
            tx=connections[self.outbox] if self.outbox else None,
        )
        result = result_of(self.alias, task.queue_name, task, {"id": job.id, "data": data})
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> AnyResult:
        found = re.fullmatch(rf"({_QUEUE}):([!-9;-~]{{1,256}})", str(result_id))
        if not found or (self.queues and found[1] not in self.queues):
            raise TaskResultDoesNotExist(result_id)
        queue, id = found.groups()
        # Check the outbox first, then the cluster. A job leaves the outbox only after the cluster has stored it, so
        # this order cannot miss a job that is just being moved.
        record = self._unrelayed(queue, id) or self.queue(queue).job(id).get()
        if not record:
            raise TaskResultDoesNotExist(result_id)
        try:
            return result_of(self.alias, queue, find_task(record["name"]), record)
        except (UnknownTask, InvalidData) as error:
            raise TaskResultDoesNotExist(f"{result_id}: {error}") from None

    def _unrelayed(self, queue: str, id: str) -> Mapping[str, Any] | None:
        if not self.outbox:
            return None
        # Query waiting and failed rows separately, so that each query uses its own index and skips the rows that are
        # already relayed.
        half = "select options, body, error from wiber_outbox where queue = ? and job_id = ? and"
        query = f"{half} {WAITING} union all {half} error is not null"
        for options, body, error in database_of(connections[self.outbox]).run(query, queue, id, queue, id):
            if name := re.search(rf" --header {JOB_NAME}=(\S+)", options):
                data = decoded(None, bytes(body).decode(errors="replace"), None)
                state = "refused" if error else "waiting"
                return {"id": id, "name": unquote(name[1]), "data": data, "state": state, "error": error}
        return None
