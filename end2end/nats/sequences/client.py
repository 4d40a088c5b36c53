"""A NATS connection that records everything the server sends. It masks timestamps and random ids."""

import asyncio
import base64
import json
import re
from collections import defaultdict
from contextlib import suppress

from script import Fields

TIME = re.compile(r"2\d{3}-\d\d-\d\dT[\d:.]+Z|(?<=\.)\d{19}(?=\.)")
VARYING = re.compile(r'(?<="pause_remaining":)[1-9]\d*|(?<="id":)"[\w-]+"')
# The key for lines such as `-ERR`, which belong to no subscription.
CONNECTION = "connection"


def parse_headers(block: str) -> Fields:
    """Parses a header block into the status and the headers. Ignores the order of headers with different names."""
    first, *lines = TIME.sub("TIME", block).split("\r\n")
    status = first.removeprefix("NATS/1.0").strip()
    fields = {"status": status} if status else {}
    for line in filter(None, lines):
        key, _, value = line.partition(":")
        fields[key] = f"{fields[key]}, {value.strip()}" if key in fields else value.strip()
    return fields


def parse_body(text: str) -> object:
    """Returns parsed JSON, or the text of any other body."""

    def decode(fields: Fields) -> Fields:
        if "hdrs" in fields:
            fields["hdrs"] = parse_headers(base64.b64decode(fields["hdrs"]).decode())
        return fields

    text = VARYING.sub('"ANY"', TIME.sub("TIME", text))
    if text.startswith("{"):
        with suppress(ValueError):
            return json.loads(text, object_hook=decode)
    return text


class Client(asyncio.Protocol):
    """A connection. It sets `changed` whenever data arrives or the connection ends."""

    transport: asyncio.Transport

    def __init__(self, changed: asyncio.Event) -> None:
        self.changed = changed
        self.buffer = b""
        self.closed = False
        self.open_pings = 0
        # Key both maps by subscription id, because message order is defined only within one subscription.
        self.messages: defaultdict[str, list[Fields]] = defaultdict(list)
        self.ack_subjects: defaultdict[str, list[str]] = defaultdict(list)

    async def open(self, port: int, connect: str) -> None:
        self.transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", port)
        self.send(connect)

    def send(self, line: str) -> None:
        if not self.closed:
            self.transport.write(line.encode() + b"\r\n")

    def ping(self) -> None:
        self.open_pings += 1
        self.send("PING")

    def publish(self, subject: str, reply: str, body: str = "", headers: str = "") -> None:
        block = f"NATS/1.0\r\n{headers}\r\n\r\n" if headers else ""
        start = f"HPUB {subject} {reply} {len(block.encode())}" if block else f"PUB {subject} {reply}"
        self.send(f"{start} {len((block + body).encode())}\r\n{block}{body}")

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        self.messages[CONNECTION].append({"status": "closed"})
        self.changed.set()

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        self.changed.set()
        while b"\r\n" in self.buffer:
            line, _, rest = self.buffer.partition(b"\r\n")
            words = line.decode().split()
            if words[0] in ("MSG", "HMSG"):
                size = int(words[-1])
                if len(rest) < size + 2:
                    return
                self.collect(words, rest[:size])
                rest = rest[size + 2 :]
            elif words[0] == "PING":
                self.send("PONG")
            elif words[0] == "PONG":
                self.open_pings -= 1
            elif words[0] == "-ERR" and {"status": line.decode()} in self.messages[CONNECTION]:
                pass  # nats-server sometimes reports one invalid subject twice.
            elif words[0] != "INFO":
                self.messages[CONNECTION].append({"status": line.decode()})
            self.buffer = rest

    def collect(self, words: list[str], content: bytes) -> None:
        operation, subject, sid, *rest, _ = words
        header_bytes = int(rest.pop()) if operation == "HMSG" else 0
        message = {"subject": subject, **parse_headers(content[:header_bytes].decode())}
        if content[header_bytes:]:
            message["body"] = parse_body(content[header_bytes:].decode())
        if rest:
            message["reply"] = TIME.sub("TIME", rest[0])
            if rest[0].startswith("$JS.ACK."):
                self.ack_subjects[sid].append(rest[0])
        self.messages[sid].append(message)
        if subject.startswith("$JS.EVENT."):
            # Sort the advisories, because nats-server sends simultaneous advisories in random order.
            self.messages[sid].sort(key=lambda advisory: advisory["body"].get("stream_seq", 0))
