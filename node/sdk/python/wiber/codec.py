"""What all codecs share: their errors, their notes, and the check that a value arrives as it was sent.

JSON lacks some facts, such as the unset fields of a model. Other languages read that JSON, and a join recognizes its
children by it, so those facts travel beside it as notes. Only arguments have room for notes; other values warn.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import datetime
from enum import Enum
from typing import Any, NamedTuple

from .notices import SCALARS, warn_once

Convert = Callable[[Any], Any]
ALL_SET = "arrives with all of its fields marked as set"


class Misfit(Exception):
    """A value does not fit its annotation."""

    path = ""

    def __str__(self) -> str:
        return f"{self.path.lstrip('.') or 'the value'} {self.args[0]}"


class OtherVersion(Misfit):
    """A field or a choice is unknown or missing, so the value may fit another version of the program."""


class Codec(NamedTuple):
    dump: Convert
    load: Convert


class Notes:
    """The notes of one value. Each key is the path of a part, a colon, and the kind of the note."""

    path = ""
    #: Whether the value may arrive changed in spite of its notes.
    is_doubtful = False

    def __init__(self, found: dict[str, Any] | None = None) -> None:
        self.found = found or {}

    def run(self, convert: Convert, value: Any) -> Any:
        token = _NOTES.set(self)
        try:
            return convert(value)
        finally:
            _NOTES.reset(token)

    def adopt(self) -> None:
        """Makes the notes of a trial those of the part that is being dumped."""
        if outer := _NOTES.get():
            outer.found.update({outer.path + key: fact for key, fact in self.found.items()})
            outer.is_doubtful |= self.is_doubtful


_NOTES: ContextVar[Notes | None] = ContextVar("wiber.notes", default=None)


def note(kind: str, fact: object) -> None:
    if notes := _NOTES.get():
        notes.found[f"{notes.path}:{kind}"] = fact


def noted(kind: str) -> Any:
    return notes.found.get(f"{notes.path}:{kind}") if (notes := _NOTES.get()) else None


def doubt(is_doubtful: bool = True) -> None:
    if is_doubtful and (notes := _NOTES.get()):
        notes.is_doubtful = True


def part(place: str | int, convert: Convert, value: Any, position: int | str = "") -> Any:
    """Converts a part of a value. `position` tells apart the entries of a `dict`, whose keys may be secret."""
    if AS_IS.get(type(value)) is convert:
        return value
    if notes := _NOTES.get():
        outer, notes.path = notes.path, f"{notes.path}/{place}{position}"
    try:
        return convert(value)
    except Misfit as misfit:
        misfit.path = (f"[{place}]" if isinstance(place, int) else f".{place}") + misfit.path
        raise
    finally:
        if notes:
            notes.path = outer


def expect(value: Any, *kinds: type) -> Any:
    if not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds):
        raise Misfit(f"must be {kinds[0].__name__}, not {type(value).__name__}")
    return value


def _scalar(kind: type, value: Any) -> Any:
    if type(value) is kind:
        return value
    doubt()
    return json.loads(json.dumps(expect(value, kind)))


#: The conversions of the types that JSON has, too.
AS_IS: dict[type, Convert] = {kind: functools.partial(_scalar, kind) for kind in (str, int, bool, type(None))}


def built(kind: type, build: Convert, value: Any, misfit: type[Misfit] = Misfit) -> Any:
    try:
        return build(value)
    except (ValueError, TypeError, ArithmeticError, AssertionError) as error:
        raise misfit(f"is no valid {kind.__name__} ({type(error).__name__})") from None


def parts_of(value: Any) -> Mapping[Any, Any] | None:
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, dict):
        return dict(enumerate(of for item in value.items() for of in item))
    if isinstance(value, set | frozenset):
        return dict(enumerate(sorted(value, key=repr)))
    if hasattr(value, "__pydantic_fields_set__"):
        own = vars(value) | (value.__pydantic_extra__ or {}) | (value.__pydantic_private__ or {})
    elif hasattr(value, "__dataclass_fields__"):
        own = {name: getattr(value, name, None) for name in value.__dataclass_fields__} | getattr(value, "__dict__", {})
    else:
        return None
    for name in _cached_properties(value.__class__):
        own.pop(name, None)
    return dict(own)


@functools.lru_cache(maxsize=1024)
def _cached_properties(kind: type) -> list[str]:
    return [name for base in kind.__mro__ for name, of in vars(base).items() if type(of).__name__ == "cached_property"]


def changes(sent: Any, read: Any, path: str = "", above: tuple[int, ...] = ()) -> Iterator[tuple[str, Any, str]]:
    """Gives the path of each part that has not arrived as it was sent, that part, and what has happened to it."""
    if sent is read or id(sent) in above:
        return
    if (kind := type(sent)) is not type(read):
        if not (kind is int and type(read) is float and sent == read):
            yield path, sent, f"arrives as {type(read).__name__}"
    elif (parts := parts_of(sent)) is not None:
        if getattr(sent, "__pydantic_fields_set__", None) != getattr(read, "__pydantic_fields_set__", None):
            yield path, sent, ALL_SET
        if parts.keys() != (others := parts_of(read) or {}).keys():
            yield path, sent, "arrives with other attributes or items"
        for place, one in parts.items():
            other = others.get(place, one)
            if not (type(one) in SCALARS and type(one) is type(other) and one == other):
                yield from changes(one, other, f"{path}/{place}", (*above, id(sent)))
    elif isinstance(sent, datetime) and getattr(sent.tzinfo, "key", None) != getattr(read.tzinfo, "key", None):
        yield path, sent, "arrives with a fixed offset in place of its time zone"
    elif isinstance(sent, datetime) and sent.tzinfo is None and sent.fold != read.fold:
        yield path, sent, "arrives without its fold"
    # A lock equals only itself, NaN not even that, and the comparison of arrays gives no bool.
    elif (
        (sent.__class__.__eq__ is not object.__eq__ or isinstance(sent, Enum))
        and (sent == read) is False
        and repr(sent) != repr(read)
    ):
        yield path, sent, "arrives with another value"


def warn_of_change(what: str, codec: Codec, value: Any, sent: Any, notes: Notes) -> None:
    try:
        found = changes(value, notes.run(codec.load, sent))
        change = next((f"a value of type {type(of).__name__} {how}" for _, of, how in found), None)
    except Misfit as misfit:
        change = f"{misfit} when it is read back"
    if change:
        warn_once(f"in {what}, {change}; if that matters, convert it first, or annotate its exact type")


def dump_without_notes(what: str, codec: Codec, value: Any) -> Any:
    if AS_IS.get(type(value)) is codec.dump:
        return value
    sent = (notes := Notes()).run(codec.dump, value)
    if notes.found or notes.is_doubtful:
        warn_of_change(what, codec, value, sent, Notes())
    return sent
