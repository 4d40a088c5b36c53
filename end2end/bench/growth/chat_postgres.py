"""Measures the large chat in PostgreSQL, with the tables and statements of `../chat/rival.ts`.

The messages are loaded in bulk, in the order in which Wiber gets them. The indexes are built afterwards, so they are
denser than indexes that have grown with each message.
"""

import itertools
import re
import statistics
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from page_cache import evict, time_reads
from postgres import Postgres, Session
from traffic import BODY, HISTORY, LIST, PROBE_PEOPLE, PROBE_TOPIC, Traffic

RIVAL = Path(__file__).parent.parent / "chat" / "rival.ts"
TIME_MS = 1_800_000_000_000
PAUSE_S = 0.005
# Reading the memory of all processes takes milliseconds, so it follows only some of the sends.
SENDS_PER_MEMORY_SAMPLE = 20
REST_S = 2
# PostgreSQL's nearest equivalents of a node's background work.
UPKEEP = {
    "a checkpoint": "CHECKPOINT",
    "a vacuum": "VACUUM (DISABLE_PAGE_SKIPPING) messages, conversations",
    "a rebuild of the messages' primary key": "REINDEX INDEX CONCURRENTLY messages_pkey",
}


def rival_sql(label: str) -> str:
    """Returns the template string that follows `label` in the rival's source."""
    found = re.search(rf"{label} `([^`]+)`", RIVAL.read_text())
    if not found:
        raise LookupError(f"{RIVAL} has no SQL after '{label}'")
    return found[1]


def prepare(session: Session) -> None:
    for name in ("send", "history", "list"):
        session.ask(f"PREPARE {name} AS {rival_sql(f'{name}:')}")


def send(session: Session) -> None:
    first, second = PROBE_PEOPLE
    session.ask(
        f"EXECUTE send('{PROBE_TOPIC}', '{first}', '{second}', '{first}', '{uuid.uuid4()}', '{BODY}', {TIME_MS})"
    )


class Loader:
    def __init__(self, traffic: Traffic) -> None:
        self.traffic = traffic
        self.loaded = 0
        self._messages = traffic.messages()
        self._counts = [0] * traffic.conversations

    def _message_lines(self, count: int) -> Iterator[str]:
        for message, conversation in itertools.islice(self._messages, count):
            self._counts[conversation] += 1
            sender = self.traffic.sender(message, conversation)
            # The keys are negative, so that they leave the sequence's values to the rival's statement.
            yield f"{~conversation}\t{self._counts[conversation]}\t{TIME_MS}\t{sender}\t{message:036}\t{BODY}\n"

    def _conversation_lines(self) -> Iterator[str]:
        for conversation, (topic, count) in enumerate(zip(self.traffic.topics, self._counts, strict=True)):
            _, first, second = topic.split(":")
            yield f"{topic}\t{~conversation}\t{first}\t{second}\t{count}\t{count}\t{count}\n"

    def load(self, session: Session, size: int) -> None:
        """Adds messages until there are `size`, and marks them as read."""
        query = "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'messages'::regclass"
        constraints = dict(row.split("|") for row in session.ask(f"{query} AND contype IN ('p', 'u')"))
        for name in constraints:
            session.ask(f"ALTER TABLE messages DROP CONSTRAINT {name}")
        session.copy("messages", self._message_lines(size - self.loaded))
        self.loaded = size
        for name, definition in constraints.items():
            session.ask(f"ALTER TABLE messages ADD CONSTRAINT {name} {definition}")
        session.ask("TRUNCATE conversations")
        session.copy("conversations (name, key, a, b, seq, read_a, read_b)", self._conversation_lines())
        session.ask("VACUUM ANALYZE")
        session.ask("CHECKPOINT")


