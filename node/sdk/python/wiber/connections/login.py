"""The login. The password never appears in logs or errors. It is sent unencrypted only to a node without TLS or on
a loopback address.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable

from ..forms.errors import Denied
from ..forms.notices import warn_once

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
_ANSWER_SECONDS = 2
#: An empty TLS record, and the alert with which a node without TLS answers it.
_TLS_START, _NO_TLS = b"\x16\x03\x01\x00\x00", b"\x15\x03\x03\x00\x02\x02\x28"
_IN_CLEAR = "the cluster has no TLS, so the password is sent unencrypted; turn TLS on, and set WIBER_TLS_CA"
_NO_LOGIN = "the node offers TLS, so this client works without a login; set WIBER_TLS_CA to send the password"


class Secret(bytes):
    """Bytes that are hidden from debuggers and error reports."""

    def __repr__(self) -> str:
        return "<secret>"

    __str__ = __repr__


async def _answer(streams: Streams, question: bytes) -> bytes:
    reader, writer = streams
    try:
        writer.write(question)
        answer = await asyncio.wait_for(reader.readline(), _ANSWER_SECONDS)
    finally:
        writer.transport.abort()
    if not answer or answer.startswith(b"ERR unavailable too many"):
        raise ConnectionError(answer.decode(errors="replace").strip() or "the node has closed the connection")
    return answer


async def open_plain(connect: Callable[[str], Awaitable[Streams]], host: str, login: bytes) -> tuple[Streams, bytes]:
    """Connects without TLS. Returns the connection, and the login to send on it, which may be empty.

    Unless the node is on loopback, it is probed first: the password is sent only if the node has users and no
    TLS. Each probe uses a connection of its own.
    """
    streams = await connect(host)
    peer = (streams[1].get_extra_info("peername") or [""])[0]
    if peer and ipaddress.ip_address(peer.removeprefix("::ffff:")).is_loopback:
        return streams, login
    # Make all further connections to the IP address `peer`, because the host name may resolve to another machine next
    # time.
    answer = await _answer(streams, b"NODES\n")
    is_needed = answer.startswith(b"ERR unauthorized: this node requires a user")
    if answer.startswith(b"ERR unauthorized") and not is_needed:
        raise Denied("untrusted: a password is not sent without TLS; name the cluster's ca.pem in WIBER_TLS_CA")
    if not is_needed:
        # The node does not require a login here. Find out whether it accepts one, because a login restricts the client
        # to its user's rights. The probe sends only the user's name, not the password.
        answer = await _answer(await connect(peer), b" ".join(login.split()[:2]) + b"\n")
        if answer.startswith(b"ERR unknown"):
            raise Denied("unauthorized: this node has no users")
        if not answer.startswith((b"ERR unauthorized: wrong user", b"OK authenticated")):
            raise ConnectionError("the answer is not that of a node; is this the client port?")
        is_needed = answer.startswith(b"ERR") and await _answer(await connect(peer), _TLS_START) == _NO_TLS
    warn_once(_IN_CLEAR if is_needed else _NO_LOGIN)
    return await connect(peer), login if is_needed else b""
