"""Answers `GET /alive` and `GET /ready` for an orchestrator, on the loop that also serves the workers."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ..connections import threads
from ..connections.cluster import log
from ..forms.errors import WiberError
from .worker import Worker

#: A request that is slower or longer, or beyond so many open ones, gets no answer.
_REQUEST_SECONDS, _MAX_REQUEST_BYTES, _MAX_OPEN = 5, 8192, 64
_STATES = {b"/alive": "alive", b"/ready": "joined"}


def _answer(request: bytes, workers: Sequence[Worker]) -> bytes:
    method, target, _ = request.split(b" ", 2)
    if not (state := _STATES.get(target.partition(b"?")[0])):
        status, text = "404 Not Found", "ask for /alive or /ready"
    elif failing := [worker.queue.name for worker in workers if not getattr(worker, state)]:
        status, text = "503 Service Unavailable", f"{len(failing)} of {len(workers)} workers are not {state}"
    else:
        status, text = "200 OK", state
    head = f"HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {len(text) + 1}\r\nconnection: close"
    return f"{head}\r\n\r\n".encode() + (b"" if method == b"HEAD" else f"{text}\n".encode())


@contextmanager
def serving(address: int | str, workers: Sequence[Worker]) -> Iterator[None]:
    host, _, port = str(address).rpartition(":")
    if not (port.isdecimal() and int(port) < 65_536):
        raise WiberError(f"a probe's address is a port or host:port, not {address!r}")
    writers = set[asyncio.StreamWriter]()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.add(writer)
        try:
            if len(writers) <= _MAX_OPEN:
                writer.write(_answer(await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), _REQUEST_SECONDS), workers))
        except (OSError, EOFError, ValueError, asyncio.TimeoutError, asyncio.LimitOverrunError) as error:
            log.debug("a probe has sent no request: %s", error)
        finally:
            writers.discard(writer)
            writer.close()

    async def close() -> None:
        threads.process.sockets.difference_update(sockets)
        server.close()

    try:
        opening = asyncio.start_server(serve, host.strip("[]") or None, int(port), limit=_MAX_REQUEST_BYTES)
        server = threads.submit(opening).result()
    except OSError as error:
        raise WiberError(f"cannot answer probes at {address}: {error}") from None
    threads.process.sockets.update(sockets := server.sockets)
    log.info("answering /alive and /ready at port %d", sockets[0].getsockname()[1])
    try:
        yield
    finally:
        threads.submit(close()).result()
