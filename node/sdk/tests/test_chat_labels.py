"""Tests the data of rooms, people's settings and their lists of blocks, on the users' port and for the backend."""

import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import wiber
from chat_users import Gateway, User
from conftest import Start
from nodes import PATIENCE, Nodes

TALK = "dm:ada:bob"


@pytest.fixture
def gateway(own_node: Nodes, chat: wiber.Chat, start: Start, tmp_path: Path) -> Gateway:
    """Starts after the room is founded, or a user could still get the news of that."""
    return Gateway(own_node, start, tmp_path)


@pytest.fixture
def chat(own_node: Nodes) -> Iterator[wiber.Chat]:
    own_node.await_ready()
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        for person in "ada", "bob":
            chat.add_participant("team", person)
        yield chat


def http(gateway: Gateway, method: str, path: str, body: object = None) -> Any:
    request = urllib.request.Request(gateway.site + path, body and json.dumps(body).encode(), method=method)  # type: ignore[arg-type]
    with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
        return json.load(answer)


def test_a_title_reaches_every_list_and_leaves_with_its_room(
    own_node: Nodes, gateway: Gateway, chat: wiber.Chat
) -> None:
    ada = User(gateway, "ada")
    ada.subscribe("#ada")
    assert "data" not in ada.rows()["team"]
    assert http(gateway, "PUT", "/api/rooms/team", {"data": {"title": "Team"}}) == {"changed": True}
    news = ada.next_news()
    assert (news["type"], news["conversation"]["data"]) == ("changed", {"title": "Team"})
    chat.send("team", "bob", "hi")
    assert ada.next_news()["conversation"] == ada.rows()["team"]
    assert not chat.set_room_data("team", {"title": "Team"})
    own_node.wiber("rooms", "data", "team", '"Crew"')
    assert chat.conversations("bob").items[0].data == chat.room_data("team") == "Crew"
    assert http(gateway, "GET", "/api/rooms/team") == {"data": "Crew"}
    with pytest.raises(wiber.Refused, match="1024 bytes"):
        chat.set_room_data("team", "x" * 1_023)
    own_node.wiber("topics", "delete", "team", "--yes")
    assert chat.room_data("team") is None


def test_data_makes_a_topic_a_room(gateway: Gateway, chat: wiber.Chat) -> None:
    assert chat.set_room_data("new", {"title": "New"})
    assert chat.participants("new").count == 0


def next_change(user: User) -> Any:
    """Skips the news of read markers, because each send also moves its sender's."""
    return next(news for news in iter(user.next_news, None) if news["type"] != "read")


@pytest.mark.parametrize("channel", ["team", TALK])
def test_settings_change_only_the_persons_own_row(channel: str, gateway: Gateway, chat: wiber.Chat) -> None:
    ada, phone, bob = (User(gateway, name) for name in ("ada", "ada", "bob"))
    phone.subscribe("#ada")
    bob.subscribe("#bob")
    bob.send(channel, "one")
    assert next_change(phone)["type"] == next_change(bob)["type"] == "message"
    assert ada.call("set", channel=channel, muted=True, own={"pin": 1}) == {"changed": True}
    row = next_change(phone)["conversation"]
    assert (row["muted"], row["own"], row["unread"]) == (True, {"pin": 1}, 1)
    assert row == ada.rows()[channel]
    assert ada.call("conversations")["unread_total"] == chat.unread_total("ada") == 0
    assert ada.call("set", channel=channel, muted=True) == {"changed": False}

    assert chat.set_chat(channel, "ada", muted=False, hidden=True)
    assert next_change(phone)["conversation"]["hidden"]
    bob.call("react", channel=channel, offset=1, id="r", key="+")
    assert next_change(phone)["conversation"]["hidden"]
    assert channel not in ada.rows()
    assert http(gateway, "GET", "/api/users/ada/unread_total") == {"unread_total": 0}
    assert [row.hidden for row in chat.conversations("ada").items if row.topic == channel] == [True]

    # A device that comes later loads the settings.
    laptop = User(gateway, "ada")
    laptop.subscribe("#ada")
    bob.send(channel, "two")
    row = next_change(laptop)["conversation"]
    assert row == ada.rows()[channel]
    assert (row.get("hidden"), row["own"], chat.unread_total("ada")) == (None, {"pin": 1}, 2)
    assert [next_change(bob)["type"] for _ in range(2)] == ["message", "message"]
    assert not {"muted", "hidden", "own"} & set(bob.rows()[channel])


def test_settings_need_a_row_and_leave_with_it(own_node: Nodes, gateway: Gateway, chat: wiber.Chat) -> None:
    ada, outsider = User(gateway, "ada"), User(gateway, "max")
    assert outsider.call("set", channel="team", muted=True)["code"] == 103
    assert outsider.call("set", channel="team", muted=True, user="ada")["code"] == 107
    assert "no message yet" in ada.call("set", channel=TALK, muted=True)["message"]
    assert "256 bytes" in ada.call("set", channel="team", own="x" * 255)["message"]
    ada.send(TALK, "hi")
    for leave in (lambda: chat.erase_user("ada"), lambda: chat.remove_participant("team", "ada")):
        own_node.wiber("chats", "set", "team", "ada", "--own", "7")
        assert ada.rows()["team"]["own"] == 7
        leave()
        chat.add_participant("team", "ada")
        assert "own" not in ada.rows()["team"]
    ada.send(TALK, "again")
    assert http(gateway, "POST", "/api/chat/set", {"channel": TALK, "user": "bob", "muted": True})["changed"]
    chat.erase_user("ada")
    ada.send(TALK, "anew")
    assert chat.unread_total("bob") == 1


def test_a_person_lists_only_their_own_blocks(own_node: Nodes, gateway: Gateway, chat: wiber.Chat) -> None:
    for other in "max", "eve", "zoe":
        chat.block("ada", other)
    ada = User(gateway, "ada")
    assert ada.call("blocks", limit=2) == {"blocks": ["eve", "max"], "next_after": "max"}
    assert ada.call("blocks", after="max") == {"blocks": ["zoe"], "next_after": None}
    assert User(gateway, "max").call("blocks")["blocks"] == []
    assert ada.call("blocks", user="max")["code"] == 107
    assert chat.blocks("ada").items == own_node.wiber("users", "blocks", "ada").split() == ["eve", "max", "zoe"]
    assert http(gateway, "GET", "/api/users/ada/blocks?after=eve")["blocks"] == ["max", "zoe"]
