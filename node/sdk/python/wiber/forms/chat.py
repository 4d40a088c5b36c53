"""The values that `Chat` returns, and how they look in the line protocol."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, Generic, Literal, TypeVar
from urllib.parse import unquote

from .message import Record, type_of

_NOTICE_ID = re.compile("deleted:[0-9a-f]{32}")
T = TypeVar("T")
#: What a participant may do: subscribe, publish, read the history, and see who is there.
Right = Literal["sub", "pub", "hst", "prs"]


@dataclass(frozen=True)
class Page(Generic[T]):
    """One page of a list."""

    items: list[T]
    #: Pass it as `after` to get the next page. `None` on the last page.
    next_after: str | None


@dataclass(frozen=True)
class Sent:
    """The answer to `Chat.send`."""

    id: str
    offset: int
    #: Whether an earlier call has stored the message with this id.
    duplicate: bool


@dataclass(frozen=True)
class ChatMessage:
    """A message of a conversation or a room, or the notice of a deletion."""

    topic: str
    offset: int
    #: The users' port stores an id with a prefix for its user.
    id: str
    sender: str | None
    #: A text without its sender, a JSON value, or bytes.
    data: Any
    quiet: bool
    #: In the notice of a deletion, the offset of the deleted message.
    deletes: int | None
    time: datetime


@dataclass(frozen=True)
class LastMessage:
    """The beginning of the newest message that is not quiet."""

    offset: int
    sender: str | None
    #: At most 200 characters and an ellipsis. `None` if the message is not UTF-8.
    text: str | None
    time: datetime


@dataclass(frozen=True)
class Conversation:
    """A conversation or a room, as one person sees it."""

    topic: str
    is_room: bool
    #: The other person. `None` in a room.
    other: str | None
    #: The number of a room's participants. `None` in a conversation.
    participants: int | None
    #: The person's rights in a room. `None` in a conversation.
    allow: list[Right] | None
    #: Whether the person blocks the other.
    blocked: bool
    #: The topic's newest offset.
    high_watermark: int
    #: The offset up to which the person has read, or 0.
    read: int
    #: The same for the other person. `None` in a room.
    read_by_other: int | None
    unread: int
    last: LastMessage | None


@dataclass(frozen=True)
class Participant:
    """A person in a room."""

    user: str
    allow: list[Right]
    history: Literal["all", "since_joining"]
    #: The room's newest offset when the person joined.
    joined_after: int
    #: The offset up to which the person has read.
    read: int


@dataclass(frozen=True)
class ParticipantPage(Page[Participant]):
    """One page of a room's participants."""

    #: The number of participants on all pages.
    count: int


@dataclass(frozen=True)
class Room:
    """A row of `Chat.rooms`."""

    topic: str
    participants: int
    #: The topic's newest offset.
    high_watermark: int


@dataclass(frozen=True)
class Erased:
    """The numbers of deleted conversations, left rooms, dropped blocks, and deleted messages in rooms."""

    conversations: int
    rooms: int
    blocks: int
    messages: int


def participant_of(row: dict[str, Any]) -> Participant:
    return Participant(row["user"], row["allow"], row["history"], row["joined_after"], row["read"])


def conversation_of(row: dict[str, Any]) -> Conversation:
    is_room, last = row.get("room", False), row.get("last")
    if last:
        time = datetime.fromtimestamp(last["at_ms"] / 1000, timezone.utc)
        last = LastMessage(last["offset"], last["sender"], last["text"], time)
    return Conversation(
        topic=row["topic"],
        is_room=is_room,
        other=None if is_room else row["with"],
        participants=row["participants"] if is_room else None,
        allow=row.get("allow"),
        blocked=row.get("blocked", False),
        high_watermark=row["high_watermark"],
        read=row["read"],
        read_by_other=None if is_room else row["read_by_other"],
        unread=row["unread"],
        last=last,
    )


def message_of(record: Record) -> ChatMessage:
    sender, data = _sender_and_data(record)
    quiet, target = "wiber-quiet" in record.headers, record.headers.get("wiber-deleted", "")
    # Before 0.5.0, any message could have this header. Only a notice also has such an id.
    deletes = int(target) if target.isdecimal() and _NOTICE_ID.fullmatch(record.id) else None
    return ChatMessage(record.topic, record.offset, record.id, sender, data, quiet, deletes, record.time)


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not JSON")


def _sender_and_data(record: Record) -> tuple[str | None, Any]:
    """Decodes a message as the users' port does. A person's record has no content type, so its content decides."""
    sender = record.headers.get("sender")
    if record.body != record.text.encode():
        return sender, record.body
    is_plain = (type_of(record.headers) or "").lower().startswith("text/plain")
    if is_plain and not record.text.lstrip().startswith(("{", "[")):
        return _split_sender(record, sender)
    try:
        return sender, json.loads(record.text, parse_constant=_refuse_constant)
    except (ValueError, RecursionError):
        return _split_sender(record, sender)


def _split_sender(record: Record, sender: str | None) -> tuple[str | None, str]:
    """Removes the prefix `<sender>: `. Without the header, it counts only if it names one of the two people."""
    if sender is not None:
        return sender, record.text.removeprefix(f"{sender}: ")
    people = record.topic.split(":")[1:] if record.topic.startswith("dm:") else []
    for name in filter(None, [*people, *map(unquote, people)]):
        if record.text.startswith(f"{name}: "):
            return name, record.text.removeprefix(f"{name}: ")
    return None, record.text
