"""Tests that the jobs of `--app-events` are enough to keep a search index equal to the chat."""

import json
import random
import sqlite3
import urllib.request
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
import wiber
from chat_users import Gateway, User
from conftest import Start
from nodes import Nodes, wait_for

PEOPLE = ["ada", "bob", "max"]
ROOMS = ["team", "capped", "aging"]
FLAGS = ["--app-queue=chat", "--app-events"]


def jobs(nodes: Nodes) -> list[tuple[str, Any]]:
    return [(record["headers"]["job-name"], json.loads(record["text"])) for record in nodes.records("chat")]


def start_with_events(nodes: Nodes, start: Start, folder: Path) -> Gateway:
    gateway = Gateway(nodes, start, folder, *FLAGS)
    # Users are admitted once the queue has its position.
    User(gateway, "ada")
    return gateway


def stop_the_jobs(gateway: Gateway, node: Nodes) -> None:
    """Kills the gateway. Its last call would wait on in the node, and add one more job, so the node restarts."""
    gateway.program.process.kill()
    gateway.program.await_end()
    node.kill()
    node.start()
    # This read waits until the node serves again.
    node.records("chat")


class Index:
    def __init__(self, chat: wiber.Chat) -> None:
        self.chat = chat
        self.handled = 0
        self.database = sqlite3.connect(":memory:")
        self.database.execute("create table texts (channel, at, text, primary key (channel, at))")

    def handle(self, name: str, job: Any) -> None:
        self.handled += 1
        if name == "emptied":
            self.database.execute("delete from texts where channel = :channel and at < :before", job)
        elif name == "deleted":
            self.database.execute("delete from texts where channel = :channel and at = :offset", job)
        elif name != "reacted":
            for message in self.chat.messages(job["channel"], around=job["offset"], limit=1).messages:
                if message.offset == job["offset"]:
                    row = job["channel"], message.offset, message.data
                    self.database.execute("replace into texts values (?, ?, ?)", row)

    def follow(self, nodes: Nodes) -> set[Any]:
        for name, job in jobs(nodes)[self.handled :]:
            self.handle(name, job)
        return set(self.database.execute("select * from texts"))


def act(chat: wiber.Chat, nodes: Nodes, dice: random.Random, number: int) -> None:
    person = dice.choice(PEOPLE)
    channel = dice.choice([*ROOMS, wiber.conversation(person, "zoe")])
    offsets = [message.offset for message in chat.messages(channel).messages]
    roll = dice.random()
    if roll < 0.65 or not offsets:
        chat.send(channel, person, f"text {number}")
    elif roll < 0.8:
        chat.edit(channel, dice.choice(offsets), f"edit {number}")
    elif roll < 0.86:
        chat.react(channel, dice.choice(offsets), person, "+")
    elif roll < 0.96:
        chat.delete_message(channel, dice.choice(offsets))
    elif roll < 0.98:
        nodes.wiber("topics", "purge", channel, f"--before={dice.choice(offsets)}", "--yes")
    else:
        chat.erase_user(person, rooms=True)
        for room in ROOMS:
            chat.add_participant(room, person, history="all")


def test_an_index_that_only_the_jobs_feed_ends_equal_to_the_chat(nodes: Nodes, start: Start, tmp_path: Path) -> None:
    nodes.start()
    gateways = [start_with_events(nodes, start, tmp_path) for _ in range(2)]
    dice = random.Random(1)
    with wiber.Client(nodes.addresses) as client:
        chat = wiber.Chat(client=client)
        index = Index(chat)
        for room in ROOMS:
            for person in PEOPLE:
                chat.add_participant(room, person, history="all")
        nodes.wiber("topics", "set", "capped", "--max-records=15")
        nodes.wiber("topics", "set", "aging", "--max-age=2s")
        for number in range(400):
            try:
                act(chat, nodes, dice, number)
            except wiber.Refused as error:
                # The message has expired meanwhile.
                if error.code != "no_such_message":
                    raise
            if number % 20 == 0:
                index.follow(nodes)
            if number % 130 == 100:
                leader = next(at for at in range(3) if '"role":"leader"' in status_of(nodes, at))
                nodes.kill(leader)
                gateways.pop(0).program.process.kill()
                nodes.start(leader)
                gateways.append(start_with_events(nodes, start, tmp_path))

        def in_chat() -> set[Any]:
            lines = map(json.loads, nodes.wiber("chats", "export").splitlines())
            return {(of["channel"], of["offset"], of["data"]) for of in lines if of["type"] == "message"}

        wait_for("the expiry", lambda: not chat.messages("aging").messages)
        wait_for("an equal index", lambda: index.follow(nodes) == in_chat())
        assert len(in_chat()) > 10
    all_jobs = jobs(nodes)
    assert {name for name, _ in all_jobs} == {"message", "edited", "reacted", "deleted", "emptied"}
    assert max(Counter(map(str, all_jobs)).values()) == 1


