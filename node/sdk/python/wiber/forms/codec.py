"""Code that all codecs share: errors, notes, and the check that a value survives the round trip.

*Notes* are the details of a value that JSON cannot express, such as which fields of a model are unset. They are
sent separately. They cannot go into the JSON, because other languages read that JSON, and a parent job identifies
its child jobs by their JSON. Notes that are too long for their header or content type follow the JSON as a trailer
of white space.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import json
import zlib
import zoneinfo
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import datetime, time, timezone
from enum import Enum
from typing import Any, NamedTuple

from .message import JSON_TYPE, Encoded, encoded
from .notices import SCALARS, warn_once
from .trailer import MARK, POSITION, notes_after, notes_in, trailer_of, with_trailer

Convert = Callable[[Any], Any]
ALL_SET = "arrives with all of its fields marked as set"
#: Longer notes are compressed.
_MAX_UNCOMPRESSED_BYTES = 160
#: The room for notes in a content type, which has at most 256 bytes.
_MAX_TYPE_NOTES_BYTES = 232
_JSON, _PARAMETER = json.JSONEncoder(separators=(",", ":")), ";wiber="


class Misfit(Exception):
    """A value does not fit its annotation."""

    path = ""

    def __str__(self) -> str:
        return f"{self.path.lstrip('.') or 'the value'} {self.args[0]}"


class Codec(NamedTuple):
    dump: Convert
    load: Convert


def _run_length_encode(notes: dict[str, Any]) -> dict[str, Any]:
    """Compresses the hints for decoding a value: consecutive list items with the same hint share one entry. So the
    hints stay small even for a long list.
    """
    found, runs = dict[str, Any](), dict[Any, list[Any]]()
    for key, fact in notes.items():
        if not (item := max(POSITION.finditer(key), key=lambda of: int(of[0]), default=None)):
            found[key] = fact
            continue
        position, around = int(item[0]), (key[: item.start()], key[item.end() :])
        # Compare the facts as text, because `==` does not tell 1 from 1.0 or `True`.
        if (run := runs.get(around)) and run[3] == position and repr(run[4]) == repr(fact):
            run[3] += 1
        else:
            runs[around] = [*around, position, position + 1, fact]
            found.setdefault("runs", []).append(runs[around])
    return found


class Notes:
    """The hints ("notes") that are needed to decode one value, in a `dict`. The key is the kind of hint, or
    `<path>:<kind>` for a hint about a part of the value.
    """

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

    def packed(self) -> str:
        """Encodes the decoding hints as text that is valid in a header and in a content type."""
        if not self.found:
            return ""
        if len(text := _JSON.encode(self.found).encode()) > _MAX_UNCOMPRESSED_BYTES:
            text = zlib.compress(_JSON.encode(_run_length_encode(self.found)).encode())
        return base64.urlsafe_b64encode(text).decode().rstrip("=")

    def adopt(self) -> None:
        """Accepts a trial encoding: adds its decoding hints to those of the enclosing encoding, under that
        encoding's current path.
        """
        if outer := _NOTES.get():
            outer.found.update({outer.path + key if ":" in key else key: fact for key, fact in self.found.items()})
            outer.is_doubtful |= self.is_doubtful


_NOTES: ContextVar[Notes | None] = ContextVar("wiber.notes", default=None)


def note(kind: str, fact: object, of_whole: bool = False) -> None:
    if notes := _NOTES.get():
        notes.found[kind if of_whole else f"{notes.path}:{kind}"] = fact


def noted(kind: str, of_whole: bool = False) -> Any:
    return notes.found.get(kind if of_whole else f"{notes.path}:{kind}") if (notes := _NOTES.get()) else None


def doubt(is_doubtful: bool = True) -> None:
    if is_doubtful and (notes := _NOTES.get()):
        notes.is_doubtful = True


def part(place: str | int, convert: Convert, value: Any, key: str | None = None) -> Any:
    """Converts one part of a value. Error messages refer to the part as `place`. If the part is a `dict` entry,
    `key` is its key, which errors never show because it could be secret.
    """
    if AS_IS.get(type(value)) is convert:
        return value
    if notes := _NOTES.get():
        outer, notes.path = notes.path, f"{notes.path}/{place if key is None else key}"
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


def built(kind: type, build: Convert, value: Any) -> Any:
    try:
        return build(value)
    except (ValueError, TypeError, ArithmeticError, AssertionError) as error:
        raise Misfit(f"is no valid {kind.__name__} ({type(error).__name__})") from None


def zone_of(value: Any) -> dict[str, Any]:
    """Returns the facts about a time that ISO 8601 cannot express."""
    zone = getattr(value, "tzinfo", None)
    is_named = type(zone) is timezone and zone.tzname(None) != timezone(zone.utcoffset(None)).tzname(None)
    facts = {"key": getattr(zone, "key", None), "name": is_named and value.tzname(), "fold": getattr(value, "fold", 0)}
    return {name: fact for name, fact in facts.items() if fact}


def with_zone(value: Any, zone: dict[str, Any] | None) -> Any:
    if not zone:
        return value
    value = value.replace(fold=zone.get("fold", 0))
    if "key" in zone:
        with contextlib.suppress(zoneinfo.ZoneInfoNotFoundError):
            if (local := value.replace(tzinfo=zoneinfo.ZoneInfo(zone["key"]))).utcoffset() == value.utcoffset():
                return local
        warn_once(f"a time in {zone['key']!r:.80} arrives with a fixed offset; give its reader its writer's tzdata")
    return value.replace(tzinfo=timezone(value.utcoffset(), zone["name"])) if "name" in zone else value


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
    """Yields each part that differs between `sent` and `read`: its path, the sent part, and a description of the
    change.
    """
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
    elif isinstance(sent, datetime | time) and zone_of(sent) != zone_of(read):
        yield path, sent, "arrives without its time zone or fold"
    # A plain `!=` would not do: an object such as a lock equals only itself, NaN does not equal itself, and comparing
    # arrays gives no bool.
    elif (
        (sent.__class__.__eq__ is not object.__eq__ or isinstance(sent, Enum))
        and (sent == read) is False
        and (repr(sent) != repr(read) or hasattr(sent, "get_secret_value"))
    ):
        yield path, sent, "arrives with another value"


def change_of(sent: Any, read: Any) -> str | None:
    """Describes one difference between `sent` and `read`. A changed value takes precedence over a difference in
    which fields are unset, because that difference can be a mere side effect of the changed value.
    """
    found = min(changes(sent, read), key=lambda change: change[2] == ALL_SET, default=None)
    # Leave out list positions, so that the same warning is not repeated for each item.
    place = ".".join(of for of in found[0].split("/")[1:] if not of.isdigit()) if found else ""
    return found and f"{f'the field {place}' if place else 'a value'} of type {type(found[1]).__name__} {found[2]}"


def unpacked(text: str) -> Notes:
    try:
        raw = base64.urlsafe_b64decode(f"{text}==")
        if raw.startswith(MARK):
            return Notes(notes_in(raw))
        found = json.loads(raw if raw.startswith(b"{") else zlib.decompress(raw))
        for before, after, start, end, fact in found.pop("runs", ()):
            found.update({f"{before}{at}{after}": fact for at in range(10**6)[start:end]})
        return Notes(found)
    except (ValueError, zlib.error):
        raise Misfit("has notes that this library has not written") from None


def _change_when_read(codec: Codec, value: Any, sent: Any, notes: Notes) -> str | None:
    try:
        return change_of(value, notes.run(codec.load, sent))
    except Misfit as misfit:
        return f"{misfit} when it is read back"


def dump_noted(what: str, codec: Codec, value: Any, notes: Notes, room: int) -> tuple[Any, str, bytes]:
    """Encodes `value`. Returns its JSON, at most `room` bytes of packed notes, and the trailer for the JSON. Warns if
    decoding these would not give back the same value.

    The trailer is empty if the notes fit into `room`. Otherwise it has all notes, and the packed notes have only
    those about the whole value, which must arrive even if the trailer is dropped.
    """
    sent = notes.run(codec.dump, value)
    if notes.is_doubtful and (change := _change_when_read(codec, value, sent, notes)):
        warn_once(f"in {what}, {change}; if that matters, convert it first, or annotate its exact type")
    if len(packed := notes.packed()) <= room:
        return sent, packed, b""
    of_whole = {key: fact for key, fact in notes.found.items() if ":" not in key}
    short = Notes({key: fact for key, fact in of_whole.items() if len(Notes({key: fact}).packed()) <= room // 2})
    return sent, short.packed(), trailer_of(notes.found)


def dump_value(what: str, codec: Codec, value: Any) -> Encoded:
    """Encodes a result, a step's value or a signal. The hints for decoding the value go into a parameter of the
    content type, because these values have no headers to carry them.
    """
    if AS_IS.get(type(value)) is codec.dump:
        return encoded(value, what)
    sent, notes, trailer = dump_noted(what, codec, value, Notes(), _MAX_TYPE_NOTES_BYTES)
    # A string is usually stored as plain text, but only JSON can have a trailer.
    kind, body = (JSON_TYPE, _JSON.encode(sent).encode()) if trailer and isinstance(sent, str) else encoded(sent, what)
    return kind + _PARAMETER + notes if notes else kind, with_trailer(body, trailer)


def type_with_notes(content_type: str | None, text: str | None, binary: str | None) -> str | None:
    """Returns the content type that `load_value` needs for a stored value. If the value has a trailer, the
    trailer's notes replace those in the type. The parameters are those of `decoded`.
    """
    if not (content_type or "").startswith(JSON_TYPE):
        return content_type
    notes = notes_after((text or "") if binary is None else base64.b64decode(binary))
    return JSON_TYPE + _PARAMETER + notes if notes else content_type


def load_value(codec: Codec, sent: Any, content_type: str | None) -> Any:
    notes = (content_type or "").partition(_PARAMETER)[2]
    return unpacked(notes).run(codec.load, sent) if notes else codec.load(sent)
