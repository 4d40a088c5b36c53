"""Appends notes to a JSON text, if they are too long for a header or a content type.

The *trailer* is white space: a space for each 0 bit, and a tab for each 1 bit. JSON allows white space after a
value, so other languages still read the same data.

The trailer is a part of the data, by which the cluster recognises a repeated job or child. So every machine must write
the same bits. That rules out zlib, whose output differs between its implementations.

A stored call has one of three *forms*: no trailer, a *keyed* one, or a *numbered* one. A keyed trailer repeats the keys
of the JSON at several times their size. If that makes it long, the library writes a numbered trailer, which names each
member of an object by its position.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from typing import Any

from .notices import warn_once

#: The position of an item in the key of a note.
POSITION = re.compile(r"(?<=/)(0|[1-9][0-9]{0,5})(?=[/:])")
#: The first byte of a trailer's notes, which tells them from those of a header.
MARK = b"T"
_TO_SPACE, _TO_BITS = bytes.maketrans(b"01", b" \t"), bytes.maketrans(b" \t", b"01")
_MAX_EXPANDED_BYTES = 256 << 20


def _bits(raw: bytes) -> str:
    return f"{int.from_bytes(raw, 'big'):0{8 * len(raw)}b}"


#: Each trailer begins with one of these, which tells it from other white space.
_KEYED = _bits(b"wiber").encode().translate(_TO_SPACE)
_NUMBERED = _bits(b"wibe#").encode().translate(_TO_SPACE)


def _compress(text: bytes) -> str:
    """Returns the bits of `text` in LZW. Each code is as wide as the size of the table at that time."""
    table, codes, code = dict[tuple[int, int], int](), list[int](), text[0]
    for byte in text[1:]:
        if (longer := table.get((code, byte))) is None:
            table[code, byte] = 256 + len(codes)
            codes.append(code)
        code = byte if longer is None else longer
    return "".join(f"{code:0{(256 + at).bit_length()}b}" for at, code in enumerate([*codes, code]))


def _expand(bits: str) -> bytes:
    text, starts, at = bytearray(), list[int](), 0
    while (end := at + (256 + len(starts)).bit_length()) <= len(bits):
        code, at = int(bits[at:end], 2), end
        starts.append(len(text))
        if code < 256:
            text.append(code)
        elif code - 255 < len(starts) and len(text) < _MAX_EXPANDED_BYTES:
            # The code stands for the text of an earlier code and the byte after it, which may have just been added.
            text += text[starts[code - 256] : starts[code - 255]]
            text.append(text[starts[code - 255]])
        else:
            raise ValueError("an unknown code")
    return bytes(text)


def trailer_of(notes: dict[str, Any]) -> bytes:
    """Writes each position as its distance from the one before it, so that similar items repeat the same text."""
    entries, last = list[Any](), dict[int, int]()
    for key, fact in notes.items():
        parts: list[Any] = POSITION.split(key)
        for at in range(1, len(parts), 2):
            parts[at], last[at] = int(parts[at]) - last.get(at, 0), int(parts[at])
        entries.append([parts, fact])
    bits = _bits(MARK) + _compress(json.dumps(entries, separators=(",", ":")).encode())
    return _KEYED + (bits + "0" * (-len(bits) % 8)).encode().translate(_TO_SPACE)


def notes_in(raw: bytes) -> dict[str, Any]:
    """Reverses `trailer_of`, given the bytes of packed notes that begin with `MARK`."""
    notes, last = dict[str, Any](), dict[int, int]()
    for parts, fact in json.loads(_expand(_bits(raw[len(MARK) :]))):
        for at in range(1, len(parts), 2):
            parts[at] = last[at] = last.get(at, 0) + parts[at]
        notes["".join(map(str, parts))] = fact
    return notes


def _paths(value: Any, keyed: str = "", numbered: str = "#") -> Iterator[tuple[str, str]]:
    """Yields the path of each part of a JSON value in two ways: by keys, as in notes, and by positions."""
    yield keyed, numbered
    if isinstance(value, list):
        for at, item in enumerate(value):
            yield from _paths(item, f"{keyed}/{at}", f"{numbered}/{at}")
    elif isinstance(value, dict):
        for at, (key, item) in enumerate(value.items()):
            yield from _paths(item, f"{keyed}/{key}", f"{numbered}/{at}")


def _renamed(notes: dict[str, Any], new_paths: dict[str, str]) -> dict[str, Any]:
    renamed = {}
    for key, fact in notes.items():
        path, colon, kind = key.rpartition(":")
        renamed[new_paths[path] + colon + kind if path and path in new_paths else key] = fact
    return renamed


def _raw(spaces: bytes) -> bytes:
    return int(spaces.translate(_TO_BITS), 2).to_bytes((len(spaces) + 7) // 8, "big")


def _split(body: bytes) -> tuple[bytes, bytes]:
    """Returns what precedes the trailer of `body`, and the trailer, which can be empty."""
    end = len(body.rstrip(b" \t"))
    starts = [at for magic in (_KEYED, _NUMBERED) if (at := body.find(magic, end, -1)) >= 0]
    start = min(starts, default=len(body))
    return body[:start], body[start:]


def _keyed_notes(json_text: bytes, numbered_trailer: bytes) -> dict[str, Any]:
    notes = notes_in(_raw(numbered_trailer.removeprefix(_NUMBERED)))
    return _renamed(notes, {numbered: keyed for keyed, numbered in _paths(json.loads(json_text))})


def with_trailer(json_text: bytes, keyed_trailer: bytes) -> bytes:
    """Appends the result of `trailer_of`, or its numbered form if that saves much."""
    if 2 * len(keyed_trailer) <= len(json_text):
        return json_text + keyed_trailer
    notes = notes_in(_raw(keyed_trailer.removeprefix(_KEYED)))
    numbered = trailer_of(_renamed(notes, dict(_paths(json.loads(json_text)))))
    # This threshold must not change, or a repeated call would differ from the stored one.
    if len(keyed_trailer) <= 2 * len(numbered):
        return json_text + keyed_trailer
    return json_text + _NUMBERED + numbered.removeprefix(_KEYED)


def trailer_size(body: bytes) -> int:
    return len(_split(body)[1])


def has_trailer(body: bytes) -> bool:
    return trailer_size(body) > 0


def fitted(body: bytes, room: int, what: str) -> bytes:
    """Returns `body` without its trailer if it has more than `room` bytes. Details never make a value too large."""
    if len(body) <= room or not has_trailer(body):
        return body
    warn_of_dropped_trailer(what)
    return _split(body)[0]


def warn_of_dropped_trailer(what: str) -> None:
    effect = "so it arrives without them, for example with all fields of its models marked as set"
    warn_once(f"{what} has no room for its details, {effect}; if that matters, make it smaller")


def other_forms(body: bytes) -> list[bytes]:
    """Returns the other bodies in which the same value can be stored. The one without a trailer is last."""
    json_text, trailer = _split(body)
    if trailer.startswith(_NUMBERED):
        return [json_text + trailer_of(_keyed_notes(json_text, trailer)), json_text]
    return [json_text] if trailer else []


def notes_after(json_text: str | bytes) -> str | None:
    """Returns the packed notes in the trailer of `json_text`, or `None` if it has no trailer."""
    if isinstance(json_text, str):
        json_text = json_text.encode() if json_text.endswith((" ", "\t")) else b""
    json_text, trailer = _split(json_text)
    if not trailer:
        return None
    if trailer.startswith(_NUMBERED):
        raw = json.dumps(_keyed_notes(json_text, trailer)).encode()
    else:
        raw = _raw(trailer.removeprefix(_KEYED))
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")
