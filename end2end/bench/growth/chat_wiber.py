"""Measures the large chat on one node, at each of its sizes."""

import collections
import contextlib
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import disturbances
from filling import Filler
from node import Node
from page_cache import time_reads
from traffic import HISTORY, LIST, PROBE_TOPIC, Traffic
from watch import PROBE

# Memory is read this long after a start, when the node has freed what only the start needs.
REST_S = 2
KINDS_OF_INDEX_FILES = ("part", "locator", "checkpoint")


@dataclass(frozen=True)
class Settings:
    wiber: Path
    # How long the scrubber may need to reach the damaged index file.
    scrub_s: float
    # At every size but the first, `wiber clean` is cancelled after this many cuts.
    clean_cuts: int


def size_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        # The running node has deleted the file.
        return 0


def disk(node: Node, messages: int) -> str:
    log_bytes = sum(size_bytes(path) for path in (node.data / "log").iterdir())
    index_bytes: collections.Counter[str] = collections.Counter()
    for path in (node.data / "index").iterdir():
        kind = next((kind for kind in KINDS_OF_INDEX_FILES if kind in path.name), "other")
        index_bytes[kind] += size_bytes(path)
    kinds = ", ".join(f"{kind} {size / 1e6:,.0f}" for kind, size in index_bytes.most_common() if size)
    return (
        f"{(log_bytes + index_bytes.total()) / messages:.0f} B a message; "
        f"{log_bytes / 1e6:,.0f} MB of log and {index_bytes.total() / 1e6:,.0f} MB of index ({kinds})"
    )


def start(node: Node) -> Iterator[str]:
    seconds = node.restart()
    began = time.monotonic()
    node.line.ask(PROBE)
    answer = node.line.whole_answer(f"READ {PROBE_TOPIC} --last 1")
    assert answer.startswith(b"RECORD "), answer
    seconds += time.monotonic() - began
    yield (
        f"a start after a kill, with an empty page cache, until a send and a read succeed: {seconds:.1f} s; "
        f"{node.processor_us() / 1e6:.1f} s of processor time, {node.figure('io', 'rchar') / 1e6:,.0f} MB read"
    )
    time.sleep(REST_S)
    yield f"memory after a restart: {node.memory()}; the start needs up to {node.take_peak_bytes() / 1e6:,.0f} MB"


def reads(node: Node, traffic: Traffic, size: int) -> Iterator[str]:
    def read_history(topic: str) -> None:
        answer = node.line.whole_answer(f"READ {topic} --last {HISTORY} --local")
        assert answer.count(b"RECORD ") == HISTORY, (topic, answer)

    def read_list(person: str) -> None:
        answer = node.line.whole_answer(f"CONVERSATIONS {person} --local")
        assert answer.count(b'"text":"x') == LIST, (person, answer)

    for age, topics in traffic.histories[size].items():
        yield f"the last {HISTORY} messages, {age}: {time_reads(node.data, read_history, topics)}"
    yield f"a list of {LIST}: {time_reads(node.data, read_list, traffic.listers())}"


@contextlib.contextmanager
def restarted_on_a_copy(node: Node) -> Iterator[None]:
    """Runs the node on a copy of its data, and afterwards on the untouched original."""
    original = node.data.with_name("original")
    node.kill()
    node.data.rename(original)
    shutil.copytree(original, node.data)
    node.restart()
    yield
    node.kill()
    shutil.rmtree(node.data)
    original.rename(node.data)
    node.start()


def disturb(node: Node, settings: Settings, max_cuts: int | None) -> Iterator[str]:
    """Takes the measurements that change the data. The node must have just started."""
    yield from disturbances.repair(node, scrub_s=settings.scrub_s)
    # The allocator may keep the repair's memory, which would then count as usual.
    node.restart()
    yield from disturbances.retention(node)
    yield from disturbances.cleaning(node, wiber=settings.wiber, max_cuts=max_cuts)


def run(node: Node, traffic: Traffic, settings: Settings) -> Iterator[tuple[int, str]]:
    """Yields each figure with the number of messages that it belongs to."""
    filler = Filler(node, traffic)

    def measure(size: int) -> Iterator[str]:
        yield from filler.fill(size)
        yield f"memory before the restart: {node.memory()}"
        yield f"disk: {disk(node, size)}"
        yield from start(node)
        yield from reads(node, traffic, size)
        max_cuts = None if size == traffic.sizes[0] else settings.clean_cuts
        if size == traffic.sizes[-1]:
            node.restart()
            yield from disturb(node, settings, max_cuts=max_cuts)
        else:
            with restarted_on_a_copy(node):
                yield from disturb(node, settings, max_cuts=max_cuts)

    disturbances.publish_old_notification(node)
    for size in traffic.sizes:
        yield from ((size, figure) for figure in measure(size))
