"""Logs failed attempts, and calls the hooks of dead jobs.

Each hook runs at least once. For that, the worker runs the hooks before it reports the final failure to the
cluster. If it crashes in between, the cluster hands the job to another worker, marked as crashed.
"""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..connections.cluster import Cluster, log
from ..forms import sentry
from ..forms.errors import Defer, JobCrashed, Reject, Retry, WiberError
from ..forms.finality import own_causes
from ..forms.message import line, ms
from ..forms.notices import LAYERS, LIBRARY, warn_once
from ..jobs import middleware
from ..jobs.job import Job
from . import stacks

if TYPE_CHECKING:
    from contextvars import Context

    from .attempt import Caller, Ended

#: A stored error leaves out the frames of these packages that lead to the handler.
_CORE_PACKAGES = LIBRARY, *(f"{LIBRARY}.{layer}" for layer in LAYERS)
_MAX_DELAY_SECONDS = 30 * 86_400
#: So many characters of an error's start, and of its end, fit into a line. The node cuts it further.
_ERROR_HALF_CHARS = 32_768
#: After so long, a job's answer waits no more for its hooks. The cluster offers a crashed job again after a minute.
_HOOK_SECONDS = 30
_CRASHES = {
    "member_left": "its worker has crashed, or has lost its connection",
    "ack_timeout": "its worker has not answered in time",
    "not_acknowledged": "its worker's node was lost",
}


class Failure(Exception):
    """What the worker sends to the cluster about a failed attempt. The failure has already been reported locally."""

    def __init__(self, text: str, kind: str | None, delay_ms: int | None, rejects: bool, join: str | None) -> None:
        super().__init__(text, kind, delay_ms, rejects, join)
        self.text, self.kind, self.delay_ms, self.rejects, self.join = text, kind, delay_ms, rejects, join


def _is_final(job: Job, error: BaseException) -> bool:
    if isinstance(error, Reject | Retry):
        return isinstance(error, Reject) and error._is_final
    if any(cause._is_final for cause in own_causes(error)):
        return True
    refused = [step for step in [*job._passage.refused.values()] if not step.is_skipped()] if job._passage else []
    if refused:
        text = "%s gets no further attempt, which would repeat %s, whose message or value was refused"
        log.warning(text, job._title, refused[0].title)
    return bool(refused)


def sendable(text: str) -> str:
    text = f"{text[:_ERROR_HALF_CHARS]}…{text[-_ERROR_HALF_CHARS:]}" if len(text) > 2 * _ERROR_HALF_CHARS else text
    return text.encode(errors="replace").decode()


def delay_ms(error: Defer | Retry, queue: str) -> int | None:
    if error.delay > _MAX_DELAY_SECONDS:
        warn_once(f"the delay of a {type(error).__name__} in {queue} is cut to 30 days; its unit is seconds")
    return ms(min(error.delay, _MAX_DELAY_SECONDS))


def _log_options(job: Job, error: BaseException) -> dict[str, Any]:
    """Returns the options of a log call. They leave out the job's data, which may be secret."""
    fields = {"queue": job.topic, "id": job.id, "name": job.name, "attempt": job.attempt}
    return {"exc_info": (type(error), error, error.__traceback__), "extra": {"wiber_job": fields}}


def _log_error(job: Job, error: BaseException, text: str, *values: object) -> None:
    about = _log_options(job, error)
    log.error(text, job._title, *values, **about)
    sentry.capture_logged(error, about["extra"])


async def report(caller: Caller, job: Job, ended: Ended) -> Defer | Failure:
    """Reports the error of an attempt, and returns the answer for the cluster."""
    assert ended.error is not None
    if isinstance(ended.error, Failure):
        return ended.error
    if job.stopped:
        log.info("%s was stopped: %s", job._title, job.stopped)
    if isinstance(error := job._attempt_error(ended.error), Defer):
        return Defer(error.delay, error.scope)
    frames = ended.error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") in _CORE_PACKAGES:
        frames = frames.tb_next
    error = error.with_traceback(frames or stacks.traceback_of(job._stack or []))
    failure = Failure(
        sendable("".join(traceback.format_exception(error)).strip()),
        caller.worker._kind_of(job, error) or None,
        delay_ms(error, job.topic) if isinstance(error, Retry) else None,
        _is_final(job, error),
        next((cause._join for cause in own_causes(error) if cause._join), None),
    )
    context = ended.context.copy() if ended.context else caller.fresh_context(job)
    if job._passage and failure.join in job._passage.due_retries:
        log.info("the retry of %s goes on with the children of %r", job._title, failure.join)
    elif failure.rejects or job.is_last_attempt:
        await _report_death(caller, job, error, context)
    else:
        context.run(log.warning, "%s has failed in attempt %d", job._title, job.attempt, **_log_options(job, error))
    return failure


async def _report_death(caller: Caller, job: Job, error: BaseException, context: Context) -> None:
    task = caller.worker._task_of(job)
    job._has_ended, job._is_of_task = True, task is not None
    hooks = [task.on_dead if task else None, caller.worker.on_dead, *(of.get("on_dead") for of in middleware.used)]

    def call_hooks() -> None:
        _log_error(job, error, "%s is dead after attempt %d", job.attempt)
        for hook in filter(None, hooks):
            try:
                caller.awaited(hook(job, error))
            except BaseException as own:  # noqa: BLE001 - The other hooks still run.
                _log_error(job, own, "an on_dead hook has failed for %s")

    calling = threads.spawn(threads.off_loop(lambda: context.run(call_hooks)))
    if not (await asyncio.wait([calling], timeout=_HOOK_SECONDS))[0]:
        log.error("the on_dead hooks of %s still run after %d s; the worker goes on", job._title, _HOOK_SECONDS)


async def report_crashes(cluster: Cluster, caller: Caller, keep: Callable[[asyncio.Task[None]], None]) -> None:
    """Reports the queue's jobs that died without an answer from their worker. Passes the asyncio task of each
    report to `keep`, so that a stopping worker waits for it.
    """
    queue = caller.worker.queue.name

    async def report_one(crash: dict[str, Any]) -> None:
        job = Job({**crash["record"], "delivery": crash["deliveries"], "last": True})
        error = JobCrashed(f"the last attempt has no answer: {_CRASHES.get(crash['reason'], crash['reason'])}")
        await _report_death(caller, job, error, caller.fresh_context(job))
        await cluster.ask(line("CRASHED", queue, reported=crash["ticket"]))

    try:
        while crash := (await cluster.ask(line("CRASHED", queue))).document:
            keep(reporting := threads.shared(report_one(crash)))
            await asyncio.shield(reporting)
    except WiberError as error:
        log.debug("cannot ask for the crashed jobs of %s: %s", queue, error)
