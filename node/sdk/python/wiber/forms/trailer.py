"""Appends notes to a JSON text, if they are too long for a header or a content type.

The *trailer* is white space: a space for each 0 bit, and a tab for each 1 bit. JSON allows white space after a
value, so other languages and older versions of this library still read the same data.
"""

from __future__ import annotations

import base64

_TO_SPACE, _TO_BITS = bytes.maketrans(b"01", b" \t"), bytes.maketrans(b" \t", b"01")


def _spaced(raw: bytes) -> bytes:
    return f"{int.from_bytes(raw, 'big'):0{8 * len(raw)}b}".encode().translate(_TO_SPACE)


#: Each trailer begins with this, which tells it from other white space.
_MAGIC = _spaced(b"wiber")


def trailer_of(notes: str) -> bytes:
    """Converts packed notes to a trailer."""
    return _MAGIC + _spaced(base64.urlsafe_b64decode(f"{notes}=="))


def notes_after(json_text: str | bytes) -> str | None:
    """Returns the packed notes in the trailer of `json_text`, or `None` if it has no trailer."""
    if isinstance(json_text, str):
        json_text = json_text.encode() if json_text.endswith((" ", "\t")) else b""
    if not (bits := json_text[len(json_text.rstrip(b" \t")) :].partition(_MAGIC)[2]):
        return None
    raw = int(bits.translate(_TO_BITS), 2).to_bytes((len(bits) + 7) // 8, "big")
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")
