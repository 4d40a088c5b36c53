"""Encodes the arguments and results of tasks as JSON, and decodes them according to their annotations.

Each annotation is compiled once into an encode function and a decode function. Both refuse values that do not
match the annotation, so a value never changes its type in transit. Error messages contain the location and the
types, but never the value, which could be secret.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import math
import types
import typing
from collections import abc
from collections.abc import Collection, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, EnumMeta
from pathlib import PurePath
from typing import Any
from uuid import UUID

from .classes import of_fields, of_pydantic
from .codec import (
    AS_IS,
    Codec,
    Convert,
    Misfit,
    Notes,
    built,
    doubt,
    expect,
    note,
    noted,
    part,
    with_zone,
    zone_of,
)
from .notices import change_in
from .unions import as_member, union

_LISTS = (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_SETS = (set, frozenset, abc.Set, abc.MutableSet)
_COLLECTIONS = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}


def _plain(value: Any) -> Any:
    if value is None:
        return None
    try:
        json.dumps(value, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise Misfit(f"needs an annotation that names its type: {error}") from None
    if change := change_in(value):
        raise Misfit(f"needs an annotation that names its type: {change}")
    return value


def _float(value: Any) -> float:
    if type(value) is float and math.isfinite(value):
        return value
    if not math.isfinite(number := built(float, float, expect(value, float, int))):
        raise Misfit("must be finite, because JSON has no other numbers")
    return float(number)


def _dump_float(value: Any) -> float:
    if type(value) is float and math.isfinite(value):
        return value
    if (number := _float(value)) == value and type(value) is int:
        note("int", True)
    else:
        doubt()
    return number


def _dump_timedelta(value: Any) -> Any:
    # A duration above about 270 years loses its microseconds as a float of seconds. For very long durations, `doubt`
    # therefore requests a check that the value survives encoding.
    doubt(type(expect(value, timedelta)) is not timedelta or abs(value.days) > 50_000)
    return value.total_seconds()


def _text(kind: type, write: Convert, read: Convert) -> Codec:
    def dump(value: Any) -> Any:
        doubt(type(value) is not kind)
        return write(expect(value, kind))

    return Codec(dump, lambda text: built(kind, read, expect(text, str)))


def _date_or_time(kind: Any) -> Codec:
    def write(value: Any) -> Any:
        if isinstance(value, datetime) and not issubclass(kind, datetime):
            raise Misfit("must be date, not datetime")
        if zone := zone_of(value):
            note("zone", zone)
        return value.isoformat()

    # Replace the `Z` that JavaScript writes, because Python 3.10 cannot parse it.
    return _text(kind, write, lambda text: with_zone(kind.fromisoformat(text.replace("Z", "+00:00")), noted("zone")))


def _literal(choices: tuple[Any, ...]) -> Codec:
    sent = tuple(choice.value if isinstance(choice, Enum) else choice for choice in choices)

    def convert(value: Any, sources: tuple[Any, ...], targets: tuple[Any, ...]) -> Any:
        for source, target in zip(sources, targets, strict=True):
            if type(value) is type(source) and value == source:
                return target
        raise Misfit(f"must be one of {list(sources)}")

    return Codec(lambda value: convert(value, choices, sent), lambda value: convert(value, sent, choices))


def _optional(codec: Codec) -> Codec:
    return Codec(
        lambda value: None if value is None else codec.dump(value),
        lambda value: None if value is None else codec.load(value),
    )


def _collection(kind: type, build: type, item: Codec) -> Codec:
    def dump(items: Any) -> list[Any]:
        # Refuse strings, bytes and mappings. They are iterable, but the task would receive a collection of their
        # characters, bytes or keys.
        expected = build if isinstance(items, str | bytes | Mapping) else kind
        if (given := type(expect(items, expected))) in _COLLECTIONS.values() and given is not build:
            note("collection", given.__name__)
        else:
            doubt(given is not build)
        if isinstance(items, set | frozenset):
            # Sort a set's items, because their iteration order differs between processes. A job or child job that is
            # enqueued again must encode to the same bytes.
            items = Notes().run(
                lambda of: sorted(of, key=lambda one: json.dumps(part("<item>", item.dump, one))), items
            )
        return [part(at, item.dump, value) for at, value in enumerate(items)]

    def load(items: Any) -> Any:
        given = _COLLECTIONS.get(noted("collection"), build)
        values = [part(at, item.load, value) for at, value in enumerate(expect(items, list))]
        return (given if issubclass(given, kind) else build)(values)

    return Codec(dump, load)


def _tuple(items: list[Codec]) -> Codec:
    def convert(values: Any, converts: list[Convert]) -> list[Any]:
        doubt(type(values) not in (tuple, list))
        if len(values) != len(items):
            raise Misfit(f"must have {len(items)} items, not {len(values)}")
        return [part(at, converts[at], value) for at, value in enumerate(values)]

    return Codec(
        lambda values: convert(expect(values, tuple), [item.dump for item in items]),
        lambda values: tuple(convert(expect(values, list), [item.load for item in items])),
    )


def _mapping(key: Codec, item: Codec) -> Codec:
    def load_key(text: str) -> Any:
        try:
            return key.load(text)
        except Misfit as misfit:
            try:
                return key.load(json.loads(text))
            except ValueError:
                raise misfit from None

    def dump_key(value: Any) -> str:
        text = sent if isinstance(sent := key.dump(value), str) else json.dumps(sent)
        if load_key(text) != value:
            raise Misfit(f"of type {type(value).__name__} would arrive as str; annotate the keys with one type")
        return text

    def dump(items: Any) -> dict[str, Any]:
        doubt(type(expect(items, dict, Mapping)) is not dict)
        texts = [part("<key>", keys.dump, name, f"<{at}>") for at, name in enumerate(items)]
        if len(set(texts)) < len(texts):
            raise Misfit("has two keys that look the same in JSON")
        return {text: part("<value>", item.dump, of, text) for text, of in zip(texts, items.values(), strict=True)}

    def load(items: Any) -> dict[Any, Any]:
        return {
            part("<key>", keys.load, text, f"<{at}>"): part("<value>", item.load, of, text)
            for at, (text, of) in enumerate(expect(items, dict, Mapping).items())
        }

    keys = key if key.dump is AS_IS[str] else Codec(dump_key, load_key)
    return Codec(dump, load)


def record(fields: Mapping[str, Codec], required: Collection[str]) -> Codec:
    """Returns the codec of a `dict` with these keys."""

    def both(converts: dict[str, Convert]) -> Convert:
        def convert(values: Any) -> dict[str, Any]:
            if expect(values, dict).keys() != converts.keys():
                if missing := [name for name in required if name not in values]:
                    raise Misfit(f"lacks {', '.join(missing)}")
                if unknown := values.keys() - converts.keys():
                    raise Misfit(f"has the unknown field {unknown.pop()!r:.80}")
            return {name: part(name, converts[name], value) for name, value in values.items()}

        return convert

    return Codec(*(both({name: codec[way] for name, codec in fields.items()}) for way in (0, 1)))


class Compiler:
    """Compiles type annotations into codecs. Raises `TypeError` for a type that JSON cannot represent, and
    `NameError` for a type name that cannot be resolved.
    """

    def __init__(self) -> None:
        #: The classes and aliases that have been begun. They may contain themselves.
        self._named: dict[Any, Codec] = {}

    def codec(self, hint: Any, variables: Mapping[Any, Any] = types.MappingProxyType({})) -> Codec:
        if isinstance(hint, typing.TypeVar):
            return self.codec(variables.get(hint, hint.__bound__ or Any))
        if variables and typing.get_origin(hint) and (free := getattr(hint, "__parameters__", ())):
            hint = hint[tuple(variables.get(variable, Any) for variable in free)]
        kind: Any = typing.get_origin(hint) or hint
        of = typing.get_args(hint)
        if kind in (Any, object) or isinstance(kind, typing.ForwardRef):
            return Codec(_plain, lambda value: value)
        if kind is None or getattr(kind, "_name", None) in ("NoReturn", "Never"):
            return self.codec(type(None))
        if kind is typing.Annotated and any(
            type(note).__module__.startswith(("pydantic", "annotated_types")) for note in of[1:]
        ):
            return of_pydantic(hint)
        if kind is typing.Annotated or getattr(kind, "_name", None) in ("Required", "NotRequired", "ReadOnly", "Final"):
            return self.codec(of[0])
        if isinstance(kind, typing.NewType):
            return self.codec(kind.__supertype__)
        if kind is typing.Literal:
            return _literal(of)
        if kind in (typing.Union, types.UnionType):
            # Try `float` and `str` last, because they would match values of other members: `float` accepts an `int`,
            # and `str` accepts a member of a string enum.
            members = sorted(
                of, key=lambda one: one is float or (one is str and any(isinstance(other, EnumMeta) for other in of))
            )
            codecs = [(member, self.codec(member)) for member in members if member is not type(None)]
            codec = codecs[0][1] if len(codecs) == 1 else union(codecs)
            return _optional(codec) if len(codecs) < len(of) else codec
        if kind is tuple and of and of[-1] is not ...:
            return _tuple(list(map(self.codec, of)))
        if kind is tuple or kind in _LISTS or kind in _SETS:
            build = kind if kind in (tuple, frozenset) else list if kind in _LISTS else set
            return _collection(kind, build, self.codec(of[0] if of else Any))
        if kind in (dict, abc.Mapping, abc.MutableMapping):
            return _mapping(*map(self.codec, of or (Any, Any)))
        if hint not in self._named:
            named = self._named
            named[hint] = Codec(lambda value: named[hint].dump(value), lambda value: named[hint].load(value))
            variables = dict(zip(getattr(kind, "__parameters__", ()), of, strict=False))
            for base in getattr(kind, "__orig_bases__", ()):
                inherited = zip(
                    getattr(typing.get_origin(base), "__parameters__", ()), typing.get_args(base), strict=False
                )
                variables = {name: variables.get(given, given) for name, given in inherited} | variables
            is_alias = type(kind).__name__ == "TypeAliasType"
            named[hint] = (
                self.codec(kind.__value__, variables) if is_alias else as_member(hint, self._of_class(kind, variables))
            )
        return self._named[hint]

    def _of_class(self, kind: Any, variables: Mapping[Any, Any]) -> Codec:
        if kind in AS_IS:
            return Codec(AS_IS[kind], AS_IS[kind])
        if kind is float:
            return Codec(_dump_float, lambda value: int(_float(value)) if noted("int") else _float(value))
        if kind is bytes:
            return _text(
                bytes, lambda of: base64.b64encode(of).decode(), lambda of: base64.b64decode(of, validate=True)
            )
        if kind is timedelta:
            return Codec(
                _dump_timedelta,
                lambda value: built(kind, lambda number: timedelta(seconds=number), _float(value)),
            )
        if kind is Decimal:
            return Codec(
                _text(kind, str, kind).dump,
                lambda value: built(kind, kind, str(expect(value, str, int, float))),
            )
        if hasattr(kind, "__get_pydantic_core_schema__") or hasattr(kind, "__pydantic_validator__"):
            return of_pydantic(kind)
        if isinstance(kind, type):
            if issubclass(kind, Enum):
                return Codec(lambda value: _plain(expect(value, kind).value), lambda value: built(kind, kind, value))
            if issubclass(kind, (date, time)):
                return _date_or_time(kind)
            if issubclass(kind, (UUID, PurePath)):
                return _text(kind, str, kind)
            if any(hasattr(kind, mark) for mark in ("__dataclass_fields__", "__required_keys__", "_field_defaults")):
                return self._of_fields(kind, variables)
        name = getattr(kind, "__name__", kind)
        raise TypeError(f"JSON cannot carry the type {name}; pass an id, a dataclass or a pydantic model instead")

    def _of_fields(self, kind: Any, variables: Mapping[Any, Any]) -> Codec:
        """Compiles a `TypedDict`, a `NamedTuple` or a dataclass."""
        hints = typing.get_type_hints(kind, localns={kind.__name__: kind}, include_extras=True)
        later: list[str] = []
        if issubclass(kind, dict):
            # Read `Required` and `NotRequired` from the hints, because `__required_keys__` misses them in annotations
            # that are strings.
            marks = {name: getattr(typing.get_origin(hint), "_name", "") for name, hint in hints.items()}
            names, listed = list(hints), vars(kind)["__required_keys__"]
            required = [of for of in names if marks[of] == "Required" or (of in listed and marks[of] != "NotRequired")]
        elif hasattr(kind, "_field_defaults"):
            names, required = kind._fields, [name for name in kind._fields if name not in kind._field_defaults]
        else:
            if any(isinstance(hint, dataclasses.InitVar) for hint in hints.values()):
                raise TypeError(f"{kind.__name__} cannot be rebuilt from its fields, because it has an InitVar")
            own = dataclasses.fields(kind)
            names, later = [field.name for field in own], [field.name for field in own if not field.init]
            missing = dataclasses.MISSING
            required = [of.name for of in own if of.init and of.default is missing and of.default_factory is missing]
        fields = record({name: self.codec(hints.get(name, Any), variables) for name in names}, required)
        return fields if issubclass(kind, dict) else of_fields(kind, fields, names, later)
