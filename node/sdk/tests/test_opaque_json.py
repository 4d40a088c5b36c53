"""Tests that seeded JSON values come back as they were written, on every way in and out."""

import asyncio
import base64
import hashlib
import hmac
import json
import random
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from centrifuge import Client  # type: ignore[import-untyped]
from chat_users import CALLS, SECRET, Gateway
from conftest import Start
from nodes import BINARIES, PATIENCE, Nodes, wait_for
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

SEED = 122
VALUES = 24
KEYS = ["$serde_json::private::RawValue", "$serde_json::private::Number", "__proto__", "", "z", "a", r"\u00e9", "data"]
SCALARS = [
    *["0.18184349682314438", "1.0", "1E2", "-0", "1e-400", "18446744073709551617", "-9007199254740993", "0.10"],
    *["null", "true", '"1"', '"[1"', r'"a \" b\\"', r'"\n\u2028\ud83d\udc4d"', '"{}"'],
]
KEY_TWICE = r'{"a":1,"b":[{"k":1,"\u006b":2}]}'


def random_json(dice: random.Random, depth: int) -> str:
    kind = dice.randrange(3) if depth else 0
    if kind == 1:
        return "[" + ",".join(random_json(dice, depth - 1) for _ in range(dice.randrange(3))) + "]"
    if kind == 2:
        return "{" + ",".join(f'"{key}":{random_json(dice, depth - 1)}' for key in dice.sample(KEYS, 2)) + "}"
    return dice.choice(SCALARS)


def values() -> Iterator[str]:
    """Each value has its number, so that no other one can stand in for it, and fits a person's settings."""
    dice = random.Random(SEED)
    for number in range(VALUES):
        while len(value := f'{{"{KEYS[number % len(KEYS)]}":{random_json(dice, 2)},"n":{number}}}') > 256:
            pass
        yield value


def with_raw(fields: dict[str, object], **raw: str) -> str:
    """Writes an object, with the values in `raw` as they are."""
    pairs = {name: json.dumps(value) for name, value in fields.items()} | raw
    return "{" + ",".join(f'"{name}":{value}' for name, value in pairs.items()) + "}"


def token(name: str, info: str) -> str:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    claims = with_raw({"sub": name, "exp": int(time.time()) + 3_600, "calls": CALLS}, info=info)
    signed = encode(b'{"alg":"HS256"}') + "." + encode(claims.encode())
    return f"{signed}.{encode(hmac.digest(SECRET.encode(), signed.encode(), hashlib.sha256))}"


class Device:
    """A user's socket that parses no payload."""

    def __init__(self, gateway: Gateway, name: str, info: str = "null") -> None:
        self.heard = ""

        def is_connected() -> bool:
            self.socket = connect(gateway.url, proxy=None, max_queue=None, legacy=True)
            try:
                return '"connect"' in self.ask("connect", json.dumps({"token": token(name, info)}))
            except ConnectionClosed:
                # The gateway is not ready yet.
                return False

        wait_for(f"the socket of {name}", is_connected)

    def _receive(self) -> str:
        text = str(self.socket.recv(PATIENCE))
        self.heard += text
        if "{}" in text.split("\n"):
            self.socket.send("{}")
        return text

    def ask(self, command: str, request: str) -> str:
        self.socket.send(f'{{"id":1,"{command}":{request}}}')
        while True:
            for line in self._receive().split("\n"):
                if line.startswith('{"id":1,'):
                    return line

    def call(self, method: str, fields: dict[str, object], **raw: str) -> str:
        return self.ask("rpc", with_raw({"method": method}, data=with_raw(fields, **raw)))

    def hear(self, value: str) -> None:
        while value not in self.heard:
            self._receive()
        self.heard = ""


