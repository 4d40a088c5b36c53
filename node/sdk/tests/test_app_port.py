"""Tests the gateway's `--app-port` with Centrifugo's unmodified Python SDK, over TLS, in JSON and in Protobuf."""

import asyncio
import json
import ssl
import subprocess
from pathlib import Path
from typing import Any

import wiber
from centrifuge import Client, PublicationContext, SubscriptionEventHandler  # type: ignore[import-untyped]
from conftest import Start
from nodes import BINARIES, PATIENCE, Nodes

SECRET = "s" * 32


class User(SubscriptionEventHandler):  # type: ignore[misc]
    def __init__(self, url: str, tls: ssl.SSLContext, name: str, use_protobuf: bool) -> None:
        token = wiber.user_token(name, SECRET)
        self.client = Client(url, token=token, use_protobuf=use_protobuf, ssl_context=tls, timeout=PATIENCE)
        self.received: asyncio.Queue[tuple[Any, ...]] = asyncio.Queue()

    async def on_publication(self, ctx: PublicationContext) -> None:
        assert ctx.pub.info
        self.received.put_nowait((ctx.pub.offset, ctx.pub.info.user, ctx.pub.data, ctx.pub.tags.get("encoding")))


async def talk(url: str, tls: ssl.SSLContext) -> None:
    ada, zoe = User(url, tls, "Ada K", False), User(url, tls, "noë", True)
    channel = wiber.conversation("noë", "Ada K")
    for user in ada, zoe:
        subscription = user.client.new_subscription(channel, events=user)
        await subscription.subscribe()
        await user.client.connect()
        await subscription.ready(PATIENCE)

    await zoe.client.publish(channel, b"\xff\0")
    assert await ada.received.get() == (1, "noë", "/wA=", "base64")
    assert await zoe.received.get() == (1, "noë", b"\xff\0", "binary")

    await zoe.client.disconnect()
    assert (await ada.client.rpc("send", {"channel": channel, "id": "m", "data": "hi"})).data["offset"] == 2
    await zoe.client.connect()
    assert await zoe.received.get() == (2, "Ada K", b"hi", "text")
    [row] = json.loads((await zoe.client.rpc("conversations", b"")).data)["conversations"]
    assert (row["with"], row["unread"]) == ("Ada K", 1)
    for user in ada, zoe:
        await user.client.disconnect()


def test_users_of_both_encodings_talk_and_recover_over_tls(shared_node: Nodes, start: Start, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text(SECRET)
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=a -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert"
    subprocess.run(["openssl", *request.split()], cwd=tmp_path, check=True, capture_output=True)
    flags = "--bind 127.0.0.1 --port 0 --app-port 0 --app-secret-file secret --tls-cert cert --tls-key key"
    gateway = start(str(BINARIES / "wiber-gateway"), f"--config={shared_node.config}", *flags.split())
    tls = ssl.create_default_context(cafile=tmp_path / "cert")
    asyncio.run(asyncio.wait_for(talk(gateway.await_line("Wiber for users:"), tls), PATIENCE))
