"""The values that `Chat` returns, and how they look in the line protocol."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, Generic, Literal, TypeVar

from .chat_data import data_of, sender_and_data
from .message import Record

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

    @property
    def event(self) -> Literal["edited", "reacted"] | None:
        """Set in the record of an edit or a reaction. Its `data` is the new data, or has `key` and `on`."""
        return vars(self).get("_event")

    @property
    def target(self) -> int | None:
        """The offset of the message that `event` changes."""
        return vars(self).get("_target")


@dataclass(frozen=True)
class Reaction:
    """The reactions to a message with one key."""

    key: str
    count: int
    #: Whether the `user` for whom the page was read has reacted so.
    mine: bool


@dataclass(frozen=True)
class ShownMessage:
    """A message as people see it."""

    offset: int
    #: The id that the sender has given.
    id: str
    user: str | None
    time: datetime
    #: The newest version: a text, a JSON value, or bytes.
    data: Any
    #: The time of the newest edit.
    edited: datetime | None
    #: Sorted by their keys.
    reactions: list[Reaction]


@dataclass(frozen=True)
class MessagePage:
    """The answer to `Chat.messages`."""

    #: Oldest first.
    messages: list[ShownMessage]
    more_before: bool
    more_after: bool
    #: Tells this history from others of the same name. Pass it back with each of its offsets.
    epoch: str
    #: The page shows the effects of all records up to this offset.
    offset: int


@dataclass(frozen=True)
class Amended:
    """The answer to `Chat.edit` and `Chat.react`."""

    #: The offset of the change's own record. `None` if a reaction has changed nothing.
    offset: int | None
    #: Whether an earlier call has stored the change with this id.
    duplicate: bool


@dataclass(frozen=True)
class LastMessage:
    """The beginning of the newest message that is not quiet."""

    offset: int
    sender: str | None
    #: At most 200 characters and an ellipsis. `None` if the message is not UTF-8.
    text: str | None
    time: datetime

    @property
    def data(self) -> Any:
        """The whole message, if it has at most 1 KiB as JSON. Otherwise `None`."""
        return vars(self).get("_data")

    @property
    def edited(self) -> datetime | None:
        """The time of the newest edit, which `text` and `data` follow."""
        return vars(self).get("_edited")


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

    @property
    def data(self) -> Any:
        """A room's data, such as its title, or `None`."""
        return vars(self).get("_data")

    @property
    def muted(self) -> bool:
        """Whether the person has muted the row."""
        return bool(vars(self).get("_muted"))

    @property
    def hidden(self) -> bool:
        """Whether the person has hidden the row since its last message."""
        return bool(vars(self).get("_hidden"))

    @property
    def own(self) -> Any:
        """What the application keeps for this person and row, or `None`."""
        return vars(self).get("_own")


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


@dataclass(frozen=True)
class ImportMistake:
    """A line that cannot be imported."""

    #: The first line has the number 1.
    line: int
    cause: str


@dataclass(frozen=True)
class Imported:
    """The answer to `Chat.import_chats`."""

    #: The number of conversations and rooms in the lines.
    chats: int
    #: The number of messages in the lines.
    messages: int
    #: The cluster had passed the offsets of this many of them.
    skipped: int
    #: These chats existed already, and stay as they are.
    kept: list[str]
    #: Only a dry run has any.
    mistakes: list[ImportMistake]


def imported_of(of: dict[str, Any]) -> Imported:
    mistakes = [ImportMistake(line=each["line"], cause=each["cause"]) for each in of["mistakes"]]
    return Imported(
        chats=of["chats"], messages=of["messages"], skipped=of["skipped"], kept=of["kept"], mistakes=mistakes
    )


def participant_of(row: dict[str, Any]) -> Participant:
    return Participant(row["user"], row["allow"], row["history"], row["joined_after"], row["read"])


def conversation_of(row: dict[str, Any]) -> Conversation:
    is_room, last = row.get("room", False), row.get("last")
    if last:
        plain = LastMessage(last["offset"], last["sender"], last["text"], _time_of(last["at_ms"]))
        last = _extended(plain, data=data_of(last), edited=_edited_of(last))
    conversation = Conversation(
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
    return _extended(conversation, **{name: row[name] for name in ("data", "muted", "hidden", "own") if name in row})


def message_of(record: Record) -> ChatMessage:
    sender, data = sender_and_data(record)
    quiet, target = "wiber-quiet" in record.headers, record.headers.get("wiber-deleted", "")
    # An ordinary stored message can have this header, too. Only a notice also has such an id.
    deletes = int(target) if target.isdecimal() and _NOTICE_ID.fullmatch(record.id) else None
    message = ChatMessage(record.topic, record.offset, record.id, sender, data, quiet, deletes, record.time)
    for event in "edited", "reacted":
        target = record.headers.get(f"wiber-{event}", "")
        if record.id.startswith(f"{event}:") and target.isdecimal():
            return _extended(message, event=event, target=int(target))
    return message


def message_page_of(page: dict[str, Any]) -> MessagePage:
    messages = [
        ShownMessage(
            offset=of["offset"],
            id=of["id"],
            user=of["user"],
            time=_time_of(of["time"]),
            data=data_of(of),
            edited=_edited_of(of),
            reactions=[Reaction(each["key"], each["count"], each["mine"]) for each in of.get("reactions", [])],
        )
        for of in page["messages"]
    ]
    return MessagePage(messages, page["more_before"], page["more_after"], page["epoch"], page["offset"])


def _time_of(ms: int) -> datetime:
    return datetime.fromtimestamp(ms / 1000, timezone.utc)


def _edited_of(fields: dict[str, Any]) -> datetime | None:
    return _time_of(fields["edited"]) if "edited" in fields else None


def _extended(value: T, **later: object) -> T:
    """Adds values for the properties of a class. Programs construct and compare the class without them."""
    vars(value).update({f"_{name}": of for name, of in later.items()})
    return value
