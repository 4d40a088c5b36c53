"""Collects the messages that are committed when a job or a step ends.

Refuses a message that would make that commit exceed the size limits.
"""

from __future__ import annotations

from typing import NamedTuple

from ..forms.errors import TooLarge
from ..forms.message import MAX_BATCH, Message
from ..forms.trailer import fitted, trailer_size

_MIB = 1 << 20


class Limits(NamedTuple):
    """The limits of a cluster. Until a node has reported them, the highest possible values are assumed."""

    message_bytes: int = 8 * _MIB

    def admit(self, message: Message, what: str) -> Message:
        """Returns `message` in a form that fits. Raises `TooLarge` if it has none."""
        message = message._fitted(self.message_bytes)
        self.check(message.body, what)
        return message

    def check(self, body: bytes, what: str) -> None:
        if len(body) > self.message_bytes:
            sizes = f"has {len(body)} bytes, and at most {self.message_bytes} fit"
            raise TooLarge(f"too_large: {what} {sizes}; store the data elsewhere, and pass its name")


def _content_bytes(message: Message) -> int:
    """Returns the size of a message as a node counts it, which includes a header for `max_deliveries`."""
    key, limit = message._given.get("key"), message._given.get("max_deliveries")
    texts = [*message.headers, *message.headers.values(), message.id, key, limit and f"job-max-deliveries{limit}"]
    return len(message.body) + sum(len(str(text).encode()) for text in texts if text is not None)


class Batch:
    def __init__(self, limits: Limits, what: str) -> None:
        self.messages: list[Message] = []
        self._limits, self._what, self._bytes = limits, what, 0

    def add(self, *messages: Message) -> None:
        """Adds all of the messages, or none."""
        added = [self._limits.admit(message, f"a message to {message.topic}") for message in messages]
        if len(self.messages) + len(messages) > MAX_BATCH:
            raise self._full(f"{MAX_BATCH} messages")
        if sum(map(_content_bytes, added)) > self._room:
            added = [message._fitted(0) for message in added]
        self.reserve(sum(map(_content_bytes, added)))
        self.messages += added

    def reserve_value(self, body: bytes, what: str) -> bytes:
        """Reserves room for the value of a step, and returns `body` in a form that fits."""
        body = fitted(body, min(self._limits.message_bytes, self._room), "the value of a step")
        self._limits.check(body, what)
        self.reserve(len(body))
        return body

    def reserve(self, size: int) -> None:
        """Reserves `size` bytes. If they are lacking, the messages first lose their trailers."""
        if size > self._room:
            trailer_bytes = sum(trailer_size(message.body) for message in self.messages if message.declaration)
            if size > self._room + trailer_bytes:
                raise self._full(f"{self._bytes + self._room} bytes")
            self.messages[:] = [message._fitted(0) for message in self.messages]
            self._bytes -= trailer_bytes
        self._bytes += size

    @property
    def _room(self) -> int:
        return _MIB + max(self._limits.message_bytes, _MIB) - self._bytes

    def _full(self, limit: str) -> TooLarge:
        advice = "for more jobs, use job.join(name, messages, wait=False)"
        return TooLarge(f"too_large: {self._what} is one commit of at most {limit}; {advice}")
