"""One connection to one node."""

from __future__ import annotations

import asyncio
import json
import os
import re
import ssl
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from ..forms.errors import Conflict, Denied, NotPermitted, Refused, UnknownSeen
from ..forms.message import Record
from . import threads
from .login import Streams, open_plain

#: Silence is counted in ticks and not by the clock, so that a pause of this process is not blamed on the node.
TICK = 0.25
PATIENT_TICKS = 8
#: The lowest log format that this library works with.
_MIN_FORMAT = 8
_BYTES_PER_TICK = 25_000
_MAX_LINE_BYTES = 32 << 20
_PUSHED = ("RECORD ", "LIVE ", "LAG ", "ENDED ", "JOBEND ", "SKIPPED ", "DELETED ")
_TRANSIENT_ERRORS = ("ERR not_leader", "ERR unavailable", "ERR cannot_read", "REDIRECT ")
_REFUSALS = {"unauthorized": Denied, "forbidden": Denied, "not_permitted": NotPermitted, "unknown_seen": UnknownSeen}
_HINTS = {
    "unknown": "the node does not know this command; upgrade the cluster",
    "id_conflict": "within the last ten minutes, this id was used for another message, or cancelled",
    "too_large": "a message has at most so many bytes; store the data elsewhere, and send its name",
    "offset_mismatch": "the topic ends at this offset",
    "key_mismatch": "the key's value has this offset",
}


class NodeFailed(Exception):
    """This node failed to serve a command. A retry on another node can succeed."""

    def __init__(self, text: str, may_be_done: bool = False) -> None:
        super().__init__(text)
        self.may_be_done = may_be_done


@dataclass
class Answer:
    """The reply to one or more commands: each command's final line, and the records that came before those lines."""

    lines: list[str] = field(default_factory=list)
    records: list[Record] = field(default_factory=list)

    @property
    def words(self) -> list[str]:
        return self.lines[0].split()

    @property
    def document(self) -> Any:
        return json.loads(self.lines[0].split(" ", 2)[2])


def refusal(text: str) -> Refused:
    code = text.split()[0].rstrip(":")
    text += f": {_HINTS[code]}" if code in _HINTS else ""
    if code in _REFUSALS:
        return _REFUSALS[code](text)
    return Conflict(text) if code.endswith(("_conflict", "_mismatch", "already_stored")) else Refused(text)


