"""Tasks: functions that run as jobs. A job is named after its task. Its data is a mapping from parameter names to
arguments.
"""

from __future__ import annotations

import functools
import inspect
import sys
import types
import typing
from collections.abc import Callable, Coroutine
from contextvars import Token
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Protocol, TypedDict, TypeVar, overload

from ..connections.cluster import log
from ..forms import calls
from ..forms.codec import Codec, Misfit, dump_value, load_value
from ..forms.errors import InvalidData, ResultMissing, Seconds, of_other_version, seconds
from ..forms.finality import validating
from ..forms.message import CALL, Call, Encoded, JobOptions, label, notes_of, refuse_others, terms_of, word
from ..forms.notices import warn_once
from ..forms.values import Compiler, record
from ..jobs.children import RESULT_LOADERS
from ..jobs.handle import JobHandle
from ..jobs.job import Job
from ..jobs.middleware import OnDead, checked_hook, signature_of

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ..jobs.children import TaskMessage
    from .queues import Queue

P = ParamSpec("P")
T = TypeVar("T")
#: The tasks of all queues. A module that is loaded again replaces its own.
DECLARED: dict[object, Task[..., Any]] = {}


class TaskOptions(TypedDict, total=False):
    """The options of a task."""

    name: str | None
    """The name of its jobs. Default: `<module>.<function>`. Set it before you move a function whose jobs are stored."""
    max_deliveries: int | None
    """The attempts before a job is dead. Default: the queue's limit, which the runs of a `cron` cannot exceed."""
    priority: int | None
    """From -2 to 2. Within a lane, higher priorities start first. Default: 0."""
    max_run: Seconds | None
    """An attempt that runs so long is stopped and has failed. Default: the worker's limit, an hour."""
    on_dead: OnDead | None
    """Is called with the job and the error after the last failure, also if that was a crash. Default: none."""
    cron: str | None
    """Its worker sets a schedule with the task's name, which calls it without arguments. Default: none."""
    zone: str | None
    """The time zone of `cron`, such as `Europe/Berlin`. Default: UTC."""


