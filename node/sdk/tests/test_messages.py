"""Tests that a message reads the same on every way, with the examples of `messages.json`, and tests edits and reactions."""

import asyncio
import base64
import json
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import wiber
from centrifuge import Client  # type: ignore[import-untyped]
from conftest import Start
from nodes import BINARIES, PATIENCE, SDK, Nodes

EXAMPLES = json.loads((SDK / "tests/messages.json").read_text())
SECRET = "s" * 32


@pytest.fixture
def client(shared_node: Nodes) -> Iterator[wiber.Client]:
    with wiber.Client(shared_node.addresses) as client:
        yield client


class Ways:
    """All ways into one channel, and out of it."""

    def __init__(self, node: Nodes, chat: wiber.Chat, channel: str, site: str, user: Any) -> None:
        self.node, self.chat, self.channel, self.site, self.user = node, chat, channel, site, user

    def post(self, path: str, **keys: object) -> Any:
        with urllib.request.urlopen(self.site + path, json.dumps(keys).encode(), PATIENCE) as answer:
            return json.load(answer)

    def get(self, path: str, **keys: object) -> Any:
        with urllib.request.urlopen(f"{self.site}{path}?{urllib.parse.urlencode(keys)}", timeout=PATIENCE) as answer:
            return json.load(answer)

    async def call(self, name: str, **keys: object) -> Any:
        return (await self.user.rpc(name, {"channel": self.channel, **keys})).data

    def read_with_command(self) -> Any:
        read = ["dm", "read", "ada", "cy"] if self.channel.startswith("dm:") else ["rooms", "read", self.channel]
        command = [str(BINARIES / "wiber"), *read, "-n1", "--peek", "--json", f"--config={self.node.config}"]
        return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)

    async def check_newest(self, data: Any, encoding: str | None = None) -> None:
        """Checks the newest record and the newest message, which differ only after an edit."""
        [publication] = (await self.user.history(self.channel, limit=1, reverse=True)).publications
        rows = (await self.user.rpc("conversations", {})).data["conversations"]
        documents = {
            "the call messages": (await self.call("messages", limit=1))["messages"][0],
            "the user's list": next(row["last"] for row in rows if row["channel"] == self.channel),
            "the page over HTTP": self.get("/api/chat/messages", channel=self.channel, limit=1)["messages"][0],
            "the record over HTTP": self.get("/api/conversations/messages", topic=self.channel, limit=1)["messages"][0],
            "the command": self.read_with_command(),
        }
        for way, document in documents.items():
            assert (repr(document["data"]), document.get("encoding")) == (repr(data), encoding), way
        assert repr(publication.data) == repr(data)
        row = await self.chat.aconversation(self.channel, "ada")
        assert row
        assert row.last
        values = (
            (await self.chat.ahistory(self.channel, limit=1))[0].data,
            (await self.chat.amessages(self.channel, limit=1)).messages[0].data,
            row.last.data,
        )
        assert list(map(repr, values)) == [repr(base64.b64decode(data) if encoding else data)] * len(values)


async def send_on_all_ways(ways: Ways, client: wiber.Client) -> None:
    channel = ways.channel
    place = {"to": "cy"} if channel.startswith("dm:") else {"room": channel}
    await ways.user.connect()
    for number, data in enumerate(EXAMPLES["sent"]):
        await ways.call("send", id=f"m{number}", data=data)
        await ways.check_newest(data)
        ways.post("/api/conversations/messages", data=data, **{"from": "ada"}, **place)
        await ways.check_newest(data)
        await ways.chat.asend(channel, "ada", data)
        await ways.check_newest(data)
        offset = (await ways.chat.asend(channel, "ada", "first")).offset
        await ways.call("edit", id=f"e{number}", offset=offset, data=data)
        await ways.check_newest(data)
        ways.post("/api/chat/edit", channel=channel, offset=offset, data=data)
        await ways.check_newest(data)
        await ways.chat.aedit(channel, offset, data, user="ada")
        await ways.check_newest(data)
    for example in EXAMPLES["stored"]:
        encoding = example.get("encoding")
        body = base64.b64decode(example["body"]) if encoding else example["body"].encode()
        headers = {"sender": example["sender"], "content-type": example.get("type", "application/octet-stream")}
        await client.apublish(channel, body, headers=headers)
        await ways.check_newest(example["data"], encoding)
    await ways.user.disconnect()


@pytest.mark.parametrize("channel", [wiber.conversation("ada", "cy"), "examples"])
def test_a_message_reads_the_same_on_every_way(
    channel: str, shared_node: Nodes, client: wiber.Client, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "secret").write_text(SECRET)
    flags = "--bind 127.0.0.1 --port 0 --app-port 0 --app-secret-file secret --app-limit messages=1000,reads=10000"
    gateway = start(
        str(BINARIES / "wiber-gateway"), f"--config={shared_node.config}", *flags.split(), WIBER_INSECURE="true"
    )
    chat = wiber.Chat(client=client)
    if not channel.startswith("dm:"):
        chat.add_participant(channel, "ada")

    async def run() -> None:
        token = wiber.user_token("ada", SECRET, calls=["edit"])
        user = Client(gateway.await_line("Wiber for users:"), token=token, timeout=PATIENCE)
        await send_on_all_ways(Ways(shared_node, chat, channel, gateway.await_line("Wiber:").rstrip("/"), user), client)

    asyncio.run(run())


def test_a_page_has_the_newest_data_and_the_reactions(client: wiber.Client) -> None:
    chat, topic = wiber.Chat(client=client), wiber.conversation("Ada L", "zoë")
    for text in "one", "two", "three":
        chat.send(topic, "Ada L", text, id=text)
    assert chat.edit(topic, 2, {"n": 2}, id="e") == wiber.Amended(4, False)
    assert chat.edit(topic, 2, {"n": 2}, id="e") == wiber.Amended(4, True)
    assert chat.react(topic, 2, "zoë", "👍") == wiber.Amended(5, False)
    assert chat.react(topic, 2, "zoë", "👍") == wiber.Amended(None, False)
    chat.react(topic, 2, "Ada L", "👍")
    chat.react(topic, 2, "Ada L", "👍", on=False)

    page = chat.messages(topic, user="zoë", around=2, limit=1)
    [message] = page.messages
    assert (message.id, message.user, message.data) == ("two", "Ada L", {"n": 2})
    assert message.reactions == [wiber.Reaction("👍", 1, True)]
    assert message.edited
    assert message.edited >= message.time
    assert (page.more_before, page.more_after, page.offset) == (True, True, 7)
    events = [(of.event, of.target) for of in chat.history(topic, before=6, limit=3)]
    assert events == [(None, None), ("edited", 2), ("reacted", 2)]

    with pytest.raises(wiber.NotPermitted):
        chat.edit(topic, 2, "mine", user="zoë")
    with pytest.raises(wiber.UnknownSeen):
        chat.edit(topic, 2, "late", epoch="other")
    chat.delete_message(topic, 2)
    with pytest.raises(wiber.Refused, match="no_such_message"):
        chat.react(topic, 2, "zoë", "👍")
    assert [of.offset for of in chat.history(topic)] == [1, 3, 8]
