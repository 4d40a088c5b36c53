"""Encodes and decodes the values of steps and signals. A handler always receives the value as decoded from its
stored form, so the first run and later runs see the same value.
"""

from __future__ import annotations

import base64
import functools
import inspect
import types
import typing
from collections import abc
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from ..forms.codec import Codec, Misfit, dump_value, load_value, part, type_with_notes
from ..forms.errors import InvalidData, of_other_version
from ..forms.message import Encoded, decoded
from ..forms.values import Compiler

_AS_IS = Codec(lambda value: value, lambda value: value)
_PLAIN = (str, bytes, bytearray, memoryview, int, float, bool, type(None))


def _return_type(function: Callable[..., object]) -> Any:
    while isinstance(function, partial):
        function = function.func
    if isinstance(function, type):
        return function
    function = inspect.unwrap(function)
    if (hint := getattr(function, "__annotations__", {}).get("return")) is None:
        return None
    # Evaluate only the return annotation, because the types of the parameters need not exist at run time.
    only = types.SimpleNamespace(__annotations__={"return": hint})
    hint = typing.get_type_hints(only, getattr(function, "__globals__", {}), include_extras=True)["return"]
    return typing.get_args(hint)[-1] if typing.get_origin(hint) in (abc.Awaitable, abc.Coroutine) else hint


@functools.lru_cache(maxsize=1024)
def _compiled(hint: Any) -> Codec:
    return Compiler().codec(hint)


def codec_for(what: str, hint: Any, function: Callable[..., object] | None = None) -> Codec:
    """Returns the codec for the type `hint`. If `hint` is `None`, uses the return annotation of `function`."""
    try:
        hint = _return_type(function) if hint is None and function else hint
        return _AS_IS if hint in (None, Any, bytes) else _compiled(hint)
    except NameError as error:
        raise TypeError(f"{what} needs its annotations, but the {error}; pass the type as returns=") from None
    except TypeError as error:
        raise TypeError(f"{what}: {error}") from None


def dump(what: str, codec: Codec, value: Any) -> Encoded:
    try:
        return dump_value("the value of a step", codec, value)
    except (Misfit, TypeError, ValueError, RecursionError) as error:
        advice = "return JSON, such as an id, or name the type by the function's annotation or by returns="
        raise InvalidData(f"{what} has run, but its value cannot be stored: {error}; {advice}") from None


def dump_by_class(what: str, value: Any) -> Encoded:
    """Encodes `value` according to its runtime class. Used when the sender has no type annotation, and only the
    reader specifies a type.
    """

    def convert(way: int, model: Any, given: Any) -> Any:
        """Encodes `given` if `way` is 0, and decodes it if `way` is 1. `model` has the same shape as `given`, and
        the class of each of its elements selects the codec for that position.
        """
        if isinstance(model, _PLAIN):
            return given
        if isinstance(model, dict):
            return {key: part("<value>", partial(convert, way, of), given[key], str(key)) for key, of in model.items()}
        if type(model) in (list, tuple):
            return [part(at, partial(convert, way, of), given[at]) for at, of in enumerate(model)]
        return codec_for(what, type(model))[way](given)

    try:
        return dump_value(what, Codec(partial(convert, 0, value), partial(convert, 1, value)), value)
    except Misfit as misfit:
        raise TypeError(f"{what} does not fit its class: {misfit}") from None


def document_of(value: Encoded) -> dict[str, Any]:
    """Returns the value as it appears in a node's answer: `content_type`, plus `text` or `base64`."""
    try:
        return {"content_type": value[0], "text": value[1].decode()}
    except UnicodeDecodeError:
        return {"content_type": value[0], "base64": base64.b64encode(value[1]).decode()}


def body_of(document: Mapping[str, Any]) -> bytes | None:
    """Reverses `document_of`. Returns `None` if the document has no value."""
    if document.get("base64") is not None:
        return base64.b64decode(document["base64"])
    text: str | None = document.get("text")
    return None if text is None else text.encode()


def value_of(step: Mapping[str, Any]) -> Any:
    return decoded(step.get("content_type"), step.get("text"), step.get("base64"))


def load(what: str, codec: Codec, step: Mapping[str, Any], empty: object = None) -> Any:
    """Decodes the stored value of `step`. If that value is absent or null, decodes `empty` instead."""
    try:
        content_type = type_with_notes(step.get("content_type"), step.get("text"), step.get("base64"))
        return load_value(codec, empty if (value := value_of(step)) is None else value, content_type)
    except (Misfit, ValueError, RecursionError) as error:
        raise of_other_version(f"the stored value of {what} does not fit its type: {error}") from None
