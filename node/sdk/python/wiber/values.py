"""Turns the arguments and results of tasks into JSON, and rebuilds them from their annotations.

An annotation is compiled once into a pair of functions. Both refuse what does not fit, so no value changes its type on
the way. Their errors name places and types, and never values, which may be secret.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import importlib
import json
import math
import types
import typing
from collections import abc
from collections.abc import Callable, Collection, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, EnumMeta
from pathlib import PurePath
from typing import Any, NamedTuple
from uuid import UUID

from .notices import change_in

Convert = Callable[[Any], Any]
_LISTS = (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_SETS = (set, frozenset, abc.Set, abc.MutableSet)


class Misfit(Exception):
    """A value does not fit its annotation."""

    path = ""

    def __str__(self) -> str:
        return f"{self.path.lstrip('.') or 'the value'} {self.args[0]}"


class Codec(NamedTuple):
    dump: Convert
    load: Convert


def _expect(value: Any, *kinds: type) -> Any:
    if not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds):
        raise Misfit(f"must be {kinds[0].__name__}, not {type(value).__name__}")
    return value


def _exactly(value: Any, kind: type) -> Any:
    """An object of a subclass would lose its class and its further fields."""
    if value.__class__ is not kind:
        raise Misfit(f"must be {kind.__name__}, not {type(value).__name__}")
    return value


def _at(place: str | int, convert: Convert, value: Any) -> Any:
    try:
        return convert(value)
    except Misfit as misfit:
        misfit.path = (f"[{place}]" if isinstance(place, int) else f".{place}") + misfit.path
        raise


def _built(kind: type, build: Convert, value: Any) -> Any:
    try:
        return build(value)
    except (ValueError, TypeError, ArithmeticError, AssertionError) as error:
        raise Misfit(f"is no valid {kind.__name__} ({type(error).__name__})") from None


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
    if not math.isfinite(number := _built(float, float, _expect(value, float, int))):
        raise Misfit("must be finite, because JSON has no other numbers")
    return float(number)


def _scalar(kind: type) -> Codec:
    def convert(value: Any) -> Any:
        return value if type(value) is kind else json.loads(json.dumps(_expect(value, kind)))

    return Codec(convert, convert)


def _text(kind: type, write: Convert, read: Convert) -> Codec:
    return Codec(lambda value: write(_expect(value, kind)), lambda text: _built(kind, read, _expect(text, str)))


def _moment(kind: Any) -> Codec:
    def write(value: Any) -> Any:
        if isinstance(value, datetime) and not issubclass(kind, datetime):
            raise Misfit("must be date, not datetime")
        return value.isoformat()

    # Python 3.10 does not read the Z that JavaScript writes.
    return _text(kind, write, lambda text: kind.fromisoformat(text.replace("Z", "+00:00")))


def _literal(choices: tuple[Any, ...]) -> Codec:
    sent = tuple(choice.value if isinstance(choice, Enum) else choice for choice in choices)

    def convert(value: Any, sources: tuple[Any, ...], targets: tuple[Any, ...]) -> Any:
        for source, target in zip(sources, targets, strict=True):
            if type(value) is type(source) and value == source:
                return target
        raise Misfit(f"must be one of {list(sources)}")

    return Codec(lambda value: convert(value, choices, sent), lambda value: convert(value, sent, choices))


def _union(members: list[Codec]) -> Codec:
    dumps, loads = zip(*members, strict=True)

    def fitting(converts: tuple[Convert, ...], value: Any) -> dict[int, Any]:
        found, misfits = {}, []
        for at, convert in enumerate(converts):
            try:
                found[at] = convert(value)
            except Misfit as misfit:
                misfits.append(str(misfit))
        if not found:
            raise Misfit(f"fits no type of its union: {'; '.join(misfits)}")
        return found

    def choose(sent: Any) -> tuple[int, Any]:
        """Prefers a member that loses nothing: a model may ignore fields, and `datetime` also reads a date."""
        found = list(fitting(loads, sent).items())
        for at, value in found if len(found) > 1 else ():
            with contextlib.suppress(Misfit):
                if dumps[at](value) == sent:
                    return at, value
        return found[0]

    def dump(value: Any) -> Any:
        found = fitting(dumps, value)
        at, read = choose(sent := found[min(found)])
        if at not in found:
            raise Misfit(f"would arrive as {type(read).__name__}, which comes first in its union and looks the same")
        return sent

    return Codec(dump, lambda value: choose(value)[1])


def _optional(codec: Codec) -> Codec:
    return Codec(
        lambda value: None if value is None else codec.dump(value),
        lambda value: None if value is None else codec.load(value),
    )


def _collection(kind: type, build: type, item: Codec) -> Codec:
    def dump(items: Any) -> list[Any]:
        # These are iterable, but would arrive in pieces.
        expected = build if isinstance(items, str | bytes | Mapping) else kind
        sent = [_at(at, item.dump, value) for at, value in enumerate(_expect(items, expected))]
        # The order of a set differs between processes, but a repeated job or child must have the same bytes.
        return sorted(sent, key=json.dumps) if isinstance(items, set | frozenset) else sent

    return Codec(
        dump,
        lambda items: build(_at(at, item.load, value) for at, value in enumerate(_expect(items, list))),
    )


def _tuple(items: list[Codec]) -> Codec:
    def convert(values: Any, converts: list[Convert]) -> list[Any]:
        if len(values) != len(items):
            raise Misfit(f"must have {len(items)} items, not {len(values)}")
        return [_at(at, converts[at], value) for at, value in enumerate(values)]

    return Codec(
        lambda values: convert(_expect(values, tuple), [item.dump for item in items]),
        lambda values: tuple(convert(_expect(values, list), [item.load for item in items])),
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

    def both(of_key: Convert, of_item: Convert) -> Convert:
        return lambda items: {
            _at("<key>", of_key, name): _at("<value>", of_item, value)
            for name, value in _expect(items, dict, Mapping).items()
        }

    return Codec(both(dump_key, item.dump), both(load_key, item.load))


def record(fields: Mapping[str, Codec], required: Collection[str]) -> Codec:
    """Returns the codec of a `dict` with these keys."""

    def both(converts: dict[str, Convert]) -> Convert:
        def convert(values: Any) -> dict[str, Any]:
            if _expect(values, dict).keys() != converts.keys():
                if missing := [name for name in required if name not in values]:
                    raise Misfit(f"lacks {', '.join(missing)}")
                if unknown := values.keys() - converts.keys():
                    raise Misfit(f"has the unknown field {unknown.pop()!r:.80}")
            return {name: _at(name, converts[name], value) for name, value in values.items()}

        return convert

    return Codec(*(both({name: codec[way] for name, codec in fields.items()}) for way in (0, 1)))


def _pydantic(hint: Any) -> Codec:
    pydantic = importlib.import_module("pydantic")
    adapter, is_model = pydantic.TypeAdapter(hint), hasattr(hint, "model_fields")

    def load(value: Any) -> Any:
        try:
            return adapter.validate_json(json.dumps(value))
        except pydantic.ValidationError as error:
            causes = (" ".join([*map(str, of["loc"]), f"({of['msg']})"]) for of in error.errors()[:5])
            raise Misfit(f"is no valid {error.title}: {', '.join(causes)}") from None

    def dump_with(value: Any, by_alias: bool) -> Any:
        text = _built(type(value), lambda _: adapter.dump_json(value, by_alias=by_alias, round_trip=True), value)
        read = load(sent := json.loads(text))
        if read != value and adapter.dump_python(read, round_trip=True) != adapter.dump_python(value, round_trip=True):
            raise Misfit("would arrive changed, as a SecretStr does, or a datetime in a field of type Any")
        return sent

    def dump(value: Any) -> Any:
        try:
            return dump_with(_exactly(value, hint) if is_model else value, by_alias=True)
        except Misfit:
            if value.__class__ is hint:
                # A `serialization_alias` is not read back.
                with contextlib.suppress(Misfit):
                    return dump_with(value, by_alias=False)
            raise

    return Codec(dump, load)


class Compiler:
    """Makes codecs. Raises `TypeError` for a type that JSON cannot carry, and `NameError` for an unknown one."""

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
            return _scalar(type(None))
        if kind is typing.Annotated and any(
            type(note).__module__.startswith(("pydantic", "annotated_types")) for note in of[1:]
        ):
            return _pydantic(hint)
        if kind is typing.Annotated or getattr(kind, "_name", None) in ("Required", "NotRequired", "ReadOnly", "Final"):
            return self.codec(of[0])
        if isinstance(kind, typing.NewType):
            return self.codec(kind.__supertype__)
        if kind is typing.Literal:
            return _literal(of)
        if kind in (typing.Union, types.UnionType):
            # `float` also takes an int, and `str` the member of an enum, so they come last.
            members = sorted(
                of, key=lambda one: one is float or (one is str and any(isinstance(other, EnumMeta) for other in of))
            )
            codecs = [self.codec(member) for member in members if member is not type(None)]
            codec = codecs[0] if len(codecs) == 1 else _union(codecs)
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
            named[hint] = self.codec(kind.__value__, variables) if is_alias else self._of_class(kind, variables)
        return self._named[hint]

    def _of_class(self, kind: Any, variables: Mapping[Any, Any]) -> Codec:
        if kind in (str, int, bool, type(None)):
            return _scalar(kind)
        if kind is float:
            return Codec(_float, _float)
        if kind is bytes:
            return _text(
                bytes, lambda of: base64.b64encode(of).decode(), lambda of: base64.b64decode(of, validate=True)
            )
        if kind is timedelta:
            return Codec(
                lambda value: _expect(value, kind).total_seconds(),
                lambda value: _built(kind, lambda number: timedelta(seconds=number), _float(value)),
            )
        if kind is Decimal:
            return Codec(
                lambda value: str(_expect(value, kind)),
                lambda value: _built(kind, kind, str(_expect(value, str, int, float))),
            )
        if hasattr(kind, "__get_pydantic_core_schema__") or hasattr(kind, "__pydantic_validator__"):
            return _pydantic(kind)
        if isinstance(kind, type):
            if issubclass(kind, Enum):
                return Codec(lambda value: _plain(_expect(value, kind).value), lambda value: _built(kind, kind, value))
            if issubclass(kind, (date, time)):
                return _moment(kind)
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
            # `__required_keys__` misses the marks in annotations that are strings.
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

        def dump(value: Any) -> Any:
            _exactly(value, kind)
            return fields.dump({name: getattr(value, name) for name in names if hasattr(value, name)})

        def build(values: dict[str, Any]) -> Any:
            rest = [(name, values.pop(name)) for name in later if name in values]
            built = kind(**values)
            for name, value in rest:
                object.__setattr__(built, name, value)
            return built

        return fields if issubclass(kind, dict) else Codec(dump, lambda value: _built(kind, build, fields.load(value)))
