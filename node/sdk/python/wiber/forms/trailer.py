"""Appends notes to a JSON text, if they are too long for a header or a content type.

The *trailer* is white space: a space for each 0 bit, and a tab for each 1 bit. JSON allows white space after a
value, so other languages and older versions of this library still read the same data.

The trailer is a part of the data, by which the cluster recognises a repeated job or child. So every machine must write
the same bits. That rules out zlib, whose output differs between its implementations.
"""

from __future__ import annotations

import base64
import json
import re
from typing import Any

#: The position of an item in the key of a note.
POSITION = re.compile(r"(?<=/)(0|[1-9][0-9]{0,5})(?=[/:])")
#: The first byte of a trailer's notes, which tells them from those of a header.
MARK = b"T"
_TO_SPACE, _TO_BITS = bytes.maketrans(b"01", b" \t"), bytes.maketrans(b" \t", b"01")
_MAX_EXPANDED_BYTES = 256 << 20


def _bits(raw: bytes) -> str:
    return f"{int.from_bytes(raw, 'big'):0{8 * len(raw)}b}"


#: Each trailer begins with this, which tells it from other white space.
_MAGIC = _bits(b"wiber").encode().translate(_TO_SPACE)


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
    return _MAGIC + (bits + "0" * (-len(bits) % 8)).encode().translate(_TO_SPACE)


def notes_in(raw: bytes) -> dict[str, Any]:
    """Reverses `trailer_of`, given the bytes of packed notes that begin with `MARK`."""
    notes, last = dict[str, Any](), dict[int, int]()
    for parts, fact in json.loads(_expand(_bits(raw[len(MARK) :]))):
        for at in range(1, len(parts), 2):
            parts[at] = last[at] = last.get(at, 0) + parts[at]
        notes["".join(map(str, parts))] = fact
    return notes


def notes_after(json_text: str | bytes) -> str | None:
    """Returns the packed notes in the trailer of `json_text`, or `None` if it has no trailer."""
    if isinstance(json_text, str):
        json_text = json_text.encode() if json_text.endswith((" ", "\t")) else b""
    if not (bits := json_text[len(json_text.rstrip(b" \t")) :].partition(_MAGIC)[2]):
        return None
    raw = int(bits.translate(_TO_BITS), 2).to_bytes((len(bits) + 7) // 8, "big")
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")
