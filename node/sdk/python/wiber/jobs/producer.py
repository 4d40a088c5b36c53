"""The base class of `Queue` that declares the queue and enqueues its jobs."""

from __future__ import annotations

import copy
import os
from collections.abc import Iterable
from contextlib import ExitStack
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from ..connections.declarations import by
from ..connections.threads import blocking, on_loop
from ..forms import tracing
from ..forms.errors import Refused, WiberError
from ..forms.message import CALL, JobOptions, Message, job_message, word
from ..forms.notices import is_overridden, warn_once
from ..messages.store import Stored, may_be_repeat, pieces, store
from . import middleware
from .handle import JobHandle
from .outbox import writing
from .steering import Steering
from .steps import STEP, Step

if TYPE_CHECKING:
    from typing_extensions import Unpack

#: While an enqueue calls an overridden `message`, the first job's middleware goes on its stack, to surround the commit.
_SENDING: ContextVar[list[ExitStack]] = ContextVar("wiber enqueue")


def _swallowed_error() -> WiberError:
    return WiberError("the enqueue has failed, and middleware has swallowed the error; raise it again there")


class Producer(Steering):
    _keep_result_ms: int | None

    @on_loop
    async def adeclare(self) -> None:
        """Creates the queue now. If it exists, applies all of the given settings, overwriting an operator's
        changes.
        """
        declarations, declaration = self.client._cluster.declarations, by(self._declaration, "declare")
        declarations.forget(declaration)
        await declarations.ensure(declaration)
        declarations.assume(self._declaration)

    declare = blocking(adeclare)

    def message(self, data: Any = None, **options: Unpack[JobOptions]) -> Message:
        """Returns a job for `enqueue_many` or `Client.batch`."""
        if options.get("tx") is not None:
            raise TypeError("a message is stored with its batch; pass tx to enqueue or enqueue_many")
        if stacks := _SENDING.get(None):
            return self._begin(stacks.pop(), "send", data, options)[0]
        with ExitStack() as stack:
            return self._begin(stack, "create", data, options)[0]
        raise _swallowed_error()

    async def aenqueue(self, data: Any = None, **options: Unpack[JobOptions]) -> JobHandle:
        """Adds a job. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""
        tx = self._take_tx(options)
        with ExitStack() as stack:
            message, span = self._to_send(stack, data, options)
            if tx is not None:
                return self._unstored_handle(message, (await writing.ainsert(tx, [message]))[0], span)
            if step := self._step():
                return self._add_to(step, [message], span)[0]
            return await self._store(message, span)
        raise _swallowed_error()

    def enqueue(self, data: Any = None, **options: Unpack[JobOptions]) -> JobHandle:
        """Adds a job. `data` is `bytes`, `str`, or anything that `json.dumps` takes."""
        tx = self._take_tx(options)
        with ExitStack() as stack:
            message, span = self._to_send(stack, data, options)
            if tx is not None:
                return self._unstored_handle(message, writing.insert(tx, [message])[0], span)
            if step := self._step():
                return self._add_to(step, [message], span)[0]
            return self._store_now(message, span)
        raise _swallowed_error()

    def _take_tx(self, options: JobOptions) -> object:
        """Removes `tx` from the options and returns it. Returns `None` while a test captures enqueues, so that no
        row is written.
        """
        tx = options.pop("tx", None)
        return None if tx is None or self.client._cluster.capture else tx

    def _step(self) -> Step | None:
        """Returns the open step that encloses the calling code, or `None` if there is no such step. Also returns
        `None` if the step's job uses a different cluster or user than this queue's client.
        """
        step = STEP.get(None)
        return step if step and step.is_open and step.job._client_identity in (None, self.client._identity) else None

    def _add_to(self, step: Step, messages: list[Message], span: Any = None) -> list[JobHandle]:
        messages, handles = list(map(copy.copy, messages)), []
        for message in messages:
            # Use a random id. The ids from `new_id` are numbered, and the cluster refuses a number once it has
            # forgotten a higher one. That could happen before the step commits and stores this message.
            message.id = message.id or os.urandom(12).hex()
            handles.append(handle := self._unstored_handle(message, message.id, span))
            handle._step, handle._is_in_outbox = step, False
        step.add(*messages)
        return handles

    def _unstored_handle(self, message: Message, id: str, span: Any = None) -> JobHandle:
        """Returns a handle for a job that the cluster has not stored yet, such as a job that is still a row in an
        outbox.
        """
        handle = self.job(id)
        handle._is_in_outbox = True
        if span:
            span.set_attribute(tracing.MESSAGE_ID, id)
        return self._typed(handle, message)

    def _to_send(self, stack: ExitStack, data: Any, options: JobOptions) -> tuple[Message, Any]:
        if not is_overridden(self.message):
            return self._begin(stack, "send", data, options)
        if (call := CALL.get()) and call.task == options.get("name"):
            warn_once(f"the enqueue of a task of {self.name} skips your `message`; to add headers, use a middleware")
            return self._begin(stack, "send", data, options)
        token = _SENDING.set([stack])
        try:
            return self.message(data, **options), None
        finally:
            _SENDING.reset(token)

    def _begin(self, stack: ExitStack, operation: str, data: Any, options: JobOptions) -> tuple[Message, Any]:
        """Enters the span and the middleware, in the caller's thread. Returns the job's message, and the span."""
        span = stack.enter_context(tracing.producer(operation, self.name, options.get("name")))
        if middleware.used:
            job = middleware.NewJob(self.name, options.get("name"), data, dict(options.get("headers") or {}))
            middleware.enter(stack, "enqueue", job)
            if job.headers or "headers" in options:
                options = {**options, "headers": job.headers}
        return job_message(self.name, self._declaration, self._keep_result_ms, data, options), span

    @on_loop
    async def _store(self, message: Message, span: Any) -> JobHandle:
        client = self.client

        async def enqueue() -> Stored:
            return (await store(client._cluster, [message], False))[0]

        if is_overridden(client.abatch):
            message._enqueue = enqueue
            [job] = await client.abatch([message])
            stored = Stored(job.id, job.duplicate, job.offset, job.offset and 2 * job.offset)
        else:
            stored = await enqueue()
        if span:
            span.set_attribute(tracing.MESSAGE_ID, stored.id)
        return self._handle(client, stored)

    _store_now = blocking(_store)

    async def aenqueue_many(self, jobs: Iterable[Any], **options: Unpack[JobOptions]) -> list[JobHandle]:
        """Enqueues any number of jobs, in order. Each item of `jobs` is either a job's data, enqueued with
        `options`, or a message built by `message`.

        A duplicate job does not stop the other jobs from being stored. A long list needs several commits, so an
        error has an `enqueued` attribute that lists the jobs already stored.
        """
        tx, messages = self._take_tx(options), self._messages(jobs, options)
        if tx is not None:
            return list(map(self._unstored_handle, messages, await writing.ainsert(tx, messages)))
        if step := self._step():
            return self._add_to(step, messages)
        return await self._enqueue_all(messages)

    def enqueue_many(self, jobs: Iterable[Any], **options: Unpack[JobOptions]) -> list[JobHandle]:
        """The plain form of `aenqueue_many`."""
        tx, messages = self._take_tx(options), self._messages(jobs, options)
        if tx is not None:
            return list(map(self._unstored_handle, messages, writing.insert(tx, messages)))
        if step := self._step():
            return self._add_to(step, messages)
        return blocking(self._enqueue_all)(messages)

    def _messages(self, jobs: Iterable[Any], options: JobOptions) -> list[Message]:
        """Turns `jobs` into messages. Runs in the caller's thread, because iterating over `jobs` may read a
        database.
        """

        def message_of(job: Any) -> Message:
            if not isinstance(job, Message):
                return self.message(job, **options)
            if not job.declaration or job.topic != self.name or options:
                raise TypeError(f"a message must come from the queue {self.name}, and takes no further options")
            return job

        if isinstance(jobs, str | bytes | dict):
            raise TypeError("enqueue_many takes a list of jobs")
        if "id" in options:
            raise TypeError("jobs cannot share an id; give each its own with queue.message")
        return list(map(message_of, jobs))

    @on_loop
    async def _enqueue_all(self, messages: list[Message]) -> list[JobHandle]:
        client, enqueued = self.client, list[JobHandle]()

        async def add(piece: list[Message]) -> None:
            try:
                return enqueued.extend(
                    [self._handle(client, job) for job in await store(client._cluster, piece, False)]
                )
            except WiberError as error:
                has_duplicate = isinstance(error, Refused) and may_be_repeat(piece, error)
                if not (has_duplicate and len(piece) > 1):
                    if isinstance(error, Refused) and (error.index is not None or len(piece) == 1):
                        error.index = len(enqueued) + (error.index or 0)
                    error.enqueued = enqueued
                    raise
            # Send each half separately, to isolate the duplicate. The cluster refuses a whole batch for one duplicate
            # that is stored in another form.
            await add(piece[: len(piece) // 2])
            await add(piece[len(piece) // 2 :])

        with tracing.producer("send", self.name, count=len(messages)):
            for piece in pieces(messages):
                await add(piece)
        return [self._typed(handle, message) for handle, message in zip(enqueued, messages, strict=True)]

    def job(self, id: str | int) -> JobHandle:
        """Returns a handle for the newest job with this id, which any program may have enqueued."""
        return JobHandle(self.client, self.name, word(id, "an id"))

    def _typed(self, handle: JobHandle, message: Message) -> JobHandle:
        """Returns `handle`, which refers to the job of `message`. `Queue` also makes it rebuild a task's result."""
        return handle
