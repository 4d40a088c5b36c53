"""Sizes a chat: fills three nodes with conversations, and measures the first node.

Each person has 20 conversations. The messages go to the conversations in rotation, so no two messages of a conversation
are close in the log. That is the worst case for memory, for the index and for reads.
"""

import itertools
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from node import Connection, Node

LIST = 20
HISTORY = 50
BODY_BYTES = 100
CONNECTIONS = 4
ATTEMPTS = 20
MAX_READS = 1_000
MIN_CONVERSATIONS = 1_000


def person(number: int) -> str:
    return f"user{number:07}"


def topics_of(conversations: int) -> list[str]:
    people = conversations * 2 // LIST
    pairs = (sorted((at % people, (at + 1 + at // people) % people)) for at in range(conversations))
    topics = [f"dm:{person(first)}:{person(second)}" for first, second in pairs]
    random.Random(1).shuffle(topics)
    return topics


def send_all(node: Node, numbers: range, in_flight: int, command: Callable[[int], str]) -> str:
    """Sends a command for each number to the leader, and repeats those that fail. Returns what that has cost."""

    def send_share(share: int) -> None:
        line = None
        for start in range(share * in_flight, len(numbers), CONNECTIONS * in_flight):
            for attempt in range(1, ATTEMPTS + 1):
                try:
                    line = line or Connection(node.leader_port())
                    line.ask_all(map(command, numbers[start : start + in_flight]))
                    break
                except ConnectionError as error:
                    if attempt == ATTEMPTS:
                        raise
                    print(f"repeating after {error}", file=sys.stderr)
                    line = None
                    time.sleep(1)

    began, before = time.monotonic(), node.processor_us()
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(send_share, range(CONNECTIONS)))
    node.catch_up()
    count, seconds = numbers.stop - numbers.start, time.monotonic() - began
    return f"{count / seconds:,.0f} a second, {(node.processor_us() - before) / count:.0f} µs of processor time each"


def read_all(node: Node, commands: Iterable[str], sign: bytes, count: int) -> str:
    """Times the commands one by one. Each answer must contain `sign` exactly `count` times."""
    before, seconds = node.processor_us(), []
    for command in commands:
        began = time.monotonic()
        answer = node.line.whole_answer(command)
        seconds.append(time.monotonic() - began)
        assert answer.count(sign) == count, (command, answer)
    processor_ms = (node.processor_us() - before) / 1e3 / len(seconds)
    return f"{statistics.median(seconds) * 1e3:.2f} ms (median), {processor_ms:.2f} ms of processor time"


def histories(node: Node, topics: Sequence[str]) -> str:
    return read_all(node, (f"READ {topic} --last {HISTORY} --local" for topic in topics), b"RECORD ", HISTORY)


def lists(node: Node, people: Sequence[int]) -> str:
    return read_all(node, (f"CONVERSATIONS {person(at)} --local" for at in people), b'"text":"x', LIST)


def await_index(node: Node) -> float:
    """Waits until no index file has appeared for ten seconds. Returns the time until the last one."""
    began = changed = time.monotonic()
    known = None
    while time.monotonic() - changed < 10:
        if (names := set((node.data / "index").iterdir())) != known:
            known, changed = names, time.monotonic()
        time.sleep(0.5)
    return changed - began


def resident(node: Node, name: str = "VmRSS") -> int:
    return node.figure("status", name) * 1024


def run(node: Node, conversations: int, messages: int) -> Iterator[str]:
    """Yields one line for each figure."""
    topics = topics_of(conversations)
    # A few conversations get enough further messages for a page of history, evenly spread over the log.
    long = topics[: min(MAX_READS, conversations // HISTORY)]
    order, rotation = list(topics), itertools.cycle(topics)
    for turn in range(1, HISTORY + 1):
        order += long
        order += itertools.islice(rotation, conversations + (messages - conversations) * turn // HISTORY - len(order))

    def publish(at: int) -> str:
        sender = order[at].split(":")[1 + at // conversations % 2]
        return f"PUBLISH {order[at]} {BODY_BYTES} --id {at:036} --header sender={sender}\n{'x' * BODY_BYTES}"

    marks = range(0, 2 * conversations, 256)

    def mark(at: int) -> str:
        some = topics[at // 2 : (at + marks.step) // 2]
        return "MARK " + " ".join(f"{topic} {name} {messages}" for topic in some for name in topic.split(":")[1:])

    yield f"first messages: {send_all(node, range(conversations), 500, publish)}"
    at_first = resident(node)
    yield f"memory with one message in each conversation: {at_first / 1e6:,.0f} MB"
    yield f"further messages: {send_all(node, range(conversations, messages), 500, publish)}"
    message_bytes = (resident(node) - at_first) / (messages - conversations)
    yield f"read markers: {send_all(node, marks, 2, mark)}"
    yield f"the locators are complete {await_index(node):.0f} s later"
    loaded, peak = resident(node), resident(node, "VmHWM")
    yield f"memory: {loaded / 1e6:,.0f} MB, at most {peak / 1e6:,.0f} MB; a further message takes {message_bytes:.0f} B"
    log, index = (sum(path.stat().st_size for path in (node.data / name).iterdir()) for name in ("log", "index"))
    disk_bytes = (log + index) / messages
    yield f"disk: {log / 1e6:,.0f} MB of log and {index / 1e6:,.0f} MB of index, {disk_bytes:.0f} B a message"

    seconds = node.restart() + node.catch_up()
    yield (
        f"a start after a kill, from the disk: {seconds:.1f} s, {node.processor_us() / 1e6:.1f} s of processor time; "
        f"needs up to {resident(node, 'VmHWM') / 1e6:,.0f} MB and keeps {resident(node) / 1e6:,.0f} MB"
    )
    peak = max(peak, resident(node, "VmHWM"))
    # People this far apart share no conversation, so no list finds the messages of another one in the node's cache.
    people = range(0, conversations * 2 // LIST - LIST, LIST // 2 + 1)[:MAX_READS]
    few = max(1, len(people) // 10)
    yield f"a list of {LIST}, from the disk: {lists(node, people[:few])}"
    yield f"the last {HISTORY} messages, from the disk: {histories(node, long[:: len(long) // 20])}"
    node.fill_page_cache()
    yield f"a list of {LIST}, from the page cache: {lists(node, people[few:])}"
    yield f"the same list again: {lists(node, 5 * list(people[few:]))}"
    yield f"the last {HISTORY} messages, from the page cache: {histories(node, long)}"
    yield (
        f"by extrapolation, 16 GB of memory hold {16e9 / peak:.1f} such chats, "
        f"and a third of a 1 TB disk holds {1e6 / 3 / disk_bytes:,.0f} million messages"
    )
    status = node.status(node.port)
    yield f"log format {status['log_format']}, term {status['term']}"
