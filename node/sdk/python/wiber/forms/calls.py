"""Converts a task call to job data and back.

The data maps argument names to values. Any *notes* are sent in a header, or after the data if they are long. Notes
record the details of the values that JSON cannot express. For a decorated function, they also record which arguments
were passed as keywords.
"""

from __future__ import annotations

import inspect
from typing import Any

from .codec import Codec, Notes, dump_noted, unpacked
from .message import Call
from .notices import warn_once

#: Half of a message's room for headers, in bytes.
_MAX_NOTES_BYTES = 4096


def dump(task: str, codec: Codec, arguments: dict[str, Any], keywords: list[str] | None) -> tuple[Any, Call]:
    notes = Notes(None if keywords is None else {"keywords": keywords})
    data, header, trailer = dump_noted(f"a call of the task {task}", codec, arguments, notes, _MAX_NOTES_BYTES)
    return data, Call(task, header, trailer)


def load(task: str, codec: Codec, data: Any, header: str | None) -> tuple[dict[str, Any], list[str] | None]:
    """Decodes a job's data. Returns the arguments by name, and which of them were passed as keywords, if that is
    known.
    """
    notes = unpacked(header) if header else None
    arguments = notes.run(codec.load, data) if notes else codec.load(data)
    for name, value in arguments.items():
        is_model = type(data[name]) is dict and not getattr(value, "__pydantic_root_model__", True)
        if is_model and len(data[name]) > len(vars(value)) + len(value.__pydantic_extra__ or ()):
            advice = 'with extra="forbid" in the model, such a job is retried for a newer worker'
            warn_once(f"the task {task} ignores unknown fields of its argument {name}; {advice}")
    return arguments, notes.found.get("keywords") if notes else None


def spread(
    signature: inspect.Signature, arguments: dict[str, Any], keywords: list[str] | None
) -> tuple[list[Any], dict[str, Any]]:
    """Rebuilds `args` and `kwargs` as the producer passed them, as far as the task's current signature allows."""
    if keywords is None:
        bound = inspect.BoundArguments(signature, arguments)
        bound.apply_defaults()
        return list(bound.args), bound.kwargs
    args, named, parameters = list[Any](), dict(arguments), list(signature.parameters.values())
    for at, of in enumerate(parameters):
        if of.kind is of.VAR_POSITIONAL:
            args += named.pop(of.name, ())
        elif of.kind is of.VAR_KEYWORD:
            named.update(named.pop(of.name, {}))
        elif of.kind is not of.KEYWORD_ONLY and len(args) == at:
            must = any(
                on.name in named and on.kind in (on.POSITIONAL_ONLY, on.VAR_POSITIONAL) for on in parameters[at:]
            )
            if must or (of.name in named and of.name not in keywords):
                args.append(named.pop(of.name, of.default))
    return args, {name: named[name] for name in keywords if name in named} | named
