"""Code that runs around each enqueue and each attempt, and after a job's last failure."""

from __future__ import annotations

import inspect
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any

from .job import Job

OnDead = Callable[[Job, BaseException], object]
_METHODS = ("enqueue", "attempt", "aattempt", "on_dead")


@dataclass(frozen=True)
class NewJob:
    """A job that is about to be enqueued."""

    queue: str
    name: str | None
    data: Any
    """For a task, its arguments by name, as JSON."""
    headers: dict[str, str]
    """Middleware may change them. The handler finds them in `job.headers`."""


class Middleware:
    """The base class for middleware. Override any of the methods, and pass an instance to `wiber.use`.

    Each method yields once. The wrapped enqueue or attempt runs during that `yield`, and its errors are raised
    there. Instead of yielding, a method can return a context manager.
    """

    def enqueue(self, job: NewJob) -> Iterator[None]:
        """Surrounds an enqueue, in the caller's thread. For a job in a batch, it surrounds only the creation of the
        message.
        """
        yield

    def attempt(self, job: Job) -> Iterator[None]:
        """Wraps an attempt, in the handler's thread or task. If this method swallows the handler's error, the job
        counts as done.

        When the job goes to sleep, the `yield` raises `Sleeping`. It is not a subclass of `Exception`; let it
        propagate.
        """
        yield

    async def aattempt(self, job: Job) -> AsyncIterator[None]:
        """If you override it, it takes the place of `attempt` around `async` handlers."""
        yield

    def on_dead(self, job: Job, error: BaseException) -> object:
        """Is called after a job's last failure, also if that was a crash. It may be `async`."""
        return None


#: The overridden methods of each middleware, the outermost first. It is replaced and never changed.
used: tuple[dict[str, Any], ...] = ()


def use(middleware: Middleware) -> Callable[[], None]:
    """Adds middleware for all queues of this process. It runs inside the middleware that was added earlier. Returns
    a function that removes it.
    """
    global used
    methods = {}
    for name in _METHODS:
        method = getattr(middleware, name, None)
        if method is None or getattr(method, "__func__", None) is getattr(Middleware, name):
            continue
        if name == "aattempt":
            method = asynccontextmanager(method) if inspect.isasyncgenfunction(method) else method
        elif name != "on_dead":
            if inspect.isasyncgenfunction(method) or inspect.iscoroutinefunction(method):
                raise TypeError(f"{name} also surrounds plain code, so it cannot be async; only aattempt can")
            method = contextmanager(method) if inspect.isgeneratorfunction(method) else method
        methods[name] = method
    if isinstance(middleware, type) or not methods:
        raise TypeError(f"use takes an object of a wiber.Middleware with any of {_METHODS}, not {middleware!r}")
    checked_hook(methods.get("on_dead"))
    used += (methods,)

    def remove() -> None:
        global used
        used = tuple(other for other in used if other is not methods)

    return remove


def signature_of(function: Callable[..., object], **options: Any) -> inspect.Signature:
    """Returns a function's signature without evaluating the annotations, which may name classes that are defined
    later.
    """
    if sys.version_info >= (3, 14):
        import annotationlib

        options["annotation_format"] = annotationlib.Format.FORWARDREF
    return inspect.signature(function, **options)


def checked_hook(hook: OnDead | None) -> OnDead | None:
    """Validates the hook now, so that a mistake does not stay hidden until the first job dies."""
    if hook is None or inspect.isbuiltin(hook):
        return hook
    try:
        signature_of(hook, follow_wrapped=False).bind(None, None)
    except TypeError as error:
        raise TypeError(f"on_dead is a function of the job and the error: {error}") from None
    if inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook):
        raise TypeError("on_dead surrounds nothing, so it must not yield")
    return hook


def enter(stack: ExitStack, name: str, job: Job | NewJob) -> None:
    for methods in used:
        if name in methods and (around := methods[name](job)) is not None:
            stack.enter_context(around)


async def enter_async(stack: AsyncExitStack, job: Job) -> None:
    for methods in used:
        if "aattempt" in methods:
            around = methods["aattempt"](job)
            await (around if inspect.iscoroutine(around) else stack.enter_async_context(around))
        elif "attempt" in methods and (around := methods["attempt"](job)) is not None:
            stack.enter_context(around)
