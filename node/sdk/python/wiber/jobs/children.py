"""The child jobs that a parent job has waited for. There can be a million, so they are read in pages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Generic, cast

from ..connections.threads import blocking, on_loop
from ..forms.errors import ResultMissing, WiberError
from ..forms.message import Message
from ..forms.records import JobFields, Status, outcome_of, result_type_of

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    T_co = TypeVar("T_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    T_co = TypeVar("T_co", covariant=True)

#: Rebuilds the results of each task, by its queue and name. A run after a complete join does not see the messages.
RESULT_LOADERS: dict[tuple[str | None, str | None], Callable[[Any, str | None], Any]] = {}

if TYPE_CHECKING:

    class TaskMessage(Message, Generic[T_co]):
        """A `Message` whose type parameter declares the task's result type for type checkers."""


class Child(Generic[T_co]):
    """One child. If it was purged, or the user may not read it, only its position and its state are known."""

    def __init__(self, fields: JobFields) -> None:
        self._fields = fields
        self.position: int = fields["position"]
        """Its place in the parent's list, from 0."""
        self.state: Status = fields["state"]
        self.queue: str | None = fields.get("queue")
        self.id: str | None = fields.get("id")
        self.name: str | None = fields.get("name")
        self.result_missing: str | None = fields.get("result_missing")
        """Why a done child lacks its result."""
        self.error: str | None = fields.get("error")
        self.error_kind: str | None = fields.get("error_kind")

    @property
    def result(self) -> T_co | None:
        """The value that its handler has returned, or `None` if it has none."""
        return self._outcome() if self.state == "done" and not self.result_missing else None

    def _outcome(self, join: str | None = None) -> T_co:
        title = f"the child {self.position}" + (f" ({self.id} of {self.queue})" if self.id else "")
        if self.state not in ("done", "dead", "cancelled", "lost"):
            raise ResultMissing(f"{title} has not ended: it is {self.state}")
        try:
            value = outcome_of(title, self._for_parent() if join else self._fields)
        except WiberError as error:
            error._is_final, error._join = bool(join), join
            raise
        rebuild = RESULT_LOADERS.get((self.queue, self.name))
        return cast(T_co, rebuild(value, result_type_of(self._fields)) if rebuild else value)

    def _for_parent(self) -> JobFields:
        """Returns this child job's fields, for use in the exception that its parent gets.

        That exception shows only the first line of `error`, so `error` is reduced to the line that names the
        cause.
        """
        if self.state == "dead":
            cause = self._fields.get("error_cause") or "it has crashed, or was retried or purged"
            return {**self._fields, "error": cause}
        advice = "a retry of the parent runs this child again"
        return {**self._fields, "result_missing": self.result_missing and f"{self.result_missing}; {advice}"}

    def __repr__(self) -> str:
        return f"<Child {self.position} {self.state} id={self.id!r}>"


class Children(Generic[T_co]):
    """The child jobs that a parent has waited for, with a count for each final state. Iterate with `for` or `async
    for` to get each `Child`, in the order that the parent listed them.
    """

    def __init__(
        self, counts: Mapping[str, int], read: Callable[[int], Coroutine[Any, Any, Any]], awaited_in: str | None = None
    ) -> None:
        self.total, self.open, self.done = counts["total"], counts["open"], counts["done"]
        self.dead, self.cancelled, self.lost = counts["dead"], counts["cancelled"], counts["lost"]
        self._read, self._awaited_in = read, awaited_in

    def results(self) -> list[T_co]:
        """Returns all results. Raises `JobFailed`, `JobCancelled`, `JobLost` or `ResultMissing` if a child has
        none.

        If the parent's handler does not catch this error, the parent is dead at once. Retrying the parent also
        runs that child again.
        """
        return [child._outcome(self._awaited_in) for child in self]

    async def aresults(self) -> list[T_co]:
        """The `async` form of `results`."""
        return [child._outcome(self._awaited_in) async for child in self]

    def __len__(self) -> int:
        return self.total

    def __iter__(self) -> Iterator[Child[T_co]]:
        position = 0
        while position is not None:
            page = blocking(self._read)(position)
            yield from map(Child, page["children"])
            position = page["next"]

    async def __aiter__(self) -> AsyncIterator[Child[T_co]]:
        position = 0
        while position is not None:
            page = await on_loop(self._read)(position)
            for fields in page["children"]:
                yield Child(fields)
            position = page["next"]

    def __repr__(self) -> str:
        return f"<Children {self.done} of {self.total} done>"
