"""Stores messages and jobs, alone or in batches."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ..connections.cluster import Cluster
from ..forms.errors import OutcomeUnknown, Refused
from ..forms.message import MAX_BATCH, Message, joined, needs_of, new_id
from ..forms.trailer import has_trailer, other_forms

#: Half of the smallest limit for the size of a batch.
PIECE_BYTES = 1 << 20
_TOO_LARGE = ("too_large", "usage: a batch has at most")


class Stored(NamedTuple):
    """The answer for one message."""

    id: str
    duplicate: bool = False
    offset: int | None = None
    serial: int | None = None


def _stored_of(text: str, sent_id: str, message: Message) -> Stored:
    is_own_id = message.id is None
    if not text.startswith("OK enqueued "):
        _, outcome, _, offset, *_ = f"{text} 0".split()
        return Stored(sent_id, outcome == "duplicate" and not is_own_id, int(offset) or None)
    job = json.loads(text.removeprefix("OK enqueued "))
    # If this call generated the id, an existing job with that id comes from this call's own earlier try. Do not report
    # it as a duplicate.
    #
    # The offset is derived from the job's serial number: a job without a delay has the serial number `2 * offset`.
    duplicate, serial = job["duplicate"] and not (is_own_id and job["id"] == sent_id), job.get("serial")
    return Stored(job["id"], duplicate, serial // 2 if serial and serial % 2 == 0 else None, serial)


async def store(cluster: Cluster, messages: Sequence[Message], refuses_duplicates: bool) -> list[Stored]:
    """Stores the messages in one commit.

    If `refuses_duplicates` is true, the cluster refuses the whole batch when a job's id is already in use. Otherwise
    the caller must split a batch for which `may_be_repeat` holds.

    A job loses its trailer if only that makes it too large. If its id is taken, the other forms of the same call are
    tried, so that a repeat is a duplicate.
    """
    sent = list(messages)
    untried: dict[int, list[bytes]] = {}
    while True:
        try:
            return await _commit(cluster, sent, refuses_duplicates)
        except Refused as error:
            at = error.index or 0
            is_too_large = str(error).startswith(_TOO_LARGE)
            if may_be_repeat(messages, error) and (refuses_duplicates or len(sent) == 1):
                untried.setdefault(at, other_forms(sent[at].body))
            elif not is_too_large:
                raise
            if untried.get(at):
                sent[at] = messages[at]._in_form(untried[at].pop(0))
            elif is_too_large and error.index is not None and sent[at].declaration and has_trailer(sent[at].body):
                sent[at] = sent[at]._fitted(0)
            elif is_too_large and any(has_trailer(job.body) for job in sent if job.declaration):
                sent = [job._fitted(0) for job in sent]
            else:
                raise


def may_be_repeat(messages: Sequence[Message], error: Refused) -> bool:
    """Returns whether `error` may only mean that one of the jobs is already stored in another form."""
    if error.code != "id_conflict":
        return False
    message = messages[error.index or 0]
    return bool(message.declaration) and has_trailer(message.body)


async def _commit(cluster: Cluster, messages: Sequence[Message], refuses_duplicates: bool) -> list[Stored]:
    ids = tuple(message.id or new_id() for message in messages)
    if cluster.capture:
        for message in messages:
            cluster.capture(message)
        return list(map(Stored, ids))
    first = b"BATCH %d\n" % len(ids) if len(ids) > 1 else b""
    are_sole = [bool(refuses_duplicates and of.declaration and of.id and not of.terms) for of in messages]
    try:
        answer = await cluster.ask(
            joined(
                first, [of.encode(id, is_sole=is_sole) for of, id, is_sole in zip(messages, ids, are_sole, strict=True)]
            ),
            len(ids) + bool(first),
            changes=True,
            needs=needs_of(messages),
            stores=True,
        )
    except OutcomeUnknown as error:
        error.ids = ids
        raise
    return list(map(_stored_of, answer.lines[bool(first) :], ids, messages))


def pieces(messages: Sequence[Message]) -> Iterator[list[Message]]:
    """Splits jobs into batches that fit a node's count and size limits. Also starts a new batch when an id repeats,
    because the ids in a batch must be unique.
    """
    piece, size, ids = list[Message](), 0, set[str]()
    for message in messages:
        if len(piece) == MAX_BATCH or (piece and size + message.size > PIECE_BYTES) or message.id in ids:
            yield piece
            piece, size, ids = [], 0, set()
        piece.append(message)
        size += message.size
        if message.id:
            ids.add(message.id)
    if piece:
        yield piece
