"""Measures pages of messages with reactions, the memory that reactions take, and changes of a room's title."""

import itertools
import json
import statistics
import time
from collections.abc import Iterable, Iterator

from node import Connection, Node

ROOM = "room"
PAGE = 50
KEYS = ("👍", "🎉", "👀")
CONNECTIONS = 250
# A node remembers this many ids, of any kind of record.
REMEMBERED_IDS = 1_000_000
MESSAGE = f"PUBLISH {ROOM} 100 --header sender=person-0\n{'x' * 100}"


def ask_at_once(node: Node, commands: Iterable[str], count: int = CONNECTIONS) -> None:
    """A connection answers its calls one after another, so many connections must share the commits."""
    connections = [Connection(node.port) for _ in range(count)]
    rest = iter(commands)
    while part := list(itertools.islice(rest, count)):
        for connection, command in zip(connections, part, strict=False):
            connection.send_all([command])
        for connection in connections[: len(part)]:
            connection.await_answers(1)
    for connection in connections:
        connection.socket.close()


def add_people(node: Node, count: int) -> None:
    ask_at_once(node, (f"ROOM ADD {ROOM} person-{at}" for at in range(count)))


def reacting(offsets: Iterable[int], people: int) -> Iterator[str]:
    for offset, person in itertools.product(offsets, range(people)):
        keys = {
            "offset": offset,
            "id": f"{offset}-{person}",
            "user": f"person-{person}",
            "key": KEYS[person % len(KEYS)],
        }
        yield f"CALL react {json.dumps({'channel': ROOM, **keys})}"


def page_command(node: Node, *, reactions: int, **window: int) -> str:
    """Returns the command for a page, after checking that the page has so many reactions."""
    command = f"CALL messages {json.dumps({'channel': ROOM, 'user': 'person-0', **window})}"
    page = json.loads(node.line.ask(command).split(b" ", 2)[2])
    found = sum(reaction["count"] for message in page["messages"] for reaction in message.get("reactions", []))
    assert found == reactions, f"{command} has {found} reactions"
    return command


def processor_us(node: Node, commands: dict[str, str]) -> dict[str, float]:
    """Returns the node's processor time for each command. They take turns, because a machine's speed drifts."""
    spent, counts = dict.fromkeys(commands, 0.0), dict.fromkeys(commands, 0)
    for _, (name, command) in itertools.product(range(5), commands.items()):
        before, end = node.processor_us(), time.monotonic() + 0.5
        while time.monotonic() < end:
            node.line.ask(command)
            counts[name] += 1
        spent[name] += node.processor_us() - before
    return {name: spent[name] / counts[name] for name in commands}


def pages(node: Node, messages: int) -> str:
    """The oldest and the newest 50 messages of a room have ten reactions each."""
    add_people(node, 10)
    node.line.ask_all([MESSAGE] * messages)
    offsets = [*range(1, PAGE + 1), *range(messages - PAGE + 1, messages + 1)]
    # The reactions of one person are stored one after another.
    ask_at_once(node, reacting(offsets, people=10), count=10)
    node.restart()
    commands = {
        "50 records": f"READ {ROOM} --last {PAGE} --before {messages // 2}",
        "a plain page": page_command(node, reactions=0, around=messages // 2),
        "the newest page": page_command(node, reactions=10 * PAGE),
        "around message 1": page_command(node, reactions=10 * PAGE, around=1),
    }
    return ", ".join(f"{name} {spent:.0f} µs" for name, spent in processor_us(node, commands).items())


def reactions(node: Node, count: int) -> str:
    """Each message gets 10,000 reactions. Other messages fill the node's memory for ids first."""
    people = 10_000
    add_people(node, people)
    node.line.ask_all([MESSAGE] * (count // people))
    node.line.ask_all(f"PUBLISH other 1 --id m-{at}\nx" for at in range(REMEMBERED_IDS))
    node.restart()
    before, began = node.memory(), time.monotonic()
    ask_at_once(node, reacting(range(1, count // people + 1), people))
    rate = count / (time.monotonic() - began)
    command, times = page_command(node, reactions=people, around=1, limit=1), []
    for _ in range(21):
        began = time.monotonic()
        node.line.ask(command)
        times.append(time.monotonic() - began)
    node.restart()
    return (
        f"{rate:,.0f} a second; a message with {people:,} loads in {statistics.median(times) * 1e3:.1f} ms; "
        f"a started node has {before} without them, and {node.memory()} with them"
    )


def titles(node: Node, people: int) -> str:
    add_people(node, people)
    changes = {
        "a send": lambda _: MESSAGE,
        "a new title": lambda at: f"CALL set_room {json.dumps({'room': ROOM, 'data': {'title': f'{at:088}'}})}",
    }
    spent, rounds, count = dict.fromkeys(changes, 0.0), 5, 1_000
    for _, (name, change) in itertools.product(range(rounds), changes.items()):
        before = node.processor_us()
        for at in range(count):
            node.line.ask(change(at))
        spent[name] += node.processor_us() - before
    return ", ".join(f"{name} {total / rounds / count:.0f} µs" for name, total in spent.items())