class Connection:
    def __init__(self, address: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.address, self._writer = address, writer
        self.cluster = ""
        #: The name by which the cluster can be made to refuse this connection's changes.
        self.name = ""
        #: The turn of the call that revokes the lost connections for all calls that wait here.
        self.revocation_turn = asyncio.Lock()
        self.members: list[str] = []
        #: Takes the lines of a subscription or a membership. Nothing is read while it waits.
        self.on_push: Callable[[str], Awaitable[None]] | None = None
        self.closes_when_silent = True
        #: It gets no further commands, and is closed when it has answered the earlier ones.
        self.is_retired = False
        #: The tasks of the jobs that a member has received here.
        self.leases: set[asyncio.Task[None]] = set()
        self.silent_ticks = 0
        self._is_pushing = False
        self.closed: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting: deque[tuple[int, int, Answer, asyncio.Future[Answer | None]]] = deque()
        self._unwritten: list[bytes] = []
        self._socket = writer.get_extra_info("socket")
        threads.process.sockets.add(self._socket)
        self._tasks = threads.spawn(self._read(reader)), threads.spawn(self._watch())

    @classmethod
    async def open(cls, address: str, tls: ssl.SSLContext | None, login: bytes) -> Connection:
        """Connects, logs in, and asks the node for its cluster."""
        host, _, port = address.rpartition(":")

        async def connect(host: str) -> Streams:
            opening = asyncio.open_connection(host.strip("[]"), int(port), ssl=tls, limit=_MAX_LINE_BYTES)
            return await asyncio.wait_for(opening, TICK * PATIENT_TICKS)

        try:
            streams, login = (
                await open_plain(connect, host, login) if login and not tls else (await connect(host), login)
            )
            connection = cls(address, *streams)
        except ssl.SSLError as error:
            raise Denied(f"untrusted: {address}: {error}; check the CA, and that the node has TLS") from None
        except ConnectionRefusedError:
            raise NodeFailed(f"{address}: connection refused") from None
        except (OSError, ValueError, asyncio.TimeoutError) as error:
            raise NodeFailed(f"{address}: {str(error) or 'no answer'}") from None
        try:
            if login:
                await connection._log_in(login)
            await connection.ask_members()
        except BaseException:
            connection.close()
            raise
        return connection

    async def _log_in(self, login: bytes) -> None:
        try:
            await self.ask(login)
            return
        except (Refused, NodeFailed) as error:
            if isinstance(error, Refused) and error.code == "unknown":
                raise Denied("unauthorized: this node has no users") from None
            if not re.search(r"\b(AUTH|auth)\b", str(error).removeprefix(self.address)):
                raise
        # Raise outside of the `except` block, so that the server's answer, which quotes the login, does not become this
        # error's context.
        raise NodeFailed(f"{self.address}: the answer is not that of a node; is this the client port?")

    async def take_name(self) -> None:
        self.name = os.urandom(8).hex()
        await self.ask(f"CONNECTION {self.name}\n".encode())

    async def check_format(self) -> None:
        """Raises `NodeFailed` if the cluster's log format is too low. The request is then tried again, because a
        cluster that is just being founded can report a low format for a moment.
        """
        try:
            found = (await self.ask(b"FORMAT\n")).words[2]
            if int(found) >= _MIN_FORMAT:
                return
        except Refused as error:
            if error.code != "unknown":
                raise
            found = "4 or older"
        problem = f"the cluster has log format {found}, but this program needs format {_MIN_FORMAT}"
        raise NodeFailed(f"{self.address}: {problem}: upgrade the nodes")

    async def ask_members(self) -> None:
        _, _, self.cluster, *members = (await self.ask(b"NODES\n")).words
        self.members = [member.partition("=")[2] for member in members]

    def send(self, commands: bytes, count: int = 1) -> asyncio.Future[Answer | None]:
        """Sends commands. The result is None if the connection ends before their answer.

        While earlier commands wait for their answers, all commands from one iteration of the event loop are sent
        in one write.
        """
        loop = self.closed.get_loop()
        answered: asyncio.Future[Answer | None] = loop.create_future()
        if self.closed.done():
            answered.set_result(None)
            return answered
        self._waiting.append((count, len(commands), Answer(), answered))
        self._unwritten.append(commands)
        if len(self._waiting) == 1:
            self.write()
        elif len(self._unwritten) == 1:
            loop.call_soon(self.write)
        return answered

    def write(self) -> None:
        if self._unwritten and not self.closed.done():
            self._writer.write(b"".join(self._unwritten))
        self._unwritten.clear()

    async def ask(self, commands: bytes, count: int = 1) -> Answer:
        """Sends commands and waits for `count` final lines. Raises an error for the first line that reports a
        failure.
        """
        if self.closed.done():
            raise NodeFailed(self.closed.result())
        return self.checked(await self.send(commands, count))

    def checked(self, answer: Answer | None) -> Answer:
        if answer is None:
            raise NodeFailed(self.closed.result(), may_be_done=True)
        failures = [text for text in answer.lines if not text.startswith(("OK ", "PONG"))]
        if not failures:
            return answer
        causes = [text for text in failures if not text.startswith("ERR batch_refused")]
        if not causes:
            at = next((at for at, text in enumerate(answer.lines) if re.match("OK (duplicate|delayed) ", text)), 0)
            id = answer.lines[at].split()[2] if at else "-"
            error = refusal(f"already_stored {id} is a duplicate, so the batch was not stored")
            error.index = at - 1 if at else None
            raise error
        if causes[0].startswith(_TRANSIENT_ERRORS):
            raise NodeFailed(f"{self.address}: {causes[0]}")
        if causes[0].startswith("ERR timeout_waiting_commit") or not causes[0].startswith("ERR "):
            raise NodeFailed(f"{self.address}: {causes[0][:200]}", may_be_done=True)
        error = refusal(causes[0].removeprefix("ERR "))
        error.index = answer.lines.index(causes[0]) - 1 if answer.lines[0].startswith("OK batch") else None
        raise error

    def close(self, reason: str = "closed") -> None:
        if self.closed.done():
            return
        self.is_retired = True
        self.closed.set_result(f"{self.address}: {reason}")
        threads.process.sockets.discard(self._socket)
        self._writer.transport.abort()
        for task in self._tasks:
            task.cancel()
        for *_, answered in self._waiting:
            if not answered.done():
                answered.set_result(None)

    async def _read(self, reader: asyncio.StreamReader) -> None:
        try:
            while True:
                text = (await reader.readuntil()).decode(errors="replace").rstrip("\r\n")
                self.silent_ticks = 0
                if self.on_push and text.startswith(_PUSHED):
                    self._is_pushing = True
                    await self.on_push(text)
                    self._is_pushing = False
                elif self._waiting:
                    self._handle_reply_line(text)
                else:
                    return self.close(text[:200])
        except asyncio.IncompleteReadError:
            self.close("the node has closed the connection")
        except (OSError, ValueError, LookupError, asyncio.LimitOverrunError) as error:
            self.close(repr(error))

    def _handle_reply_line(self, text: str) -> None:
        count, _, answer, answered = self._waiting[0]
        if text.startswith("RECORD "):
            return answer.records.append(Record(json.loads(text[7:])))
        answer.lines.append(text)
        # Expect no further lines if the node has refused the first line of a batch, because it then ends the
        # connection.
        if len(answer.lines) == count or (len(answer.lines) == 1 and re.match("ERR usage: (BATCH|DONE)", text)):
            self._waiting.popleft()
            if not answered.done():
                answered.set_result(answer)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(TICK)
            self.silent_ticks = self.silent_ticks + 1 if self._waiting and not self._is_pushing else 0
            sending_ticks = self._waiting[0][1] // _BYTES_PER_TICK if self._waiting else 0
            if self.closes_when_silent and self.silent_ticks > PATIENT_TICKS + sending_ticks:
                self.close("no answer")
            if self.is_retired and not self._waiting:
                self.close()
