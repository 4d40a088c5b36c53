"""Tests `wiber chats export` and `wiber chats import`, and erasures after a restore."""

import contextlib
import json
import random
import subprocess
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import wiber
from chat_users import Gateway, User
from conftest import Start
from nodes import BINARIES, Nodes, wait_for

PEOPLE = ["ada", "bob", "cy d", "max"]
ROOMS = ["team", "all", "quiet"]
ROOM = {"type": "room", "channel": "team"}


@pytest.fixture
def new_node(tmp_path: Path) -> Iterator[Nodes]:
    node = Nodes(tmp_path / "new", 1)
    try:
        node.start()
        node.await_ready()
        yield node
    finally:
        node.end()


def message(**keys: object) -> dict[str, object]:
    return {"type": "message", "channel": "team", "user": "ada", "time": "2020-01-01", "data": "hi", **keys}


def run_import(node: Nodes, lines: list[Any] | bytes, *flags: str) -> subprocess.CompletedProcess[str]:
    content = lines if isinstance(lines, bytes) else "\n".join(map(json.dumps, lines)).encode()
    (node.folder / "chats.jsonl").write_bytes(content)
    command = [str(BINARIES / "wiber"), "chats", "import", "chats.jsonl", f"--config={node.config}", *flags]
    return subprocess.run(command, cwd=node.folder, check=False, capture_output=True, text=True)


def exported(node: Nodes, *flags: str) -> list[Any]:
    return list(map(json.loads, node.wiber("chats", "export", *flags).splitlines()))


def act(chat: wiber.Chat, dice: random.Random, number: int) -> None:
    person, other = dice.sample(PEOPLE, 2)
    channel = dice.choice([*ROOMS[:2], wiber.conversation(person, other)])
    offset = dice.choice([1, *(message.offset for message in chat.messages(channel, limit=8).messages)])
    data = dice.choice([f"text {number}", "42", {"number": number}, None, f"{person}: x"])
    actions: list[tuple[int, Callable[[], object]]] = [
        (40, lambda: chat.send(channel, person, data, seen=dice.choice([None, 0]), quiet=dice.random() < 0.1)),
        (8, lambda: chat.edit(channel, offset, data)),
        (20, lambda: chat.react(channel, offset, person, dice.choice("+👍"), on=dice.random() < 0.8)),
        (6, lambda: chat.delete_message(channel, offset)),
        (5, lambda: chat.mark_read(channel, person, offset)),
        (5, lambda: chat.set_chat(channel, person, muted=dice.random() < 0.5, hidden=dice.random() < 0.5, own=data)),
        (6, lambda: chat.add_participant(dice.choice(ROOMS), person, history=dice.choice(["all", "since_joining"]))),
        (1, lambda: chat.remove_participant(ROOMS[0], person)),
        (1, lambda: chat.set_room_data(dice.choice(ROOMS), data)),
    ]
    [(_, action)] = dice.choices(actions, [weight for weight, _ in actions])
    with contextlib.suppress(wiber.Refused):
        action()


def seen_by(gateway: Gateway, person: str) -> list[Any]:
    user = User(gateway, person)
    seen = [user.call("conversations"), user.call("blocks")]
    for channel in [*ROOMS, *(wiber.conversation(person, other) for other in PEOPLE)]:
        page = user.call("messages", channel=channel, limit=300)
        records = user.call("history", channel=channel, limit=300).get("publications", [])
        quiet = [of["data"] for of in records if "quiet" in of["tags"] and "event" not in of["tags"]]
        seen += [page.get("messages"), page.get("offset"), quiet, user.call("participants", channel=channel)]
    return seen


def test_an_imported_export_looks_the_same_to_each_user(
    own_node: Nodes, new_node: Nodes, start: Start, tmp_path: Path
) -> None:
    old_gateway = Gateway(own_node, start, tmp_path)
    new_gateway = Gateway(new_node, start, tmp_path, "--app-queue=chat", "--app-events")
    User(new_gateway, "ada")
    dice = random.Random(2)
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        for number in range(700):
            act(chat, dice, number)
        client.publish("all", b"\xff\x00")
        client.publish("dm:bob:ada", "misspelled")
        chat.block("ada", "max")
        chat.add_participant("all", "zoe")
        own_node.wiber("topics", "purge", "team", "--before=40", "--yes")
    assert {"room", "conversation", "participant", "message", "block"} < {line["type"] for line in exported(own_node)}
    lines = own_node.wiber("chats", "export").encode()
    for _ in range(2):
        assert run_import(new_node, lines).returncode == 0
        for person in [*PEOPLE, "zoe"]:
            for new, old in zip(seen_by(new_gateway, person), seen_by(old_gateway, person), strict=True):
                assert new == old
        new_node.kill()
        new_node.start()
    assert new_node.records("chat") == []


