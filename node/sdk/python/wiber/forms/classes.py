"""The codecs of classes that run code when they are rebuilt: pydantic's types and dataclasses."""

from __future__ import annotations

import contextlib
import copy
import functools
import importlib
import json
from collections.abc import Iterator, Sequence
from datetime import datetime, time
from typing import Any
from uuid import UUID

from .codec import (
    ALL_SET,
    Codec,
    Misfit,
    Notes,
    built,
    change_of,
    changes,
    doubt,
    note,
    noted,
    parts_of,
    with_zone,
    zone_of,
)
from .notices import SCALARS, warn_once


def _exactly(value: Any, kind: type) -> Any:
    """Returns `value` if its class is exactly `kind`. A subclass is refused, because it would lose its class and
    its additional fields.
    """
    if value.__class__ is not kind:
        raise Misfit(f"must be {kind.__name__}, not {type(value).__name__}")
    return value


def _class_and_subclasses(kind: Any) -> Iterator[type]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _class_and_subclasses(subclass)


def _lost_details(value: Any, read: Any) -> dict[str, Any]:
    """Returns a tree of the details of `value` that pydantic's JSON loses, such as unset fields and time zones. The
    keys of nested parts start with a slash.
    """
    tree: dict[str, Any] = {}
    for path, own, how in changes(value, read):
        fact: dict[str, Any] = {}
        if how == ALL_SET:
            unset = vars(own).keys() - (given := own.__pydantic_fields_set__)
            fact = {"set": sorted(given)} if len(given) < len(unset) else {"unset": sorted(unset)}
        elif isinstance(own, datetime | time):
            fact = {"zone": zone_of(own)}
        elif (type(own), how) in ((str, "arrives as UUID"), (UUID, "arrives as str")):
            fact = {type(own).__name__: str(own)}
        elif hasattr(own, "__pydantic_fields_set__") and (path or type(value) is not type(read)):
            # If the subclass cannot be encoded, record nothing about it. A warning then says that the value may arrive
            # changed.
            with contextlib.suppress(Misfit):
                data = (notes := Notes()).run(_of_subclass(own.__class__).dump, own)
                fact = {"class": type(own).__qualname__, "data": data, "notes": notes.found}
        doubt(how != ALL_SET)
        if fact:
            functools.reduce(lambda node, place: node.setdefault(f"/{place}", {}), path.split("/")[1:], tree).update(
                fact
            )
    return tree


def _restore_details(value: Any, facts: dict[str, Any] | None) -> Any:
    if not facts:
        return value
    if isinstance(value, datetime | time):
        return with_zone(value, facts.get("zone"))
    if type(value) is UUID and "str" in facts and built(UUID, UUID, facts["str"]) == value:
        return facts["str"]
    if type(value) is str and facts.get("UUID") == value:
        return built(UUID, UUID, value)
    if hasattr(value, "__pydantic_fields_set__"):
        value.__pydantic_fields_set__.difference_update(facts.get("unset", ()))
        if "set" in facts:
            value.__pydantic_fields_set__.intersection_update(facts["set"])
        if "class" in facts:
            if (
                len(kinds := {of for of in _class_and_subclasses(type(value)) if of.__qualname__ == facts["class"]})
                == 1
            ):
                return Notes(facts["notes"]).run(_of_subclass(*kinds).load, facts["data"])
            cause = "its reader has no class of that name, or several; import exactly one"
            warn_once(f"a {facts['class']!r:.80} arrives as {type(value).__name__}, because {cause}")
    parts = parts_of(value) or {}
    items = [_restore_details(of, facts.get(f"/{place}")) for place, of in parts.items()]
    if type(value) is dict:
        return dict(zip(items[::2], items[1::2], strict=True))
    if type(value) in (list, tuple, set, frozenset):
        return type(value)(items)
    for place, item in zip(parts, items, strict=True):
        if place in getattr(value, "__dict__", ()):
            vars(value)[place] = item
    return value


