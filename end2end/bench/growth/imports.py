"""Measures `wiber chats import` beside a person who goes on chatting."""

import json
import os
import statistics
import subprocess
import time
from collections.abc import Iterator, Mapping

from node import Node

MESSAGES_OF_A_CHAT = 100
FIRST_TIME_MS = 1_700_000_000_000


def lines(messages: int) -> Iterator[Mapping[str, object]]:
    """Half of the messages are in one room, and half in small conversations. Every tenth one has a reaction."""

    def said(channel: str, user: str, count: int) -> Iterator[Mapping[str, object]]:
        for at in range(count):
            line = {"type": "message", "channel": channel, "user": user, "time": FIRST_TIME_MS + at, "data": "x" * 100}
            yield line if at % 10 else {**line, "reactions": [{"key": "👍", "users": [user]}]}

    yield {"type": "room", "channel": "old", "data": {"title": "An old room"}}
    yield from ({"type": "participant", "channel": "old", "user": f"person-{at}"} for at in range(100))
    yield from said("old", "person-0", messages // 2)
    for at in range(messages // 2 // MESSAGES_OF_A_CHAT):
        channel = f"dm:ada:person-{at}"
        yield {"type": "conversation", "channel": channel}
        yield from said(channel, "ada", MESSAGES_OF_A_CHAT)


def imports(node: Node, messages: int) -> str:
    file = node.nodes.folder / "chats.jsonl"
    with file.open("w") as output:
        output.writelines(f"{json.dumps(line)}\n" for line in lines(messages))
    node.line.ask("ROOM ADD live bob")
    command = [str(node.binary.with_name("wiber")), "chats", "import", str(file), f"--config={node.nodes.config}"]
    began = time.monotonic()
    importer = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    sends_ms = []
    while not (ended := os.wait4(importer.pid, os.WNOHANG))[0]:
        sent = time.monotonic()
        node.line.ask("PUBLISH live 2 --header sender=bob\nhi")
        sends_ms.append((time.monotonic() - sent) * 1e3)
        time.sleep(0.005)
    seconds = time.monotonic() - began
    _, status, usage = ended
    assert status == 0, f"{command} failed"
    return (
        f"{seconds:.1f} s, and the command takes {usage.ru_maxrss * 1024 / 1e6:.0f} MB; a send meanwhile takes "
        f"{statistics.median(sends_ms):.1f} ms, 99 % at most {statistics.quantiles(sends_ms, n=100)[-1]:.0f} ms, "
        f"the slowest {max(sends_ms):.0f} ms"
    )