class Backend:
    def __init__(self, nodes: Nodes, gateway: Gateway) -> None:
        self.nodes = nodes
        self.site = gateway.site

    def http(self, method: str, path: str, body: str = "") -> str:
        request = urllib.request.Request(self.site + path, body.encode() or None, method=method)
        try:
            return str(urllib.request.urlopen(request).read().decode())
        except urllib.error.HTTPError as refusal:
            return f"error {refusal.read().decode()}"

    def line(self, command: str) -> str:
        with socket.create_connection(("127.0.0.1", self.nodes.ports[0]), PATIENCE) as connection:
            connection.sendall(f"{command}\n".encode())
            return connection.makefile(encoding="utf-8").readline()


def ways_to_write(ada: Device, backend: Backend, channel: str, value: str) -> dict[str, Callable[[], str]]:
    """Each way stores `value` as a new message of the conversation `channel`, or as the edit of its first one."""
    edit: dict[str, object] = {"channel": channel, "offset": 1, "id": "e"}
    other = channel.removeprefix("dm:ada:")
    return {
        "send": lambda: ada.call("send", {"channel": channel, "id": "m"}, data=value),
        "publish": lambda: ada.ask("publish", with_raw({"channel": channel}, data=value)),
        "edit": lambda: ada.call("edit", edit, data=value),
        "http-send": lambda: backend.http(
            "POST", "/api/conversations/messages", with_raw({"from": "ada", "to": other}, data=value)
        ),
        "http-edit": lambda: backend.http("POST", "/api/chat/edit", with_raw(edit, data=value)),
        "line-send": lambda: backend.line(f"SEND {channel} ada m {value}"),
        "line-edit": lambda: backend.line(f"CALL edit {with_raw(edit, data=value)}"),
    }


@pytest.fixture
def gateway(own_node: Nodes, start: Start, tmp_path: Path) -> Gateway:
    return Gateway(own_node, start, tmp_path, "--app-reports=reports")


