#!/usr/bin/env python3
"""Makes the same calls to nats-server and to Wiber, and prints the differences between the two transcripts.

usage: compare.py NATS_SERVER_PORT WIBER_PORT

Both servers must run on this machine, with JetStream and without streams. Exits with 1 if the transcripts differ.
"""

import difflib
import json
import re
import socket
import sys
import time

from calls import SCENES

# What a server says about itself or its limits. `allow_msg_ttl` belongs to a later version than Wiber announces.
OWN_FIELDS = {"cluster", "limits", "api", "allow_msg_ttl"}
TIME = re.compile(r"2\d{3}-\d\d-\d\dT[\d:.]+Z")
TIME_IN_ACK = re.compile(r"\.\d{19}\.")


def comparable(value):
    """Removes the server's own fields from parsed JSON."""
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if not isinstance(value, dict):
        return value
    fields = {key: comparable(item) for key, item in value.items() if key not in OWN_FIELDS and not key.startswith("_nats.")}
    return {key: item for key, item in fields.items() if key != "metadata" or item}


class Client:
    """A NATS client that writes down every call and every message."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.received = b""
        self.transcript = []
        self.sids = 0
        self.send('CONNECT {"verbose":false,"headers":true,"no_responders":true}')
        self.subscribe("inbox")

    def send(self, line):
        self.socket.sendall(line.encode() + b"\r\n")

    def subscribe(self, subject):
        self.sids += 1
        self.send(f"SUB {subject} {self.sids}")

    def publish(self, subject, body="", headers=None, reply=""):
        body = body if isinstance(body, str) else json.dumps(body)
        self.transcript.append(f"> {TIME_IN_ACK.sub('.TIME.', subject)} {headers or ''} {body}")
        block = "".join(["NATS/1.0\r\n", *(f"{key}: {value}\r\n" for key, value in headers.items()), "\r\n"]) if headers else ""
        size = len((block + body).encode())
        self.send(f"HPUB {subject} {reply} {len(block.encode())} {size}\r\n{block}{body}" if block else f"PUB {subject} {reply} {size}\r\n{body}")

    def ask(self, subject, body="", headers=None, answers=1):
        """Sends a request. Returns the reply subjects of its answers."""
        self.publish(subject, body, headers, reply="inbox")
        return self.expect(answers)

    def api(self, call, body="", answers=1):
        return self.ask(f"$JS.API.{call}", body, answers=answers)

    def expect(self, count):
        """Waits for `count` messages, and a moment longer for unexpected ones. Returns their reply subjects."""
        replies = []
        while (reply := self.message(3 if len(replies) < count else 0.02)) is not None:
            replies.append(reply)
        return replies

    def message(self, seconds):
        deadline = time.monotonic() + seconds
        while True:
            line, found, rest = self.received.partition(b"\r\n")
            words = line.decode(errors="replace").split()
            if found and words[0] not in ("MSG", "HMSG"):
                self.received = rest
                if words[0] == "PING":
                    self.send("PONG")
                elif words[0] != "INFO":
                    self.transcript.append(f"< {line.decode()}")
            elif found and len(rest) >= int(words[-1]) + 2:
                self.received = rest[int(words[-1]) + 2 :]
                return self.note(words, rest[: int(words[-1])].decode())
            else:
                self.socket.settimeout(max(deadline - time.monotonic(), 0.001))
                try:
                    self.received += self.socket.recv(1 << 16) or sys.exit("a server closed the connection")
                except TimeoutError:
                    return None

    def note(self, words, content):
        header_bytes = int(words[-2]) if words[0] == "HMSG" else 0
        reply = "".join(words[3 : -2 if header_bytes else -1])
        block, body = content[:header_bytes].split("\r\n"), content[header_bytes:]
        if body.startswith("{"):
            body = json.dumps(comparable(json.loads(body)), sort_keys=True, indent=1)
        text = f"< {words[1]} {reply} {' | '.join(filter(None, block))} {body}"
        self.transcript += TIME_IN_ACK.sub(".TIME.", TIME.sub("TIME", text)).splitlines()
        return reply


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    calls = differing = 0
    for scene in SCENES:
        clients = [Client(int(port)) for port in sys.argv[1:]]
        for client in clients:
            scene(client)
            client.socket.close()
        theirs, ours = (client.transcript for client in clients)
        difference = list(difflib.unified_diff(theirs, ours, "nats-server", "Wiber", lineterm="", n=2))
        print(f"{scene.__name__}: {'DIFFERENT' if difference else 'equal'}", *difference, sep="\n")
        calls += sum(line.startswith(">") for line in ours)
        differing += bool(difference)
    print(f"{calls} calls in {len(SCENES)} scenes; {differing} scenes differ")
    sys.exit(1 if differing else 0)


if __name__ == "__main__":
    main()