def disk(session: Session, messages: int) -> str:
    sums = "sum(pg_table_size(relid)), sum(pg_indexes_size(relid))"
    table_bytes, index_bytes = map(int, session.ask(f"SELECT {sums} FROM pg_stat_user_tables")[0].split("|"))
    wal_bytes = int(session.ask("SELECT sum(size) FROM pg_ls_waldir()")[0])
    return (
        f"{(table_bytes + index_bytes) / messages:.0f} B a message; {table_bytes / 1e6:,.0f} MB of tables and "
        f"{index_bytes / 1e6:,.0f} MB of indexes, and besides {wal_bytes / 1e6:,.0f} MB of write-ahead log"
    )


def reads(server: Postgres, session: Session, traffic: Traffic, size: int) -> Iterator[str]:
    def read_history(topic: str) -> None:
        rows = session.ask(f"EXECUTE history('{topic}', {HISTORY})")
        assert len(rows) == HISTORY, (topic, rows)

    def read_list(person: str) -> None:
        rows = session.ask(f"EXECUTE list('{person}', {LIST})")
        assert len(rows) == LIST, (person, rows)

    for age, topics in traffic.histories[size].items():
        yield f"the last {HISTORY} messages, {age}: {time_reads(server.data, read_history, topics)}"
    yield f"a list of {LIST}: {time_reads(server.data, read_list, traffic.listers())}"


def upkeep(server: Postgres, session: Session, name: str) -> Iterator[str]:
    """Times single sends while another session does the work that `UPKEEP` has under `name`."""
    usual_bytes = peak_bytes = server.memory_bytes("Pss")
    waits_ms: list[float] = []
    # The session ends first, so that an interrupted run does not wait for the work.
    with ThreadPoolExecutor(max_workers=1) as pool, server.session() as other:
        began = time.monotonic()
        work = pool.submit(other.ask, UPKEEP[name])
        while not waits_ms or not work.done():
            sent = time.monotonic()
            send(session)
            waits_ms.append((time.monotonic() - sent) * 1e3)
            if len(waits_ms) % SENDS_PER_MEMORY_SAMPLE == 1:
                peak_bytes = max(peak_bytes, server.memory_bytes("Pss"))
            time.sleep(PAUSE_S)
        work.result()
    yield (
        f"the longest wait of a send during {name}, which takes {time.monotonic() - began:.1f} s: "
        f"{max(waits_ms):,.0f} ms by the clock; the median of {len(waits_ms):,} sends is "
        f"{statistics.median(waits_ms):.1f} ms"
    )
    yield (
        f"the peak of memory during {name}: {peak_bytes / 1e6:,.0f} MB, "
        f"{peak_bytes / usual_bytes:.2f} times the {usual_bytes / 1e6:,.0f} MB before it"
    )


def measure(server: Postgres, loader: Loader, size: int) -> Iterator[str]:
    with server.session() as session:
        began = time.monotonic()
        loader.load(session, size)
        yield f"loaded in bulk with COPY, then indexed, vacuumed and checkpointed: {time.monotonic() - began:,.0f} s"
        yield f"disk: {disk(session, size)}"
    server.kill()
    evict(server.data, flush=True)
    began = time.monotonic()
    server.start()
    with server.session() as session:
        prepare(session)
        send(session)
        assert session.ask(f"EXECUTE history('{PROBE_TOPIC}', 1)")
        yield (
            "a start after a kill, with an empty page cache, until a send and a read succeed: "
            f"{time.monotonic() - began:.1f} s, with no write-ahead log to replay"
        )
        time.sleep(REST_S)
        yield (
            f"memory after a restart: {server.memory_bytes('Pss_Anon') / 1e6:,.0f} MB anonymous, "
            f"{server.memory_bytes('Pss') / 1e6:,.0f} MB resident; the shared buffers fill up to 537 MB with use"
        )
        yield from reads(server, session, loader.traffic, size)
        for name in UPKEEP:
            yield from upkeep(server, session, name)


def run(server: Postgres, traffic: Traffic) -> Iterator[tuple[int, str]]:
    """Yields each figure with the number of messages that it belongs to."""
    server.start()
    with server.session() as session:
        session.ask(rival_sql("const SCHEMA ="))
    loader = Loader(traffic)
    for size in traffic.sizes:
        yield from ((size, figure) for figure in measure(server, loader, size))