def of_pydantic(hint: Any) -> Codec:
    pydantic = importlib.import_module("pydantic")
    adapter, is_model = pydantic.TypeAdapter(hint), hasattr(hint, "model_fields")

    def validate(text: str | bytes) -> Any:
        try:
            return adapter.validate_json(text)
        except pydantic.ValidationError as error:
            causes = (" ".join([*map(str, of["loc"]), f"({of['msg']})"]) for of in error.errors()[:5])
            raise Misfit(f"is no valid {error.title}: {', '.join(causes)}") from None

    def load(sent: Any) -> Any:
        return _restore_details(validate(json.dumps(sent)), noted("models"))

    def differs(one: Any, other: Any) -> Any:
        return one != other and adapter.dump_python(one, round_trip=True) != adapter.dump_python(other, round_trip=True)

    def dump_with(value: Any, by_alias: bool) -> Any:
        text = built(type(value), lambda _: adapter.dump_json(value, by_alias=by_alias, round_trip=True), value)
        read = validate(text)
        doubt(is_replaced := is_model and type(read) is not hint)
        facts = {} if is_replaced else _lost_details(value, read)
        if differs(read, value) and differs(read := _restore_details(read, facts), value):
            cause = "pydantic writes it as JSON, hides secrets, and runs its validators again"
            raise Misfit(f"would arrive changed ({change_of(value, read) or 'it is unequal'}), because {cause}")
        if facts:
            note("models", facts)
        return json.loads(text)

    def dump(value: Any) -> Any:
        try:
            return dump_with(_exactly(value, hint) if is_model else value, by_alias=True)
        except Misfit:
            if value.__class__ is hint:
                # Try again with the fields' own names, because pydantic does not read a `serialization_alias` back.
                with contextlib.suppress(Misfit):
                    return dump_with(value, by_alias=False)
            raise

    return Codec(dump, load)


_of_subclass = functools.lru_cache(maxsize=1024)(of_pydantic)


def of_fields(kind: Any, fields: Codec, names: Sequence[str], later: Sequence[str]) -> Codec:
    """Returns the codec of a dataclass or a `NamedTuple`. The fields in `later` are not constructor parameters, so
    they are assigned after construction.
    """
    is_tuple, source = issubclass(kind, tuple), getattr(kind.__init__, "__code__", None)
    may_convert = not is_tuple and (
        hasattr(kind, "__post_init__")
        or (source and source.co_filename != "<string>")
        or not (kind.__dataclass_params__.frozen or kind.__setattr__ is object.__setattr__)
    )
    known, is_derived_tuple = frozenset(names), is_tuple and "_fields" not in vars(kind)

    def fields_of(value: Any, wanted: Any) -> dict[str, Any]:
        return {name: getattr(value, name) for name in wanted if hasattr(value, name)}

    def assign(value: Any, values: dict[str, Any]) -> Any:
        for name, field in values.items():
            object.__setattr__(value, name, field)
        return value

    def construct(values: dict[str, Any]) -> Any:
        rest = {name: values.pop(name) for name in later if name in values}
        return assign(kind(**values), rest)

    def trial(values: dict[str, Any]) -> tuple[Any, bool]:
        """Calls the constructor with copies of `values`, and returns a pair. The first item is the new object, or
        `None` if the constructor raised. The second is whether the object's fields still equal `values`.
        """
        try:
            value = construct({name: of if type(of) in SCALARS else copy.deepcopy(of) for name, of in values.items()})
        except Exception:  # noqa: BLE001 - `load` calls the constructor again if its error counts.
            return None, False
        return value, fields_of(value, values) == values

    def dump(value: Any) -> Any:
        sent = fields.dump(values := fields_of(_exactly(value, kind), names))
        doubt(is_derived_tuple or not known.issuperset(getattr(value, "__dict__", ())))
        again, has_kept = trial(values) if may_convert else (None, True)
        if not has_kept:
            note("built", True, of_whole=True)
            # The constructor converts its arguments, and the worker will run it again on the converted values.
            # Attributes that it derives from them could then differ, so send those attributes along.
            derived = {
                name: of
                for name, of in getattr(value, "__dict__", {}).items()
                if name not in known and type(of) in SCALARS and (again is None or getattr(again, name, of) != of)
            }
            if derived or again is None:
                note("derived", derived)
        return sent

    def load(sent: Any) -> Any:
        values = fields.load(sent)
        value, has_kept = trial(values) if may_convert else (None, False)
        if may_convert and noted("built", of_whole=True):
            derived = noted("derived")
            if value is not None or (derived is not None and values.keys() == known):
                return assign(object.__new__(kind) if value is None else value, (derived or {}) | values)
        if value is None:
            return built(kind, construct, values)
        # Warn only if converting again changes the values. A conversion such as `lower()` is harmless to repeat.
        if not (has_kept or trial(fields_of(value, values))[1]):
            cause = "data that was made of such an object and lacks its details is converted twice"
            warn_once(f"{kind.__name__} converts its fields when it is made; {cause}")
        return value

    return Codec(dump, load)
