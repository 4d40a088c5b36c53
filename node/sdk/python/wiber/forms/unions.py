"""The codec for union types. If several member types can decode a value's JSON, the producer attaches a note that
lists them, starting with the value's real type.
"""

from __future__ import annotations

import contextlib
import re
import typing
from enum import Enum
from typing import Any

from .codec import AS_IS, Codec, Convert, Misfit, Notes, changes, doubt, note, noted
from .notices import warn_once


def _name_of(hint: Any) -> str:
    """Returns the name of a type without its module, because a script's module has a different name in its worker."""
    return re.sub(r"[\w<>]+\.", "", str(hint)) if typing.get_args(hint) else str(getattr(hint, "__name__", hint))


def as_member(hint: Any, codec: Codec) -> Codec:
    """Wraps the codec of one type in a union, so that it refuses a value that was sent as another type.

    If the JSON fits several types, the producer attaches their names, the real type first. So a `B` sent as
    `A | B` carries `B, A`, and a program that expects only `A` refuses it. A type that is not named, such as a
    renamed class, can still decode the value.
    """
    name = _name_of(hint)

    def load(sent: Any) -> Any:
        if (names := noted("type")) and name in names and name != names[0].partition("#")[0]:
            raise Misfit(f"must be {name}, not {names[0]:.80}")
        return codec.load(sent)

    return codec if hint in AS_IS else Codec(codec.dump, load)


def union(codecs: list[tuple[Any, Codec]]) -> Codec:
    members: dict[str, Codec] = {}
    for hint, codec in codecs:
        members[f"{name}#{len(members)}" if (name := _name_of(hint)) in members else name] = codec

    def fitting(convert: Convert) -> dict[str, Any]:
        found, misfits = {}, []
        for name, member in members.items():
            try:
                found[name] = convert(member)
            except Misfit as misfit:
                misfits.append(str(misfit))
        if not found:
            raise Misfit(f"fits no type of its union: {'; '.join(misfits)}")
        return found

    def choose(sent: Any) -> tuple[list[str], dict[str, Any]]:
        """Tries to decode `sent` as each type of the union. Returns the names of the best types, and the decoded
        value for every type that succeeded.

        The best types lose nothing: they encode the value back to the same JSON. A model that ignores some
        fields fails this test, and so does `datetime` for a plain date.
        """
        read, best = fitting(lambda member: member.load(sent)), []
        for name in read if len(read) > 1 else ():
            with contextlib.suppress(Misfit):
                if Notes().run(members[name].dump, read[name]) == sent:
                    best.append(name)
        return best or list(read), read

    def dump(value: Any) -> Any:
        found = fitting(lambda member: (notes := Notes(), notes.run(member.dump, value)))
        name = min(found, key=lambda name: found[name][0].is_doubtful)
        notes, sent = found[name]
        notes.adopt()
        doubt(":type" in notes.found)
        [first, *_], read = notes.run(choose, sent)
        # A reader that ignores the attached type names decodes the JSON as `first`. Refuse a value that would silently
        # change its type that way. The exception is a change between a value and its own `str()`.
        is_own_text = str in (type(value), type(read[first])) and str(value) == str(read[first])
        if first not in found and not is_own_text:
            raise Misfit(f"would arrive as {first}, which comes first in its union and looks the same in JSON")
        if len(read) > 1 and (isinstance(sent, dict | list) or isinstance(value, Enum)):
            note("type", [name, *(rival for rival in read if rival not in found)])
        elif first != name and any(changes(value, read[first])):
            note("type", [name])
        return sent

    def load(sent: Any) -> Any:
        if (names := noted("type")) and names[0] in members:
            return members[names[0]].load(sent)
        best, read = choose(sent)
        if type(sent) is dict and len({type(read[name]) for name in best}) > 1:
            warn_once(f"data that fits {' and '.join(best)} is read as {best[0]}; tell them apart by a Literal field")
        return read[best[0]]

    return Codec(dump, load)
