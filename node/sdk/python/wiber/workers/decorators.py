"""Finds the arguments that a task's decorators look for only among the keywords.

Version 0.3.0 passed all arguments of a job as keywords. Now they arrive as the producer passed them, so such a
decorator misses a positional argument. The search reads the wrappers' code without running it. It does not see a name
that only another function of the decorator uses.
"""

from __future__ import annotations

import contextlib
import dis
import inspect
import itertools
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType

#: A wrapper that uses one of these matches positional arguments to their names.
_BINDERS = frozenset(("bind", "bind_partial", "getcallargs", "zip"))


def keywords_read_by(function: Callable[..., object]) -> set[str]:
    """Returns the names that the wrappers around `function` seem to look up in their keywords only."""
    names = set[str]()

    def visit(wrapper: object) -> bool:
        if isinstance(wrapper, FunctionType) and not _reads_positions(wrapper.__code__):
            names.update(_keywords_of(wrapper))
        return False

    inspect.unwrap(function, stop=visit)
    return names


def _reads_positions(code: CodeType) -> bool:
    """Returns whether a wrapper names all its positional arguments, binds them, or takes an item of `*args`."""
    if not code.co_flags & inspect.CO_VARARGS or _BINDERS & {*code.co_names, *code.co_freevars}:
        return True
    args = code.co_varnames[code.co_argcount + code.co_kwonlyargcount]
    return any(
        first.argval == args and second.opname in ("LOAD_CONST", "LOAD_SMALL_INT") and type(second.argval) is int
        for first, second in itertools.pairwise(dis.get_instructions(code))
    )


def _keywords_of(wrapper: FunctionType) -> Iterator[str]:
    """Yields a wrapper's keyword-only parameters. If it has `**kwargs`, also yields the texts that could be keys."""
    code = wrapper.__code__
    yield from code.co_varnames[code.co_argcount : code.co_argcount + code.co_kwonlyargcount]
    if code.co_flags & inspect.CO_VARKEYWORDS:
        values = list(code.co_consts)
        for cell in wrapper.__closure__ or ():
            # A variable that is not assigned yet has no value, and so names no keyword.
            with contextlib.suppress(ValueError):
                values.append(cell.cell_contents)
        named = code.co_varnames[: code.co_argcount]
        # `isinstance` would ask a proxy for its class, and thereby run the program's code, which can raise.
        yield from (value for value in values if issubclass(type(value), str) and value not in named)