def test_a_persons_export_has_only_what_they_can_see(own_node: Nodes) -> None:
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        chat.add_participant("team", "bob")
        chat.send("team", "bob", "early")
        chat.add_participant("team", "ada")
        chat.send("team", "bob", "late")
        chat.send("dm:bob:max", "bob", "private")
        for person in "ada", "bob":
            chat.set_chat("team", person, own=f"of {person}")
        chat.block("ada", "max")
        chat.block("bob", "ada")
        lines = exported(own_node, "--user=ada")[1:-1]
        assert chat.export(user="ada").items == lines
    assert [line.get("data") or line.get("own") or line.get("other") for line in lines] == [
        *(None, "of ada", None, "late", "max")
    ]


def test_an_import_goes_on_after_a_kill_and_refuses_other_messages(new_node: Nodes) -> None:
    reactions = [{"key": "+", "users": ["bob"]}]
    lines = [ROOM, *(message(data=at, reactions=reactions if at % 100 == 0 else []) for at in range(60_000))]
    (new_node.folder / "all").write_text("\n".join(map(json.dumps, lines)))
    command = [str(BINARIES / "wiber"), "chats", "import", "all", f"--config={new_node.config}"]
    with wiber.Client(new_node.addresses) as client:
        chat = wiber.Chat(client=client)
        with subprocess.Popen(command, cwd=new_node.folder) as first:
            wait_for("the first messages", lambda: chat.messages("team", limit=1).messages)
            first.kill()
        new_node.kill()
        new_node.start()
        assert "had passed" in run_import(new_node, lines).stdout
        messages = [line for line in exported(new_node) if line["type"] == "message"]
        assert [(of["data"], "reactions" in of) for of in messages] == [(at, at % 100 == 0) for at in range(60_000)]
        for other in [ROOM, message(user="bob")], [ROOM, message(offset=70_000)]:
            assert "team has other messages" in run_import(new_node, other).stderr
        new_node.wiber("topics", "delete", "team", "--yes")
        assert run_import(new_node, [ROOM, message(offset=3), message(offset=1_000_000)]).returncode == 0
        assert [of.offset for of in chat.messages("team").messages] == [3, 1_000_000]


def test_a_refused_step_leaves_only_its_own_chat_unfinished(new_node: Nodes) -> None:
    early = [{**line, "channel": "early"} for line in (ROOM, message())]
    lines = [*early, ROOM, *(message(data=at) for at in range(5))]
    new_node.wiber("topics", "create", "team", "--max-records=3", "--discard=new")
    refused = run_import(new_node, lines).stderr
    assert "the topic team is full" in refused
    assert refused.rstrip().endswith("deleted: team")
    with wiber.Client(new_node.addresses) as client:
        chat = wiber.Chat(client=client)
        client.publish("early", "open again")
        assert [line["channel"] for line in exported(new_node) if line["type"] == "room"] == ["early"]
        with pytest.raises(wiber.Refused, match="team is being imported"):
            chat.erase_user("ada", rooms=True)
        new_node.wiber("topics", "set", "team", "--max-records=10")
        assert run_import(new_node, lines[2:]).returncode == 0
        assert [of.data for of in chat.messages("team").messages] == list(range(5))


def test_a_repeat_brings_nobody_back_into_an_empty_room(new_node: Nodes) -> None:
    lines = [ROOM, {"type": "participant", "channel": "team", "user": "max"}]
    assert run_import(new_node, lines).returncode == 0
    new_node.wiber("rooms", "remove", "team", "max")
    assert "existed already: team" in run_import(new_node, lines).stderr
    assert [line["type"] for line in exported(new_node)] == ["export", "room", "end"]


def test_a_chat_that_has_lost_the_offsets_of_the_file_is_still_refused(new_node: Nodes) -> None:
    with wiber.Client(new_node.addresses) as client:
        for text in "old", "new":
            client.publish("team", text)
    new_node.wiber("topics", "purge", "team", "--before=2", "--yes")
    assert "team has other messages" in run_import(new_node, [ROOM, message()]).stderr


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_is_read_as_people_save_it(encoding: str, new_node: Nodes) -> None:
    times = ["2020-01-02T03:04:05Z", "2020-01-02 04:04:05+01", "2020-01-02 03:04:05", 1577934245, "1577934245000"]
    lines = [
        ROOM,
        {"type": "participant", "channel": "team", "user": 7, "muted": 1},
        *(message(time=time) for time in times),
    ]
    assert run_import(new_node, "\r\n\r\n".join(map(json.dumps, lines)).encode(encoding)).returncode == 0
    _, _, participant, *messages, _ = exported(new_node)
    assert (participant["user"], participant["read"], participant["muted"]) == ("7", 5, True)
    assert [of["time"] for of in messages] == [1577934245000] * 5