class TaskCall(Generic[P, T]):
    """A task, combined with options for the jobs that it enqueues. Raises `TypeError` for arguments that do not
    match the annotations.
    """

    def __init__(self, task: Task[P, T], options: JobOptions) -> None:
        self._task, self._options = task, options

    def options(self, **options: Unpack[JobOptions]) -> TaskCall[P, T]:
        """Returns the task with these further options, as in `send.options(delay=5).enqueue(…)`."""
        refuse_others(options, JobOptions.__optional_keys__ - {"name"}, "the job of a task")
        if (at := options.get("at")) and getattr(at, "tzinfo", None) is None:
            raise TypeError("at is a datetime with a time zone, such as datetime.now(timezone.utc)")
        if not all(isinstance(value, str) for value in (options.get("headers") or {}).values()):
            raise TypeError("the value of a header is a str")
        return TaskCall(self._task, {**self._options, **options})

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Adds a job that calls the function with these arguments."""
        data, token = self._task._begin_call(args, kwargs)
        try:
            return self._task._typed(self._task.queue.enqueue(data, **self._options))
        finally:
            CALL.reset(token)

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]:
        """Adds a job that calls the function with these arguments."""
        data, token = self._task._begin_call(args, kwargs)
        try:
            return self._task._typed(await self._task.queue.aenqueue(data, **self._options))
        finally:
            CALL.reset(token)

    def message(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskMessage[T]:
        """Builds the job without enqueuing it. Pass the result to `Queue.enqueue_many`, `Client.batch`,
        `Job.enqueue` or `Job.join`.
        """
        data, token = self._task._begin_call(args, kwargs)
        try:
            return typing.cast("TaskMessage[T]", self._task.queue.message(data, **self._options))
        finally:
            CALL.reset(token)


def _module_of(function: Callable[..., object]) -> str:
    """Returns the name of the function's module. For a script, returns the name that a worker would import, instead
    of `__main__`.
    """
    if function.__module__ not in ("__main__", "__mp_main__"):
        return function.__module__
    main = sys.modules[function.__module__]
    return main.__spec__.name if main.__spec__ else Path(getattr(main, "__file__", "__main__")).stem


class Task(TaskCall[P, T]):
    """A function decorated with `Queue.task`. A direct call runs the function in this process. `enqueue` adds a
    job, so that a worker runs the function.
    """

    def __init__(self, queue: Queue, function: Callable[P, Any], options: TaskOptions) -> None:
        refuse_others(options, TaskOptions.__optional_keys__, "a task")
        if not (callable(function) and hasattr(function, "__qualname__")):
            raise TypeError(f'a task is a function, not {function!r}; to name it, write @queue.task(name="…")')
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"a task is a function that returns, but {function.__name__} yields")
        functools.update_wrapper(self, function, updated=())
        self.queue, self.function = queue, function
        self.name = label(options.get("name"), "the name of a task") or f"{_module_of(function)}.{function.__name__}"
        self.cron, self.zone = options.get("cron"), options.get("zone")
        self.max_deliveries = options.get("max_deliveries")
        self.on_dead = checked_hook(options.get("on_dead"))
        self.max_run = None if (limit := options.get("max_run")) is None else seconds(limit)
        self._is_async, self._signature = inspect.iscoroutinefunction(function), signature_of(function)
        parameters = self._signature.parameters.values()
        self._takes_names = all(of.kind in (of.POSITIONAL_OR_KEYWORD, of.KEYWORD_ONLY) for of in parameters)
        self._positional = [of.name for of in parameters if of.kind <= of.POSITIONAL_OR_KEYWORD]
        #: Only a decorator can see whether an argument was a keyword.
        self._is_decorated = hasattr(function, "__wrapped__") or hasattr(function, "__signature__")
        self._required = [
            of.name
            for of in parameters
            if of.default is of.empty and of.kind not in (of.VAR_POSITIONAL, of.VAR_KEYWORD)
        ]
        defaults: Any = {name: options.get(name) for name in ("max_deliveries", "priority") if name in options}
        terms_of(defaults)
        super().__init__(self, defaults | {"name": self.name})
        if self.max_run == 0:
            raise ValueError("max_run must be more than 0 seconds")
        if self.zone and not self.cron:
            raise ValueError("zone needs a cron")
        if self.cron and word(self.name, "the name of a task with a cron") and self._required:
            raise TypeError(f"a cron calls {self.name} without arguments, so give {self._required[0]} a default")
        if self.cron and options.get("priority"):
            log.warning("the cron of the task %s enqueues with the priority 0, and not with the task's", self.name)
        self._origin = _module_of(function), function.__qualname__
        add_task(queue._tasks, self)
        DECLARED[queue.name, self.name, self._origin, queue._queue_identity] = self
        RESULT_LOADERS[queue.name, self.name] = self._load_result

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return typing.cast(T, self.function(*args, **kwargs))

    def job(self, id: str | int) -> JobHandle[T]:
        """Like `Queue.job`, but the job's result is typed as this task's return type."""
        return self._typed(self.queue.job(id))

    @functools.cached_property
    def _codecs(self) -> tuple[Codec, Codec]:
        """Returns the codecs of the arguments and the result. They are made at first use, because annotations may
        name classes that are defined later.
        """
        compiler, fields = Compiler(), {}
        try:
            hints = typing.get_type_hints(self.function, include_extras=True)
            for name, of in self._signature.parameters.items():
                hint = hints.get(name, Any)
                if hint is Job:
                    raise TypeError("a task gets its arguments, and finds its job with wiber.current_job()")
                if of.kind is of.VAR_POSITIONAL:
                    hint = types.GenericAlias(tuple, (hint, ...))
                elif of.kind is of.VAR_KEYWORD:
                    hint = types.GenericAlias(dict, (str, hint))
                elif of.default is None:
                    hint = typing.Optional[hint]  # noqa: UP045 - Not every annotation has `|`.
                fields[name] = compiler.codec(hint)
            return record(fields, self._required), compiler.codec(hints.get("return", Any))
        except NameError as error:
            advice = "define or import it at the top level of its module, and not under TYPE_CHECKING"
            raise TypeError(f"the task {self.name} needs its annotations, but the {error}; {advice}") from None
        except TypeError as error:
            raise TypeError(f"the task {self.name}: {error}{self._advice}") from None

    @property
    def _advice(self) -> str:
        return "; if its decorator adds or takes arguments, call it from a plain task" if self._is_decorated else ""

    @validating
    def _begin_call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, Token[Call | None]]:
        codec, keywords = self._codecs[0], list(kwargs) if self._is_decorated else None
        try:
            # `bind` is slow, so call it only when necessary. The codec also detects missing arguments.
            if kwargs or len(args) != len(self._positional):
                arguments = dict(self._signature.bind(*args, **kwargs).arguments)
            else:
                arguments = dict(zip(self._positional, args, strict=True))
            data, call = calls.dump(self.name, codec, arguments, keywords)
            return data, CALL.set(call)
        except (Misfit, TypeError) as error:
            options = (kwargs.keys() & JobOptions.__optional_keys__) - {"name", *self._signature.parameters}
            advice = f"; for an option of the job, write task.options({min(options)}=…).enqueue(…)" if options else ""
            raise TypeError(f"the arguments do not fit the task {self.name}: {error}{advice or self._advice}") from None

    def _run(self, job: Job) -> Any:
        function: Callable[..., Any] = self.function
        try:
            data = {} if job.text in ("", "null") else job.data
            arguments, keywords = calls.load(self.name, self._codecs[0], data, notes_of(job))
        except Misfit as error:
            raise of_other_version(f"the data does not fit the task {self.name}: {error}") from None
        except (ValueError, RecursionError) as error:
            raise InvalidData(f"the data does not fit the task {self.name}: {error}") from None
        if keywords is None and self._takes_names:
            if self._is_decorated and arguments:
                cause = "a job does not say how it was called; a decorator that reads `args` must read `kwargs`, too"
                warn_once(f"the decorator of the task {self.name} gets all arguments as keywords, because {cause}")
            return function(**arguments)
        args, kwargs = calls.spread(self._signature, arguments, keywords)
        return function(*args, **kwargs)

    def _dump_result(self, value: Any) -> Encoded:
        try:
            return dump_value(f"the result of the task {self.name}", self._codecs[1], value)
        except Misfit as misfit:
            raise TypeError(f"the result does not fit the task {self.name}: {misfit}") from None

    def _load_result(self, value: Any, content_type: str | None) -> Any:
        try:
            return load_value(self._codecs[1], value, content_type)
        except Misfit as misfit:
            raise ResultMissing(
                f"the job is done, but its result does not fit the task {self.name}: {misfit}"
            ) from None

    def _typed(self, handle: JobHandle[Any]) -> JobHandle[T]:
        handle._rebuild = self._load_result
        return handle

    def __repr__(self) -> str:
        return f"<Task {self.name} of {self.queue.name}>"


class AsyncTask(Task[P, T]):
    """A task whose function is `async`."""

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T:  # type: ignore[override]
        return typing.cast(T, await self.function(*args, **kwargs))


class TaskDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, T]], /) -> AsyncTask[P, T]: ...

    @overload
    def __call__(self, function: Callable[P, T], /) -> Task[P, T]: ...


def add_task(tasks: dict[str, Task[..., Any]], task: Task[..., Any]) -> None:
    """Adds `task` to `tasks`. Raises `ValueError` if a different function already has the same task name. Two
    closures from the same factory count as different functions, even though they share their code.
    """
    other = tasks.get(task.name, task)
    if other._origin != task._origin or ("<" in task._origin[1] and other.function is not task.function):
        both = " and ".join(".".join(of._origin) for of in (other, task))
        raise ValueError(f"{both} are both the task {task.name} of {task.queue.name}; give one of them another name=")
    tasks[task.name] = task
