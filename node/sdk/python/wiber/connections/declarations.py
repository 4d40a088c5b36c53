"""Declares each queue once in each cluster, and again after its deletion."""

from __future__ import annotations

import asyncio
import logging
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from ..forms.errors import Denied
from ..forms.message import line
from . import threads

if TYPE_CHECKING:
    from .cluster import Cluster

log = logging.getLogger("wiber")


@dataclass
class _Declared:
    #: The declaration or the check that is under way. All requests that need the queue share it.
    pending: asyncio.Task[None] | None = None
    checked: float = -math.inf


def _queue_of(declaration: bytes) -> str:
    return declaration.split()[1].decode()


def by(declaration: bytes, who: Literal["use", "declare", "reader"]) -> bytes:
    """Adds `--by` to a queue declaration. The option tells the cluster which of the declared settings to apply:

    - `use` (the default): only those that changed in the application's code.
    - `declare`: all of them.
    - `reader`: none.
    """
    return b"%b --by %b\n" % (declaration.rstrip(), who.encode())


class Declarations:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: dict[bytes, _Declared] = {}

    def has(self, declaration: bytes) -> bool:
        return declaration in self._known

    async def ensure(self, declaration: bytes, trust: float | None = None) -> None:
        """Declares a queue, unless it is declared already.

        If the last check is more than `trust` seconds old, checks that the queue still exists. Otherwise a
        `PUBLISH` to a deleted queue would create a plain topic, which never deletes done jobs.
        """
        known = self._known.get(declaration)
        declared = self._known[declaration] = known or _Declared()

        async def work() -> None:
            try:
                await (self._check(declaration, known) if known else self._send(declaration))
            except BaseException:
                if not known:
                    self.forget(declaration)
                raise
            finally:
                declared.pending = None

        if not (known and (known.pending or trust is None or threads.now() - known.checked < trust)):
            declared.pending = threads.shared(work())
        if declared.pending:
            await asyncio.shield(declared.pending)

    def assume(self, declaration: bytes) -> None:
        self._known.setdefault(declaration, _Declared())

    def forget(self, declaration: bytes) -> None:
        self._known.pop(declaration, None)

    def forget_queue(self, declaration: bytes) -> None:
        """Call this when the queue of `declaration` was deleted. Forgets all declarations of that queue, except
        those that are still in progress.
        """
        for other, declared in list(self._known.items()):
            if not declared.pending and _queue_of(other) == _queue_of(declaration):
                del self._known[other]

    def clear(self) -> None:
        self._known.clear()

    async def _send(self, declaration: bytes) -> None:
        cluster, queue = self._cluster, _queue_of(declaration)
        settings, _, who = declaration.rstrip().partition(b" --by ")
        if await cluster.has_records():
            command = declaration if who else by(declaration, "use")
        elif who == b"reader" and (await cluster.ask(line("QUEUES", name=queue))).document:
            return
        else:
            command = settings + b"\n"
        answer = (await cluster.ask(command, changes=True)).document
        if notice := answer.get("notice"):
            log.warning("%s", notice)
        for of in () if who else answer.get("differs", ()):
            text = "the queue %s keeps an operator's %s of %s; declare() applies the code's %s"
            log.info(text, queue, of["setting"], of["now"], of["code"])

    async def _check(self, declaration: bytes, declared: _Declared) -> None:
        queue = _queue_of(declaration)
        listed = await self._cluster.ask(line("QUEUES", name=queue))
        try:
            if not listed.document:
                await self._send(declaration)
            declared.checked = threads.now()
        except Denied as error:
            # Only warn, because the queue might still exist: `QUEUES` omits a queue if the user's only right on it is
            # to publish.
            log.warning("the queue %s was deleted or changed, and cannot be declared: %s", queue, error)
            declared.checked = math.inf
