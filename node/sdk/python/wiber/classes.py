"""The codecs of classes that run code when they are rebuilt: pydantic's types and dataclasses."""

from __future__ import annotations

import contextlib
import copy
import functools
import importlib
import json
from collections.abc import Iterator, Sequence
from typing import Any

from .codec import ALL_SET, Codec, Misfit, Notes, OtherVersion, built, changes, doubt, note, noted, parts_of
from .notices import SCALARS, warn_once

_OF_VERSIONS = {
    "missing",
    "extra_forbidden",
    "unexpected_keyword_argument",
    "enum",
    "literal_error",
    "union_tag_invalid",
}


def _exactly(value: Any, kind: type) -> Any:
    """An object of a subclass would lose its class and its further fields."""
    if value.__class__ is not kind:
        raise Misfit(f"must be {kind.__name__}, not {type(value).__name__}")
    return value


def _family(kind: Any) -> Iterator[type]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _family(subclass)


def _mend(value: Any, facts: dict[str, Any]) -> None:
    """Gives the models in a value their unset fields and their subclasses back. `facts` has them by their paths."""
    listed: dict[int, dict[str, Any]] = {}
    for path, fact in facts.items():
        model = value
        for place in path.split("/")[1:]:
            if id(model) not in listed:
                listed[id(model)] = {str(key): of for key, of in (parts_of(model) or {}).items()}
            model = listed[id(model)].get(place)
        if not hasattr(model, "__pydantic_fields_set__"):
            continue
        if isinstance(fact, list):
            model.__pydantic_fields_set__.difference_update(fact)
        elif len(kinds := {of for of in _family(type(model)) if of.__qualname__ == fact["class"]}) == 1:
            own = Notes(fact["notes"]).run(_of_subclass(*kinds).load, fact["data"])
            object.__setattr__(model, "__class__", type(own))
            model.__setstate__(own.__getstate__())
        else:
            cause = "the worker has no class of that name, or several; import exactly one"
            warn_once(f"a {fact['class']!r:.80} arrives as {type(model).__name__}, because {cause}")


def _note_changes(value: Any, read: Any) -> None:
    facts: dict[str, Any] = {}
    for path, model, how in changes(value, read):
        doubt(how != ALL_SET)
        if how == ALL_SET:
            facts[path] = sorted(vars(model).keys() - model.__pydantic_fields_set__)
        elif hasattr(model, "__pydantic_fields_set__") and (path or type(value) is not type(read)):
            # Without this note, the doubt becomes a warning.
            with contextlib.suppress(Misfit):
                data = (notes := Notes()).run(_of_subclass(model.__class__).dump, model)
                facts[path] = {"class": type(model).__qualname__, "data": data, "notes": notes.found}
    if facts:
        note("models", facts)


def of_pydantic(hint: Any) -> Codec:
    pydantic = importlib.import_module("pydantic")
    adapter, is_model = pydantic.TypeAdapter(hint), hasattr(hint, "model_fields")

    def validate(text: str | bytes) -> Any:
        try:
            return adapter.validate_json(text)
        except pydantic.ValidationError as error:
            causes = (" ".join([*map(str, of["loc"]), f"({of['msg']})"]) for of in error.errors()[:5])
            misfit = OtherVersion if any(of["type"] in _OF_VERSIONS for of in error.errors()) else Misfit
            raise misfit(f"is no valid {error.title}: {', '.join(causes)}") from None

    def load(sent: Any) -> Any:
        _mend(value := validate(json.dumps(sent)), noted("models") or {})
        return value

    def dump_with(value: Any, by_alias: bool) -> Any:
        text = built(type(value), lambda _: adapter.dump_json(value, by_alias=by_alias, round_trip=True), value)
        read = validate(text)
        if read != value and adapter.dump_python(read, round_trip=True) != adapter.dump_python(value, round_trip=True):
            raise Misfit("would arrive changed, as a SecretStr does, or a datetime in a field of type Any")
        if is_model and type(read) is not hint:
            doubt()
        else:
            _note_changes(value, read)
        return json.loads(text)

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


_of_subclass = functools.lru_cache(maxsize=1024)(of_pydantic)


def of_fields(kind: Any, fields: Codec, names: Sequence[str], later: Sequence[str], has_notes: bool) -> Codec:
    """Returns the codec of a dataclass or a `NamedTuple`. Its constructor does not take the `later` fields."""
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
        """Returns a new object, or `None` if the constructor refuses, and whether it has kept these values."""
        try:
            value = construct({name: of if type(of) in SCALARS else copy.deepcopy(of) for name, of in values.items()})
        except Exception:  # noqa: BLE001 - `load` calls the constructor again if its error counts.
            return None, False
        return value, fields_of(value, values) == values

    def dump(value: Any) -> Any:
        sent = fields.dump(values := fields_of(_exactly(value, kind), names))
        doubt(is_derived_tuple or not known.issuperset(getattr(value, "__dict__", ())))
        if may_convert and not trial(values)[1]:
            note("built", True)
        return sent

    def load(sent: Any) -> Any:
        values = fields.load(sent)
        value, has_kept = trial(values) if may_convert else (None, False)
        if noted("built") and not is_tuple and (value is not None or values.keys() == known):
            return assign(object.__new__(kind) if value is None else value, values)
        if value is None:
            return built(kind, construct, values)
        # A conversion that is harmless to repeat, such as `lower()`, still applies to the data of other languages.
        if has_kept or trial(fields_of(value, values))[1]:
            return value
        if has_notes:
            warn_once(f"{kind.__name__} converts its fields when it is made; a job's data counts as converted already")
        return assign(value, values)

    return Codec(dump, load)
