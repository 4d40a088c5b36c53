"""Declares each queue once in each cluster, and again after its deletion."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from . import threads

if TYPE_CHECKING:
    from .cluster import Cluster

log = logging.getLogger("wiber")


@dataclass
class _Declared:
    #: The declaration that is under way. All requests that need the queue share it.
    pending: asyncio.Task[None] | None = None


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

    async def ensure(self, declaration: bytes) -> None:
        """Declares a queue, unless it is declared already."""

        async def work(declared: _Declared) -> None:
            try:
                await self._send(declaration)
            except BaseException:
                self.forget(declaration)
                raise
            finally:
                declared.pending = None

        if not (declared := self._known.get(declaration)):
            declared = self._known[declaration] = _Declared()
            declared.pending = threads.shared(work(declared))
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
        is_use = b" --by " not in declaration
        command = by(declaration, "use") if is_use else declaration
        answer = (await self._cluster.ask(command, changes=True)).document
        if notice := answer.get("notice"):
            log.warning("%s", notice)
        for of in answer.get("differs", ()) if is_use else ():
            text = "the queue %s keeps an operator's %s of %s; declare() applies the code's %s"
            log.info(text, _queue_of(declaration), of["setting"], of["now"], of["code"])
