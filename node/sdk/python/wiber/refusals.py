"""What a worker does when the cluster refuses the messages of a finish or a step. Both follow the same rules."""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence

from .cluster import log
from .errors import Denied, OutcomeUnknown, Refused, Unavailable, WiberError
from .message import Message, Record

FULL_DISK = "disk is full"
_TAKEN = ("id_conflict", "already_stored", "step_refused another message has the id")
_NO_ROOM = ("topic_full", "too_many", "needs_", "no_group", "step_refused the open and dead jobs of the cluster")


def is_id_taken(error: WiberError) -> bool:
    return str(error).startswith(_TAKEN)


def lacks_room(error: WiberError) -> bool:
    """Returns whether the error, such as a full disk or a missing right, would also hit the next job. The worker
    then waits.
    """
    if isinstance(error, Unavailable):
        return FULL_DISK in str(error)
    return isinstance(error, Denied) or str(error).startswith(_NO_ROOM)


def is_hopeless(error: WiberError) -> bool:
    """Returns whether a retry cannot succeed.

    That includes an unknown outcome: these requests are safe to repeat, so their outcome is unknown only if an
    id has expired.
    """
    return isinstance(error, OutcomeUnknown) or str(error).startswith(("too_large", "usage", "bad_"))


def repeats_id(parent: Record, children: Sequence[Message]) -> bool:
    """Returns whether a child has the same id as another child or as its parent. A retry cannot fix that, because
    each run must list the same children.
    """
    ids = [(parent.topic, parent.id), *((child.topic, child.id) for child in children if child.id)]
    return len(set(ids)) < len(ids)


def leave_out(title: str, messages: list[Message], error: WiberError) -> bool:
    """Removes the message whose id is taken, and logs that. Returns whether the error names such a message."""
    if not (isinstance(error, Refused) and is_id_taken(error)) or (at := _place(messages, error)) is None:
        return False
    level = logging.WARNING if error.code == "id_conflict" else logging.INFO
    log.log(level, "%s leaves out a message to %s: %s", title, messages.pop(at).topic, error)
    return True


def _place(messages: list[Message], error: Refused) -> int | None:
    if error.index is not None:
        return error.index
    if named := re.search(r" \(message (\d+)\)", str(error)):
        return int(named[1])

    def can_be_meant(message: Message) -> bool:
        if error.code == "id_conflict":
            return str(error).startswith(f"id_conflict {message.id}: ")
        # Only a plain message can be the refused one. The cluster skips a duplicate job, and does not refuse it.
        return not message.declaration

    places = [at for at, message in enumerate(messages) if message.id and can_be_meant(message)]
    return places[0] if len(places) == 1 else None


def ends_delivery(error: WiberError, queue: str) -> bool:
    """Returns whether the error means that the worker no longer has its job.

    A missing group means that only if it is the group of the job's own `queue`. The missing queue could also be
    that of a job that the handler enqueues.
    """
    return isinstance(error, Refused) and str(error).startswith(("receipt_expired", "cancelled", f"no_group {queue} "))