def test_each_bad_line_is_named_and_nothing_is_stored(new_node: Nodes) -> None:
    lines = [
        ({"type": "export"}, None),
        (message(), "must follow"),
        (ROOM, None),
        (message(offset=5), None),
        (message(offset=5), "above 5"),
        (message(time="yesterday"), "time: invalid time"),
        (message(time=45352.375), "from 1980 on"),
        (message(time="2999-01-01"), "future"),
        (message(text="hi"), "unknown field `text`"),
        (message(reactions=[{"key": "+", "count": 3}]), "missing field `users`"),
        (message(reactions=[{"key": str(key), "users": ["bob"]} for key in range(21)]), "keys of one person"),
        ({"type": "participant", "channel": "team", "user": "ada"}, "before its messages"),
        ({"type": "conversation", "channel": "dm:bob:ada"}, "sorted"),
        (ROOM, "line 3 already"),
        ([1], "one JSON object"),
    ]
    named = run_import(new_node, [line for line, _ in lines], "--dry-run").stderr.splitlines()
    causes = [(number, cause) for number, (_, cause) in enumerate(lines, 1) if cause]
    for text, (number, cause) in zip(named[:-1], causes, strict=True):
        assert f"line {number}: " in text
        assert cause in text
    talk = [{"type": "conversation", "channel": "dm:bob:max"}, message(channel="dm:bob:max")]
    assert '"ada" is none of' in run_import(new_node, talk).stderr
    assert "not whole" in run_import(new_node, [{"type": "export"}, ROOM, message()]).stderr
    assert run_import(new_node, [ROOM, message(), [1]]).returncode == 1
    assert len(exported(new_node)) == 2


@pytest.mark.parametrize("is_new_cluster", [False, True])
def test_an_erasure_finds_the_senders_of_a_restored_room(
    is_new_cluster: bool, own_node: Nodes, new_node: Nodes
) -> None:
    assert run_import(own_node, [ROOM, *(message(user=PEOPLE[at % 2]) for at in range(6))]).returncode == 0
    backup = str(own_node.folder / "backup")
    own_node.wiber("backup", backup)
    own_node.wiber("topics", "delete", "team", "--yes")
    node = new_node if is_new_cluster else own_node
    node.wiber("restore", backup, "--topic=team")
    with wiber.Client(node.addresses) as client:
        chat = wiber.Chat(client=client)
        # The old cluster knows the name as that of a room, even without participants.
        if is_new_cluster:
            chat.add_participant("team", "max")
        for person, left in ("ada", {"bob"}), ("bob", set()):
            assert chat.erase_user(person, rooms=True).messages == 3
            assert {of.user for of in chat.messages("team").messages} == left


def test_a_library_imports_what_it_has_exported(own_node: Nodes, new_node: Nodes) -> None:
    dice = random.Random(2)
    with wiber.Client(own_node.addresses) as old_client, wiber.Client(new_node.addresses) as new_client:
        old, new = wiber.Chat(client=old_client), wiber.Chat(client=new_client)
        for number in range(200):
            act(old, dice, number)
        lines = exported(own_node)
        summary = new.import_chats(lines)
        assert summary.messages == sum(line["type"] == "message" for line in lines) > 20
        assert (summary.skipped, summary.kept) == (0, [])
        for person in PEOPLE:
            rows = old.conversations(person).items
            assert [(of.topic, of.unread) for of in new.conversations(person).items] == [
                (of.topic, of.unread) for of in rows
            ]
            for row in rows:
                texts = [[of.data for of in chat.messages(row.topic, user=person).messages] for chat in (old, new)]
                assert texts[0] == texts[1]
        repeat = new.import_chats(map(json.dumps, lines))
        assert (repeat.skipped, len(repeat.kept)) == (summary.messages, summary.chats)


def test_a_call_with_a_mistake_or_beyond_a_limit_imports_nothing(new_node: Nodes) -> None:
    with wiber.Client(new_node.addresses) as client:
        chat = wiber.Chat(client=client)
        lines: list[Any] = ["\ufeff" + json.dumps(ROOM), "", message(), message(time="soon"), "[1]"]
        assert [of.line for of in chat.import_chats(lines, dry_run=True).mistakes] == [4, 5]
        with pytest.raises(wiber.Refused, match=r"nothing is imported: line 4: .*time"):
            chat.import_chats(lines)
        rooms = [{"type": "room", "channel": f"room{number}"} for number in range(300)]
        too_large: list[list[Any]] = [rooms, [""] * 10_001]
        too_large += [[ROOM, message(data="x" * size)] for size in (1_000_000, 2_000_000)]
        for large in too_large:
            with pytest.raises((wiber.Refused, ValueError), match="use `wiber chats import`"):
                chat.import_chats(large)
        assert len(exported(new_node)) == 2
        assert chat.import_chats(rooms[:30]).chats == 30


def test_an_import_refuses_a_chat_that_lacks_a_page_of_its_export(own_node: Nodes, new_node: Nodes) -> None:
    with wiber.Client(own_node.addresses) as old_client, wiber.Client(new_node.addresses) as new_client:
        old, new = wiber.Chat(client=old_client), wiber.Chat(client=new_client)
        old.import_chats([ROOM, *[message(time=datetime.now(UTC), data="x" * 10_000)] * 40])
        first = old.export()
        second = old.export(after=first.next_after)
        for page in first, second:
            with pytest.raises(wiber.Refused, match="lacks a page"):
                new.import_chats(page.items)
        assert new.import_chats(first.items + second.items).messages == 40
    assert {line["type"] for line in exported(new_node)} == {"export", "room", "message", "end"}
