"""Decides how a worker reacts when the cluster refuses messages that a handler publishes. These messages are
committed together with the job's completion or with one of its steps, and the rules are the same for both.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence

from ..connections.cluster import log
from ..forms.errors import Denied, OutcomeUnknown, Refused, Unavailable, WiberError
from ..forms.message import Message, Record

FULL_DISK = "disk is full"
_ID_TAKEN = ("id_conflict", "already_stored", "step_refused another message has the id")
_NO_ROOM = ("topic_full", "too_many", "no_group", "step_refused the open and dead jobs of the cluster")


def is_id_taken(error: WiberError) -> bool:
    return str(error).startswith(_ID_TAKEN)


def lacks_room(error: WiberError) -> bool:
    """Returns whether the error would also hit the next job, like a full disk or a missing permission. The worker
    then waits.
    """
    if isinstance(error, Unavailable):
        return FULL_DISK in str(error)
    return isinstance(error, Denied) or str(error).startswith(_NO_ROOM)


def is_hopeless(error: WiberError) -> bool:
    """Returns whether a retry cannot succeed.

    That includes `OutcomeUnknown`. Requests that complete a job or store a step are safe to repeat, so they
    raise it only when a message id has expired.
    """
    return isinstance(error, OutcomeUnknown) or str(error).startswith(("too_large", "usage", "bad_"))


def repeats_id(parent: Record, children: Sequence[Message]) -> bool:
    """Returns whether a child has the same id as another child or as its parent. A retry cannot fix that, because
    each run must list the same children.
    """
    ids = [(parent.topic, parent.id), *((child.topic, child.id) for child in children if child.id)]
    return len(set(ids)) < len(ids)


def leave_out(title: str, messages: list[Message], error: WiberError) -> bool:
    """If `error` says that the id of one of `messages` is already in use, removes that message and logs the
    removal. Returns whether a message was removed.
    """
    if not (isinstance(error, Refused) and is_id_taken(error)) or (at := _refused_index(messages, error)) is None:
        return False
    level = logging.WARNING if error.code == "id_conflict" else logging.INFO
    log.log(level, "%s leaves out a message to %s: %s", title, messages.pop(at).topic, error)
    return True


def _refused_index(messages: list[Message], error: Refused) -> int | None:
    if error.index is not None:
        return error.index
    if named := re.search(r" \(message (\d+)\)", str(error)):
        return int(named[1])

    def can_be_meant(message: Message) -> bool:
        if error.code == "id_conflict":
            return str(error).startswith(f"id_conflict {message.id}: ")
        # The error cannot refer to a job, because the cluster skips duplicate jobs instead of refusing them. So only
        # plain messages are candidates.
        return not message.declaration

    places = [at for at, message in enumerate(messages) if message.id and can_be_meant(message)]
    return places[0] if len(places) == 1 else None


def ends_delivery(error: WiberError, queue: str) -> bool:
    """Returns whether the error shows that the job is no longer assigned to this worker.

    A `no_group` error counts only if it names `queue`, the job's own queue. The same error can also name a queue
    that the handler enqueues to.
    """
    return isinstance(error, Refused) and str(error).startswith(("receipt_expired", "cancelled", f"no_group {queue} "))
