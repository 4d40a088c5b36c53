"""Measures how a node's costs grow with size. Each cost is measured at one size, and again at ten times that size."""

import argparse
import contextlib
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import amendments
import chat
import imports
from node import Connection, Node


def cost(node: Node, step: Callable[[], object]) -> str:
    """Repeats a step for two seconds, and returns the node's processor time per step."""
    before, end, count = node.processor_us(), time.monotonic() + 2, 0
    while time.monotonic() < end:
        step()
        count += 1
    return f"{(node.processor_us() - before) / count:.0f} µs"


def start(node: Node, megabytes: int) -> str:
    node.line.ask_all([f"PUB t {'x' * 1_000}"] * (megabytes * 1_000))
    seconds = statistics.median(node.restart() for _ in range(3))
    return f"{seconds:.2f} s, {node.figure('io', 'rchar') / 1e6:.0f} MB read"


def memory(node: Node, messages: int) -> str:
    nats, rng = node.stream(), random.Random(1)
    lines = [f"PUB s.{subject} {size}\r\n{'x' * size}\r\n".encode() for subject in range(1_000) for size in (20, 40)]
    for _ in range(messages // 50_000):
        nats.socket.sendall(b"".join(rng.choices(lines, k=49_999)))
        answer = nats.request("s.0", "")
    assert b'"seq":%d' % messages in answer, answer
    loaded, seconds = node.figure("status", "VmRSS"), node.restart()
    now, peak = (node.figure("status", name) * 1024 / 1e6 for name in ("VmRSS", "VmHWM"))
    return (
        f"{loaded * 1024 / 1e6:.0f} MB; a start takes {seconds:.1f} s, reads {node.figure('io', 'rchar') / messages:.1f} B "
        f"a message, needs up to {peak:.0f} MB and keeps {now:.0f} MB"
    )


def cold_reads(node: Node, records: int) -> str:
    for _ in range(records):
        node.line.ask("PUB small x")
        node.line.ask(f"PUB other {'x' * 2_000}")
    node.restart()
    before = node.figure("io", "rchar")
    for first in range(1, records, 2_000):
        node.line.ask(f"READ small --from {first} --limit 2000")
    return f"{(node.figure('io', 'rchar') - before) / 1e6:.1f} MB read"


def key_cost(node: Node, count: int) -> str:
    node.restart()
    return cost(node, lambda: node.line.ask(f"READ bulk --key k{random.randrange(count)}"))


def keys(node: Node, count: int) -> str:
    node.line.ask_all(f"PUBLISH bulk 50 --key k{at}\n{at:050}" for at in range(count))
    return key_cost(node, count)


def single_keys(node: Node, count: int) -> str:
    for at in range(count):
        node.line.ask(f"PUBLISH bulk 50 --key k{at}\n{at:050}")
    return key_cost(node, count)


def topics(node: Node, count: int) -> str:
    node.line.ask_all(f"PUB t.{at % count} x" for at in range(5 * count))
    node.restart()
    began = time.monotonic()
    node.line.ask("SUBSCRIBE t.> --start")
    for _ in range(5 * count):
        node.line.until(b"RECORD")
    return f"{time.monotonic() - began:.2f} s"


def idle_patterns(node: Node, count: int) -> str:
    before = cost(node, lambda: node.line.ask("PUB user.other.x x"))
    readers = [Connection(node.port) for _ in range(count // 500)]
    for number, reader in enumerate(readers):
        reader.ask_all(f"SUBSCRIBE user.{number}-{at}.>" for at in range(500))
    return f"{cost(node, lambda: node.line.ask('PUB user.other.x x'))} a publish, {before} without them"


def idle_consumers(node: Node, count: int) -> str:
    nats = node.stream()
    before = cost(node, lambda: nats.request("s.other", ""))
    for at in range(count):
        config = {"durable_name": f"c{at}", "filter_subject": f"s.{at}.>", "ack_policy": "explicit"}
        nats.request(f"$JS.API.CONSUMER.DURABLE.CREATE.S.c{at}", {"stream_name": "S", "config": config})
        nats.socket.sendall(f"PUB $JS.API.CONSUMER.MSG.NEXT.S.c{at} answer 1\r\n1\r\n".encode())
    return f"{cost(node, lambda: nats.request('s.other', ''))} a publish, {before} without them"


def idle_groups(node: Node, count: int) -> str:
    publish = "PUBLISH jobs 1 --key other\nx"
    before = cost(node, lambda: node.line.ask(publish))
    members = [Connection(node.port) for _ in range(count)]
    for at, member in enumerate(members):
        member.ask(f"GROUP jobs g{at} --set --keys k{at}")
        member.ask(f"SUBSCRIBE jobs --group g{at}")
    return f"{cost(node, lambda: node.line.ask(publish))} a publish, {before} without them"


ROWS: dict[Callable[[Node, int], str], int] = {
    cold_reads: 2_000,
    keys: 30_000,
    single_keys: 30_000,
    topics: 10_000,
    idle_patterns: 10_000,
    idle_consumers: 900,
    idle_groups: 90,
    amendments.pages: 100_000,
    amendments.reactions: 100_000,
    amendments.titles: 1_000,
    imports.imports: 100_000,
    start: 1_000,
    memory: 5_000_000,
}


@contextlib.contextmanager
def started_node() -> Iterator[Node]:
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        node = Node(options.node_binary, Path(folder), options.port)
        try:
            yield node
        finally:
            node.kill()


names = [row.__name__ for row in ROWS]
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument(
    "rows", nargs="*", default=names, help=f"some of {', '.join(names)}; or chat, which runs only if named"
)
parser.add_argument("--node-binary", default="target/release/wiber-node")
parser.add_argument("--dir", default="target", help="a folder on a real disk with 15 GB of space, or 21 GB for chat")
parser.add_argument("--port", type=int, default=7391)
parser.add_argument("--quick", action="store_true", help="only the smaller size")
chat.add_options(parser)
options = parser.parse_args()
if unknown := set(options.rows) - {*names, "chat"}:
    parser.error(f"there is no row {unknown.pop()}")
if "chat" in options.rows:
    try:
        chat.run(options)
    except chat.UsageError as error:
        parser.error(str(error))
for row, least in ROWS.items():
    for size in [least, 10 * least][: 1 if options.quick else 2] if row.__name__ in options.rows else []:
        with started_node() as running:
            print(f"{row.__name__}, {size:,}: {row(running, size)}", flush=True)
