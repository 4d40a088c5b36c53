"""Lists the children of a join again that an earlier release may have stored in another form (see `trailer.py`).

The cluster compares the bytes of each child with those of the earlier run, and a difference makes the parent dead. So
a form cannot be tried out. The stored child is read first, and the same bytes are sent again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

from ..connections.cluster import log
from ..forms.errors import Denied
from ..forms.message import Message, escaped, line
from ..forms.records import JobFields
from ..forms.trailer import has_trailer, other_forms
from ..jobs.step_requests import Write
from ..jobs.step_values import body_of

#: Sends the command that a function builds from the parent's receipt, and returns the answer's document.
Ask = Callable[[Callable[[str], bytes]], Awaitable[Any]]


async def relisted(ask: Ask, queue: str, piece: Write) -> list[Write]:
    """Returns the requests that replace `piece`, a part of a join of a job in `queue`.

    A child in another form gets a request of its own, because that form can be larger.
    """
    if not any(has_trailer(child.body) for child in piece.messages):
        return [piece]
    first = cast(int, piece.options["from"])
    start = first
    writes = []

    def part(position: int, children: list[Message]) -> Write:
        return Write("join", piece.name, {**piece.options, "from": position, "more": True}, messages=children)

    for stored in await _stored_children(ask, queue, piece):
        position = stored["position"]
        child = piece.messages[position - first]
        repeated = await _repeated(ask, child, stored, is_awaited=not piece.options["no_wait"])
        if repeated is child:
            continue
        if start < position:
            writes.append(part(start, list(piece.messages[start - first : position - first])))
        if repeated:
            writes.append(part(position, [repeated]))
        start = position + 1
    rest = piece._replace(options={**piece.options, "from": start}, messages=piece.messages[start - first :])
    return [*writes, rest]


async def _stored_children(ask: Ask, queue: str, piece: Write) -> list[JobFields]:
    """Returns the children that earlier runs have stored at the positions of `piece`."""
    first = cast(int, piece.options["from"])
    end = first + len(piece.messages)
    name = escaped(piece.name, "a name")

    async def read(position: int) -> Any:
        options = {"join": name, "from": position, "limit": end - position}
        return await ask(lambda receipt: line("CHILDREN", queue, receipt=receipt, **options))

    children: list[JobFields] = []
    position = first
    while position is not None and position < end and (page := await read(position)):
        children += page["children"]
        position = page["next"]
    return children


async def _repeated(ask: Ask, child: Message, stored: JobFields, is_awaited: bool) -> Message | None:
    """Returns `child` in the form in which it is stored, or `None` to leave it out of the comparison."""
    if not has_trailer(child.body):
        return child
    body = await _stored_body(ask, stored)
    if body is not None:
        return child._in_form(body) if body != child.body and body in other_forms(child.body) else child
    # The form is unknown, because the child's data is deleted or closed to this user. Send the child only if a retry
    # of its parent must run it again.
    lacks_result = stored["state"] in ("dead", "cancelled", "lost") or stored.get("result_missing")
    return child if is_awaited and lacks_result else None


async def _stored_body(ask: Ask, stored: JobFields) -> bytes | None:
    if not stored.get("id"):
        return None
    try:
        job = await ask(lambda _: line("JOB", stored["queue"], stored["id"], serial=stored.get("serial")))
    except Denied as error:
        log.debug("cannot read the child %s of %s: %s", stored["id"], stored["queue"], error)
        return None
    return body_of(job or {})