def status_of(nodes: Nodes, at: int) -> str:
    return str(urllib.request.urlopen(f"http://127.0.0.1:{nodes.ports[at] + 100}/status").read().decode())


def test_each_erased_message_gets_its_job_although_no_gateway_ran(
    own_node: Nodes, start: Start, tmp_path: Path
) -> None:
    stop_the_jobs(start_with_events(own_node, start, tmp_path), own_node)
    lines = [{"type": "room", "channel": "team"}]
    lines += [
        {"type": "message", "channel": "team", "user": PEOPLE[at % 3], "time": "2020-01-01", "data": "x"}
        for at in range(1_800)
    ]
    (own_node.folder / "old").write_text("\n".join(map(json.dumps, lines)))
    own_node.wiber("chats", "import", "old")
    for person in "ada", "bob":
        own_node.wiber("users", "erase", person, "--rooms", "--yes")
    # The queue keeps its events without the flag.
    Gateway(own_node, start, tmp_path, "--app-queue=chat")
    offsets = [*range(1, 1_801, 3), *range(2, 1_801, 3)]
    wait_for("all jobs", lambda: len(jobs(own_node)) >= len(offsets))
    assert jobs(own_node) == [("deleted", {"channel": "team", "offset": offset}) for offset in offsets]


def test_emptied_outlives_its_topic_and_a_ttl_makes_none(own_node: Nodes, start: Start, tmp_path: Path) -> None:
    gateway = start_with_events(own_node, start, tmp_path)
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        chat.add_participant("team", "ada")
        own_node.wiber("pub", "team", "brief", "--ttl=1s")
        chat.send("team", "ada", "first")
        chat.edit("team", 2, "second")
        wait_for("the expiry", lambda: len(chat.messages("team").messages) == 1)
        wait_for("the edit's job", lambda: jobs(own_node)[-1:] and jobs(own_node)[-1][0] == "edited")
        stop_the_jobs(gateway, own_node)
        own_node.wiber("topics", "delete", "team", "--yes")
        own_node.kill()
        own_node.start()
        start_with_events(own_node, start, tmp_path)
        wait_for("the last job", lambda: jobs(own_node)[-1][0] == "emptied")
    assert [job for job in jobs(own_node) if job[0] != "message"] == [
        ("edited", {"channel": "team", "offset": 2, "record": 3, "user": "ada"}),
        ("emptied", {"channel": "team", "before": 4}),
    ]


@pytest.mark.parametrize("restored", ["team", "chat"])
def test_a_message_that_waits_for_its_job_gets_it_after_a_restore(
    restored: str, own_node: Nodes, start: Start, tmp_path: Path
) -> None:
    gateway = start_with_events(own_node, start, tmp_path)
    backup = str(own_node.folder / "backup")
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        chat.add_participant("team", "ada")
        chat.send("team", "ada", "has its job")
        wait_for("the first job", lambda: jobs(own_node))
        stop_the_jobs(gateway, own_node)
        chat.send("team", "ada", "waits")
        own_node.wiber("backup", backup)
        own_node.wiber("restore", backup, f"--topic={restored}", "--replace")
        start_with_events(own_node, start, tmp_path)
        chat.add_participant("team", "ada")
        chat.send("team", "ada", "comes later")
        wait_for("the last job", lambda: jobs(own_node)[-1][1].get("offset") == 3)
    assert [job["offset"] for name, job in jobs(own_node) if name == "message"] == [1, 2, 3]


def test_the_rows_for_emptied_have_a_limit(start: Start, tmp_path: Path) -> None:
    node = Nodes(tmp_path / "node", 1)
    node.config.write_text(node.config.read_text() + "limits: {max_topics: 12}\n")
    try:
        node.start()
        stop_the_jobs(start_with_events(node, start, tmp_path), node)
        with wiber.Client(node.addresses) as client:
            chat = wiber.Chat(client=client)
            for number in range(12):
                chat.send(f"dm:ada:u{number}", "ada", "hi")
                node.wiber("topics", "delete", f"dm:ada:u{number}", "--yes")
            with pytest.raises(wiber.Refused, match="topics"):
                chat.send("dm:ada:bob", "ada", "hi")
            with pytest.raises(wiber.Refused, match="topics"):
                chat.add_participant("team", "ada")
            start_with_events(node, start, tmp_path)
            wait_for("the jobs", lambda: [name for name, _ in jobs(node)] == ["emptied"] * 12)
            assert chat.send("dm:ada:bob", "ada", "hi").offset
    finally:
        node.end()
