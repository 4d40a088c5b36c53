"""The worker that runs the Django tasks and the plain tasks of one queue."""

from __future__ import annotations

import asyncio
import functools
import inspect
import os
import socket
import sys
import traceback
from collections.abc import Callable
from typing import Any

from asgiref.sync import async_to_sync

from ..connections.cluster import log
from ..forms.errors import InvalidData, UnknownTask, WiberError
from ..jobs import middleware
from ..jobs.job import Job
from ..workers.worker import Worker
from .api import base, normalize_json, signals
from .backend import NAMED_QUEUES, Backend, backends
from .results import AnyResult, find_task, now_ms, result_of


class DjangoWorker(Worker):
    """Creates the worker for queue `name`. If the queue already has a `plain` worker, copies its tasks and options."""

    def __init__(self, backend: Backend, name: str, plain: Worker | None = None) -> None:
        queue = plain.queue if plain and name not in backend.queue_settings else backend.queue(name)
        super().__init__(queue, list((plain._tasks or {}).values()) if plain else [], **plain._options if plain else {})
        self._backend = backend

    def _check(self) -> None:
        if self._tasks:
            super()._check()

    def _kind_of(self, job: Job, error: BaseException) -> str:
        """Returns the dotted path of the error's class. Django uses the path to import the class."""
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        is_usable = path.isprintable() and len(path.encode()) <= 256
        return path if is_usable and not self._task_of(job) else super()._kind_of(job, error)

    def _route(self, job: Job) -> Any:
        record = self._record_of(job)
        result = self._result_of(job, record)
        signals.task_started.send(type(self._backend), task_result=result)
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        call = functools.partial(result.task.func, *context, *result.args, **result.kwargs)
        # Run an `async` task through `async_to_sync`, so that its queries run in this thread. The middleware manages
        # this thread's database connections.
        value = normalize_json(async_to_sync(_stoppable)(job, call) if inspect.iscoroutinefunction(call) else call())
        if not (job._passage and job._passage.exit):
            self._finish(job, {**record, "state": "done", "result": value})
        return value

    def _result_of(self, job: Job, record: dict[str, Any]) -> AnyResult:
        return result_of(self._backend.alias, job.topic, find_task(job.name), record)

    def _record_of(self, job: Job) -> dict[str, Any]:
        """Returns the details of a running job. In the job's first run, they are built without a request to the
        cluster.
        """
        try:
            stored = self.queue.job(job.id).get() if job.attempt > 1 or "steps" in job._fields else None
        except WiberError as error:
            log.info("the context of %s lacks its earlier attempts: %s", job._title, error)
            stored = None
        worker = self.name or f"{socket.gethostname()}:{os.getpid()}"
        own = [{"attempt": job.attempt, "worker": worker, "started_ms": now_ms()}]
        attempts = stored["attempts"] if stored and stored["attempts"] else own
        enqueued_ms = job.time.timestamp() * 1000
        return {"id": job.id, "data": job.data, "state": "running", "attempts": attempts, "enqueued_ms": enqueued_ms}

    def _finish(self, job: Job, record: dict[str, Any]) -> None:
        # Use `send_robust`, which only logs the error of a receiver. Such an error must not make a finished task run
        # again.
        signals.task_finished.send_robust(
            type(self._backend), task_result=self._result_of(job, record | {"ended_ms": now_ms()})
        )

    def report_death(self, job: Job, error: BaseException) -> None:
        if self._task_of(job) or isinstance(error, UnknownTask | InvalidData):
            return
        record, text = self._record_of(job), "".join(traceback.format_exception(error)).strip()
        record["attempts"][-1] |= {"outcome": "failed", "error": text, "error_kind": self._kind_of(job, error)}
        try:
            raise error
        except BaseException:  # noqa: BLE001 - Django's receivers take the error from `sys.exc_info`.
            self._finish(job, {**record, "state": "dead"})


async def _stoppable(job: Job, call: Callable[[], Any]) -> Any:
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task, "a coroutine runs in a task"
    job._notify = lambda: job.stopped and not loop.is_closed() and loop.call_soon_threadsafe(task.cancel)
    job.check()
    return await call()


def _queues_of(backend: Backend, wanted: str | None, plain: list[Worker]) -> set[str]:
    if backend.queues:
        return set(backend.queues)
    others = {name.strip() for name in (wanted or "").split(",")} - {"", *(worker.queue.name for worker in plain)}
    named = {queue for alias, queue in NAMED_QUEUES if alias == backend.alias}
    return {base.DEFAULT_TASK_QUEUE_NAME, *backend.queue_settings, *named, *others}


class Deaths(middleware.Middleware):
    def __init__(self, workers: list[Worker]) -> None:
        self._workers = {worker.queue.name: worker for worker in workers if isinstance(worker, DjangoWorker)}

    def on_dead(self, job: Job, error: BaseException) -> None:
        if worker := self._workers.get(job.topic):
            worker.report_death(job, error)


def with_django_tasks(workers: list[Worker], queues: str | None) -> list[Worker]:
    """Adds or replaces a worker for each queue of Django's tasks."""
    for backend in backends():
        for name in sorted(_queues_of(backend, queues, workers)):
            plain = next(
                (of for of in workers if of.queue._queue_identity == backend.queue(name)._queue_identity), None
            )
            if plain and plain._tasks is None:
                sys.exit(f"wiber: a @queue.worker would take Django's tasks in {name}; give it another queue")
            if not isinstance(plain, DjangoWorker):
                workers = [*(of for of in workers if of is not plain), DjangoWorker(backend, name, plain)]
    middleware.use(Deaths(workers))
    return workers
