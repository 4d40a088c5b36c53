"""One job in a worker: extends its deadline while the handler runs, and answers with the handler's outcome."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Any

from ..connections import threads
from ..connections.cluster import log
from ..connections.connection import Connection
from ..forms.errors import (
    Defer,
    JobCancelled,
    JobLost,
    Refused,
    Reject,
    Sleeping,
    TimedOut,
    Unavailable,
    WiberError,
    WorkerStopped,
)
from ..forms.message import GROUP, Encoded, escaped, joined, line, needs_of
from ..forms.notices import warn_once
from ..jobs.job import Job
from ..jobs.step_requests import StepRequest
from . import refusals
from .attempt import Ended, Running
from .contact import STALL_SECONDS, age_of, moment
from .failure import Failure, delay_ms, report
from .journal import Journal

if TYPE_CHECKING:
    from .shift import Shift

#: Only the answer to an extension tells of a cancellation. After the loss of a node, the cluster waits just 6 s for one.
_EXTEND_SECONDS, _RETRY_SECONDS = 3, 0.5
#: After `max_run`, a handler in a thread has this long to stop.
_STOP_SECONDS = 5
#: The same for a process, and after the grace time.
_SHORT_STOP_SECONDS = 1
_NO_ROOM_SECONDS = 60


class Lease:
    job: Job
    task: asyncio.Task[None]
    #: Set when a step has ended the delivery, which then takes no answer.
    exit: Sleeping | Reject | None = None
    #: The receipt of a delivery whose stored steps have not been read yet.
    unread_steps: str | None = None
    _journal: Journal | None = None
    has_started = False

    def __init__(self, shift: Shift, job: Job, via: Connection) -> None:
        self._shift, self._cluster, self._stopping = shift, shift.cluster, shift.stopping
        self.job, self._name, task = job, job._title, shift.worker._task_of(job)
        self.max_run = task.max_run if task and task.max_run else shift.worker.max_run
        # A job from a schedule or from another program lacks the `job-max-deliveries` header, so the cluster applies
        # the queue's attempt limit instead of the task's. In that case, enforce the task's limit here.
        limit = task.max_deliveries if task and "job-max-deliveries" not in job.headers else None
        self._rejects = bool(limit and job.attempt >= limit)
        if self._rejects:
            job.is_last_attempt = job._fields["last"] = True
        #: It ends before any answer but a finish, because such an answer can bring the job back at once.
        self.takes_receipts = True
        self._taken = threads.now()
        #: The last moment at which the job was surely this worker's.
        self._confirmed = moment()
        self._extending: asyncio.Task[None] | None = None
        #: The handler's start, and the end of the wait for it, while it runs.
        self._running: tuple[float, asyncio.Future[None]] | None = None
        self._deadline: asyncio.Task[None] | None = None
        job._link, job._limits = self.serve, shift.limits
        self.renew(job, via)

    def renew(self, delivery: Job, via: Connection) -> None:
        self.receipt, self._via = delivery._fields["receipt"], via
        self._timeout = delivery._fields["ack_timeout_ms"] / 1000
        if "steps" in delivery._fields:
            self.unread_steps = self.receipt

    async def serve(self, request: StepRequest) -> Any:
        self._journal = self._journal or Journal(self, self._cluster)
        return await self._journal.serve(request)

    async def run(self, may_be_stale: bool) -> None:
        if may_be_stale:
            self._confirmed = -math.inf, -math.inf
        try:
            ended = await self._work()
            if self.job._passage and ended.error is not None:
                self.job._passage.warn_of_strays()
            if self._journal and self._journal.postponed:
                await self._fall_asleep(self._journal)
            elif isinstance(self.exit, Sleeping):
                log.debug("%s sleeps", self._name)
            elif ended.error is not None:
                answer = await report(self._shift.caller, self.job, ended)
                self.takes_receipts = False
                if not self.exit:
                    await self._give_back(answer)
        except WiberError as error:
            if not refusals.ends_delivery(error, self.job.topic):
                log.warning("%s may run again, because its answer may not be stored: %s", self._name, error)
        finally:
            self.takes_receipts, self.job._link, self._journal = False, None, None
            self._shift.forget(self)
            if self._extending:
                self._extending.cancel()

    @property
    def is_answering(self) -> bool:
        return self.has_started and not self._running

    def withdraw(self) -> None:
        """Drops a job that has not started. Sends no answer, because the cluster reclaims the job by itself."""
        self.takes_receipts = False
        self.task.cancel()
        self._shift.forget(self)

    async def _fall_asleep(self, journal: Journal) -> None:
        """Puts the job to sleep after its handler has ended. Needed if the handler began a wait with `--stay`,
        because the job then stays with this worker. If the wait is already over, gives the job back to run
        again.
        """
        try:
            await journal.sleep()
        except WiberError as error:
            log.info("%s cannot go to sleep: %s", self._name, error)
        self.takes_receipts = False
        if not self.exit:
            await self._give_back(Defer(0))

    def end_grace(self) -> None:
        if self._running:
            self.job._stop(WorkerStopped("the worker stops, and its grace time is over"))
            asyncio.get_running_loop().call_later(_SHORT_STOP_SECONDS, threads.settle, self._running[1], None)

    def watch(self) -> None:
        """Starts the background tasks that extend the deadline and enforce `max_run`. The worker delays this call,
        so that short jobs finish without these tasks.
        """
        if not (self._extending or self.task.done()):
            self._extending = threads.spawn(self._extend())
            if self._running:
                self._deadline = threads.spawn(self._enforce_max_run(*self._running))

    async def _may_start(self) -> bool:
        """Returns whether the job can start. A job that spent a long time in transit or waiting for a free slot
        might have been redelivered to another worker. In that case, checks with the cluster first.
        """
        job, patience = self.job, STALL_SECONDS
        while not (self._stopping.is_set() or job.stopped):
            receipt, asked = self.receipt, moment()
            if age_of(self._confirmed) <= patience:
                return True
            try:
                await self._cluster.ask(line("EXTEND", job.topic, GROUP, receipt=receipt))
                # The job still belonged to this worker at the time `asked`. Loop again to check that this is recent
                # enough, because the process could have frozen before it read the answer. Double the allowed age each
                # time, so that a slow cluster cannot block the start for ever.
                self._confirmed, patience = asked, 2 * patience
            except WiberError as error:
                log.debug("cannot extend %s before its start: %s", self._name, error)
                if not refusals.ends_delivery(error, job.topic):
                    await asyncio.sleep(_RETRY_SECONDS)
                elif receipt == self.receipt:
                    break
        return False

    async def _work(self) -> Ended:
        """Runs the handler. The outcome contains an error if the job must go back to the queue.

        The caller must always report the outcome to the node. Otherwise the job stays assigned to this worker
        for `max_run`.
        """
        try:
            async with self._shift.places:
                if not (running := await self._start()):
                    return Ended(error=Defer(0))
                self.has_started = True
                await self._await_handler(running)
            ended = running.ended.result() if running.ended.done() else await self._abandon(running)
            if self.job._unstored and ended.error is None:
                ended.error = self.job.stopped
            return Ended(error=await self._finish(ended.result)) if ended.error is None else ended
        except Exception as error:  # noqa: BLE001 - It becomes the job's error.
            return Ended(error=error)

    async def _start(self) -> Running | None:
        shift = self._shift
        if shift.pool:
            return await shift.pool.call(shift.worker, self.job, self._stopping, self._may_start)
        if not await self._may_start():
            return None
        if not (running := shift.caller.call(self.job)):
            log.error("the worker of %s stops, because the event loop of its handler is closed", shift.name)
            shift.stop(shift.worker.grace)
        return running

    async def _await_handler(self, running: Running) -> None:
        over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        running.ended.add_done_callback(lambda _: threads.settle(over, None))
        self._running = threads.now(), over
        if self._extending:
            self._deadline = threads.spawn(self._enforce_max_run(*self._running))
        try:
            await over
        finally:
            self._running = None
            if self._deadline:
                self._deadline.cancel()
            if isinstance(self.job.stopped, TimedOut | WorkerStopped):
                threads.give_up_pools_at_exit()

    async def _enforce_max_run(self, started: float, over: asyncio.Future[None]) -> None:
        await asyncio.sleep(started + self.max_run - threads.now())
        self.job._stop(TimedOut(f"the job has run for more than {self.max_run:g} s"))
        await asyncio.sleep(_SHORT_STOP_SECONDS if self._shift.pool else _STOP_SECONDS)
        threads.settle(over, None)

    async def _abandon(self, running: Running) -> Ended:
        """Gives up on a handler that ignored the request to stop. Kills its process if it has one."""
        job, shift = self.job, self._shift
        job._has_ended = True
        if running.kill:
            log.warning("%s has not stopped, so its process is killed: %s", self._name, job.stopped)
            await running.kill()
            await running.ended
        elif running.awaits_loop:
            job.stopped = WorkerStopped("the event loop of the handler is blocked or stopped")
            # Fail the worker, unless the handler uses the program's own event loop and that loop is only blocked, not
            # stopped. Such a loop might recover, and while it is blocked, the program could not react to a failure.
            if not (shift.caller.given_loop and shift.caller.given_loop.is_running()):
                shift.fail(str(job.stopped))
        elif not isinstance(job.stopped, WorkerStopped):
            await shift.outwait(self, running.ended)
        return Ended(error=job.stopped, context=running.context)

    async def _extend(self) -> None:
        job, waited, expired, late = self.job, 0.0, None, threads.now() - self._taken
        while True:
            pause = min(_RETRY_SECONDS, self._timeout / 3)
            await asyncio.sleep(pause - late)
            late = 0
            waited, receipt = waited + pause, self.receipt
            if self.exit:
                return
            if expired == receipt:
                job._stop(JobLost("the job is no longer this worker's, and may run elsewhere"))
            elif waited >= min(_EXTEND_SECONDS, self._timeout / 3) or self._via.closed.done() or self._via.silent_ticks:
                waited = 0
                try:
                    command = line("EXTEND", job.topic, GROUP, receipt=receipt)
                    self._timeout = (await self._cluster.ask(command)).document / 1000
                except WiberError as error:
                    log.debug("cannot extend %s: %s", self._name, error)
                    if isinstance(error, Refused) and error.code == "cancelled":
                        # Stop the handler, but keep extending the job's deadline. The job must not release its key and
                        # its unique name until the handler has ended.
                        job._stop(JobCancelled("the job was cancelled"))
                        await self._kill_if_asked()
                        continue
                    # Remember that the receipt has expired, but do not stop the handler yet. Before the next extension
                    # is due, the job might be redelivered to this worker with a new receipt.
                    expired = receipt if refusals.ends_delivery(error, job.topic) else None

    async def _kill_if_asked(self) -> None:
        if not self._running:
            return
        try:
            command = line("OUTLINE", self.job.topic, serial=2 * self.job.offset)
            outline = (await self._cluster.ask(command, reads=True)).document
        except WiberError as error:
            return log.debug("cannot ask whether %s is to be killed: %s", self._name, error)
        if not (self._running and outline and outline.get("kill_requested")):
            return
        if self._shift.pool:
            asyncio.get_running_loop().call_later(_SHORT_STOP_SECONDS, threads.settle, self._running[1], None)
        else:
            warn_once(f"a job of {self.job.topic} is cancelled, but only a worker with --processes can kill it")

    def _finish_command(self, result: Encoded | str | None, count: int) -> bytes:
        """Returns the command that ends the job. It announces `count` messages to publish with it, but the caller
        must append those.
        """
        job = self.job
        if result is None:
            return line(f"BATCH {count} --ack" if count else "ACK", job.topic, GROUP, receipt=self.receipt)
        kind, body = result if isinstance(result, tuple) else (None, b"")
        options = {"type": kind, "missing": None if kind else escaped(result, "a cause"), "with": count or None}
        return line("DONE", job.topic, len(body), receipt=self.receipt, **options) + body + b"\n"

    async def _finish(self, result: Encoded | str | None) -> BaseException | None:
        """Acknowledges the job and publishes its messages in one step. Returns an error if the job must go back to
        the queue instead.
        """
        job, further, waits_since = self.job, self.job._finish.messages if self.job._finish else [], None
        while True:
            receipt = self.receipt
            try:
                await self._cluster.ask(
                    joined(
                        self._finish_command(result, len(further)), [message.encode(message.id) for message in further]
                    ),
                    len(further) + 1,
                    needs=needs_of(further),
                    stores=bool(further),
                )
                return None
            except WiberError as error:
                is_over, is_outage = refusals.ends_delivery(error, job.topic), isinstance(error, Unavailable)
                if is_over and receipt == self.receipt:
                    log.info("%s was ended before this answer, or belongs to another worker: %s", self._name, error)
                    return None
                if is_over or refusals.leave_out(self._name, further, error):
                    continue
                if refusals.is_hopeless(error):
                    return Reject(f"its messages were refused: {error}")
                if not (is_outage or refusals.lacks_room(error)):
                    return error
                if self._stopping.is_set() or (waits_since and threads.now() - waits_since > self.max_run):
                    log.warning("%s will run again, because its end cannot be stored: %s", self._name, error)
                    return None if is_outage else Defer(_NO_ROOM_SECONDS)
                if not waits_since:
                    log.warning("the end of %s waits: %s", self._name, error)
                waits_since = waits_since or threads.now()
                await asyncio.sleep(_RETRY_SECONDS)

    async def _give_back(self, answer: Defer | Failure) -> None:
        queue = self.job.topic
        receipt = self.receipt
        if isinstance(answer, Defer):
            scope = answer.scope.replace("queue", "group")
            command = line("DEFER", queue, GROUP, receipt=receipt, delay=delay_ms(answer, queue), scope=scope)
        else:
            if self._rejects:
                answer.rejects, answer.delay_ms = True, None
            about = {"error": escaped(answer.text, "an error"), "kind": escaped(answer.kind, "a kind")}
            about["join"] = escaped(answer.join, "a name")
            command = line("FAIL", queue, receipt=receipt, **about, delay=answer.delay_ms, reject=answer.rejects)
        while True:
            try:
                await self._cluster.ask(command)
                return
            except Unavailable:
                if self._via.closed.done() or self._stopping.is_set():
                    raise
