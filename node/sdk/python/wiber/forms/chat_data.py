"""Decodes what a person has sent, as the nodes do. `node/sdk/tests/messages.json` has examples."""

from __future__ import annotations

import base64
import json
import re
import sys
from typing import Any
from urllib.parse import unquote

from .message import Record, type_of

_MAX_DEPTH = 64
_SURROGATE = re.compile("[\ud800-\udfff]")


def data_of(fields: dict[str, Any]) -> Any:
    """Returns the key `data` of a node's answer, with regard to its key `encoding`."""
    return base64.b64decode(fields["data"]) if fields.get("encoding") == "base64" else fields.get("data")


def sender_and_data(record: Record) -> tuple[str | None, Any]:
    """A person's record has no content type, so its content decides whether it is JSON, a text or bytes."""
    sender = record.headers.get("sender")
    if record.body != record.text.encode():
        return sender, record.body
    is_plain = (type_of(record.headers) or "").split(";")[0].strip().lower() == "text/plain"
    if is_plain and not record.text.lstrip().startswith(("{", "[")):
        return _split_sender(record, sender)
    try:
        value = json.loads(record.text, object_pairs_hook=_without_key_twice)
    except (ValueError, RecursionError):
        return _split_sender(record, sender)
    return (sender, value) if _is_portable(value, _MAX_DEPTH) else _split_sender(record, sender)


def _without_key_twice(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Parsers keep different values of a key that is there twice, so such JSON counts as text."""
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("an object has a key twice")
    return fields


def _is_portable(value: object, levels: int) -> bool:
    """Returns whether every language can read the value. Other JSON counts as text, such as `5e71234`."""
    if isinstance(value, dict):
        return _is_portable([*value, *value.values()], levels)
    if isinstance(value, list):
        return levels > 0 and all(_is_portable(item, levels - 1) for item in value)
    if isinstance(value, str):
        return not _SURROGATE.search(value)
    return not isinstance(value, int | float) or abs(value) <= sys.float_info.max


def _split_sender(record: Record, sender: str | None) -> tuple[str | None, str]:
    """Removes the prefix `<sender>: `. Without the header, it counts only if it names one of the two people."""
    if sender is not None:
        return sender, record.text.removeprefix(f"{sender}: ")
    people = record.topic.split(":")[1:] if record.topic.startswith("dm:") else []
    for name in filter(None, [*people, *map(unquote, people)]):
        if record.text.startswith(f"{name}: "):
            return name, record.text.removeprefix(f"{name}: ")
    return None, record.text
