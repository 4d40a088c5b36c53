"""Enqueues Django's tasks, and reads their results."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import unquote

from django.db import connections

from ..errors import InvalidData, UnknownTask
from ..message import JOB_NAME, Message, decoded
from ..outbox.drivers import database_of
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
    """Returns a call of a Django task for `job.join` or `job.enqueue`. It has no time stamp, so it is the same in
    every run.
    """
    if not isinstance(backend := task.get_backend(), Backend):
        raise TypeError(f"the backend {task.backend!r} of {task.module_path} is not wiber.django.Backend")
    return backend.queue(task.queue_name).message(
        data_of(task, args, kwargs), name=task.module_path, priority=_priority_of(task), at=task.run_after
    )


class Backend(Entry, BaseTaskBackend):
    """Stores each task as a job in the queue of the same name. Its `OPTIONS` are:

    - `QUEUES`: the arguments of `wiber.Queue`, by the name of the queue. Default: none.
    - `OUTBOX`: `True` or the alias of a database, whose transactions the tasks then join. Default: `False`.
    - `OUTBOX_KEEP`: relayed rows stay so many seconds, for a restore of Wiber. Default: 0.
    - `CLIENT`: a `wiber.Client`. Default: the one that `WIBER_ADDR` names.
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
            # Use a random id, because an id may appear in a URL and must not reveal the next one. An outbox makes
            # random ids by itself.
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
        # Look in the outbox first. A row leaves the outbox only after its job is stored, so this order misses no job.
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
        # Query waiting and failed rows separately, so that each query uses its own index and skips the kept rows.
        half = "select options, body, error from wiber_outbox where queue = ? and job_id = ? and"
        query = f"{half} {WAITING} union all {half} error is not null"
        for options, body, error in database_of(connections[self.outbox]).run(query, queue, id, queue, id):
            if name := re.search(rf" --header {JOB_NAME}=(\S+)", options):
                data = decoded(None, bytes(body).decode(errors="replace"), None)
                state = "refused" if error else "waiting"
                return {"id": id, "name": unquote(name[1]), "data": data, "state": state, "error": error}
        return None