def test_a_message_keeps_its_text(own_node: Nodes, gateway: Gateway, tmp_path: Path) -> None:
    ada = Device(gateway, "ada")
    backend = Backend(own_node, gateway)
    for number, value in enumerate(values()):
        channel = f"dm:ada:p{number}"
        named: dict[str, object] = {"channel": channel}
        reader = Device(gateway, f"p{number}")
        backend.line(f'SEND {channel} ada first "hi"')
        epoch = json.loads(reader.ask("subscribe", json.dumps({**named, "recover": True})))["subscribe"]["epoch"]
        ways = ways_to_write(ada, backend, channel, value)
        ways["plain"] = lambda: backend.line(f"PUBLISH {channel} {len(value)} --header sender=ada\n{value}")  # noqa: B023
        way = list(ways)[(number + number // len(KEYS)) % len(ways)]
        assert "error" not in ways[way]().lower()[:20], (way, value)
        reader.hear(value)
        late = Device(gateway, f"p{number}")
        late.ask("subscribe", json.dumps({**named, "recover": True, "epoch": epoch}))
        late.hear(value)
        reader.call("report", {**named, "offset": 1 if "edit" in way else 2, "reason": "odd"})
        for answer in [
            reader.call("messages", named),
            reader.call("history", named),
            reader.call("conversation", named),
            reader.call("conversations", {}),
            reader.ask("history", json.dumps({**named, "limit": 9})),
            backend.http("GET", f"/api/chat/messages?channel={channel}"),
            backend.http("GET", f"/api/conversations?person=p{number}"),
            backend.http("GET", f"/api/conversations/messages?topic={channel}"),
            backend.http("GET", f"/api/chat/export?user=p{number}"),
            backend.line(f"CALL messages {json.dumps(named)}"),
            backend.line(f"CONVERSATIONS p{number}"),
            backend.line(f'CALL export {{"user":"p{number}"}}'),
            own_node.records("reports")[-1]["text"],
        ]:
            assert value in answer, (way, value, answer)

    exported = export(own_node)
    assert all(value in exported for value in values())
    for name, import_into in ("command", import_by_command), ("line", import_by_line):
        other = Nodes(tmp_path / name, 1)
        try:
            other.start()
            other.await_ready()
            import_into(other, exported)
            again = export(other)
            assert all(value in again for value in values()), name
        finally:
            other.end()


def export(nodes: Nodes) -> str:
    return subprocess.check_output([BINARIES / "wiber", "chats", "export", f"--config={nodes.config}"], text=True)


def import_by_command(nodes: Nodes, exported: str) -> None:
    (nodes.folder / "chats.jsonl").write_text(exported)
    subprocess.run([BINARIES / "wiber", "chats", "import", "chats.jsonl"], cwd=nodes.folder, check=True)


def import_by_line(nodes: Nodes, exported: str) -> None:
    nodes.ask(f'CALL import {{"lines":[{",".join(exported.splitlines())}]}}')


def test_titles_settings_typing_and_info_keep_their_text(own_node: Nodes, gateway: Gateway) -> None:
    backend = Backend(own_node, gateway)
    for name in "ada", "bob":
        backend.line(f"ROOM ADD team {name}")
    team: dict[str, object] = {"channel": "team"}
    bob = Device(gateway, "bob")
    bob.ask("subscribe", json.dumps(team))
    for number, value in enumerate(values()):
        ada = Device(gateway, "ada", info=value)
        ada.ask("subscribe", json.dumps(team))
        wait_for("presence", lambda: value in bob.ask("presence", json.dumps(team)))  # noqa: B023
        typed = f"[{value}]"
        ada.call("typing", team, data=typed)
        bob.hear(typed)
        data = f"[0,{value}]"
        if number % 3 == 0:
            backend.http("PUT", "/api/rooms/team", with_raw({}, data=data))
            backend.http("POST", "/api/chat/set", with_raw({**team, "user": "bob"}, own=value))
        elif number % 3 == 1:
            backend.line(f"CALL set_room {with_raw({'room': 'team'}, data=data)}")
            backend.line(f"CALL set {with_raw({**team, 'user': 'bob'}, own=value)}")
        else:
            own_node.wiber("rooms", "data", "team", data)
            bob.call("set", team, own=value)
        for answer in [bob.call("conversation", team), backend.http("GET", "/api/chat/export"), export(own_node)]:
            assert f'"data":{data}' in answer and f'"own":{value}' in answer, answer
        assert data in backend.http("GET", "/api/rooms/team")
        assert data in backend.line('CALL room {"room":"team"}')
        assert data in own_node.wiber("rooms", "data", "team")
        ada.socket.close()


def test_protobuf_keeps_the_text(gateway: Gateway) -> None:
    Device(gateway, "ada")

    async def talk() -> None:
        client: Any = Client(gateway.url, token=token("ada", "null"), use_protobuf=True, timeout=PATIENCE)
        await client.connect()
        for number, value in enumerate(values()):
            await client.publish("dm:ada:bob", value.encode())
            await client.rpc("send", with_raw({"channel": "dm:ada:eve", "id": f"m{number}"}, data=value).encode())
            for channel in "dm:ada:bob", "dm:ada:eve":
                page = await client.rpc("messages", json.dumps({"channel": channel, "limit": 1}).encode())
                assert value.encode() in page.data
        await client.disconnect()

    asyncio.run(talk())


def test_a_key_twice_is_refused_by_the_calls_and_otherwise_served_as_text(own_node: Nodes, gateway: Gateway) -> None:
    ada = Device(gateway, "ada")
    backend = Backend(own_node, gateway)
    talk: dict[str, object] = {"channel": "dm:ada:bob"}
    backend.line(f"PUBLISH dm:ada:bob {len(KEY_TWICE)} --header sender=ada\n{KEY_TWICE}")
    refusals = [write() for write in ways_to_write(ada, backend, "dm:ada:bob", KEY_TWICE).values()]
    refusals += [ada.call("set", talk, own=KEY_TWICE), ada.call("typing", talk, data=KEY_TWICE)]
    refusals.append(backend.http("PUT", "/api/rooms/team", with_raw({}, data=KEY_TWICE)))
    assert all("a key twice" in refusal for refusal in refusals), refusals
    [message] = json.loads(ada.call("messages", talk))["rpc"]["data"]["messages"]
    assert message["data"] == KEY_TWICE
    assert json.dumps(KEY_TWICE) in export(own_node)
