"""Tests continuous backups, and restores to a point in time."""

import random
import shutil
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from servers import HOST, Cluster, Json, Lab, Process, until

KEYS = 40
# The largest difference between cluster time and the test's clock, in seconds.
CLOCK_S = 0.05


class Writer(threading.Thread):
    """A thread that publishes numbered batches, one at a time. Each batch appends a record to the topic `journal`
    and replaces a key in the topic `table`.
    """

    def __init__(self, cluster: Cluster, pause_s: float = 0.002) -> None:
        super().__init__(daemon=True)
        self.cluster, self.stops, self.pause_s = cluster, threading.Event(), pause_s
        # When each batch was first sent, and when it was confirmed.
        self.times: list[tuple[float, float]] = []

    def run(self) -> None:
        began = time.time()
        while not self.stops.is_set():
            address = HOST, random.choice(self.cluster.ports)
            with suppress(OSError), socket.create_connection(address, 3) as connection:
                answers = connection.makefile("rb")
                while not self.stops.is_set():
                    number = len(self.times)
                    body = f"{number:<2000}"
                    connection.sendall(
                        f"BATCH 2\nPUBLISH journal 8 --id j{number}\n{number:8}\n"
                        f"PUBLISH table {len(body)} --id t{number} --key k{number % KEYS}\n{body}\n".encode()
                    )
                    if not all(answers.readline().startswith(b"OK") for _ in range(3)):
                        break
                    self.times.append((began, time.time()))
                    began = time.time()
                    time.sleep(self.pause_s)
            time.sleep(0.05)


def restored(lab: Lab, place: object, *moment: object) -> tuple[list[Json], list[Json]]:
    """Restores a backup into a new cluster, and returns the records of its topics `journal` and `table`."""
    cluster = Cluster(lab, 1)
    cluster.ok("restore", place, "--data-root", cluster.root, *moment)
    cluster.start()
    content = cluster.records("journal"), cluster.records("table")
    cluster.nodes.end()
    shutil.rmtree(cluster.root)
    return content


def follow(cluster: Cluster, place: object, *options: str) -> Process:
    follower = cluster.spawn("backup", "--follow", place, *options)
    until("a first base", lambda: "\nfrom " in cluster.run("backup", "--list", place)[1])
    return follower


def every_moment_is_restored(lab: Lab, seconds: float) -> None:
    store = lab.start_minio() if lab.minio else None
    place = "s3://backups/some where" if store else lab.folder / "backup"
    cluster = Cluster(lab, 3).start()
    cluster.ok("topics", "create", "table", "--keep-per-key", 1)
    writer = Writer(cluster)
    writer.start()
    until("a first batch", lambda: writer.times)
    follower = follow(cluster, place)
    first, until_s = len(writer.times) + 1, time.monotonic() + seconds

    def restart_leader() -> None:
        cluster.nodes.kill(at := cluster.leader())
        time.sleep(random.uniform(0, 1.5))
        cluster.start_node(at)

    def restart(process: Process) -> None:
        process.kill()
        time.sleep(random.uniform(0, 1.5))
        process.start()

    faults: list[Callable[[], None]] = [restart_leader, lambda: restart(follower), lambda: restart(store or follower)]
    while time.monotonic() < until_s:
        for fault in random.sample(faults, len(faults)):
            cleaning = cluster.spawn("clean")
            time.sleep(random.uniform(0.5, 2))
            fault()
            cleaning.kill()
    until("enough batches", lambda: len(writer.times) > max(first, 500))
    writer.stops.set()
    writer.join()
    cluster.ok("clean", "--timeout", "2m")
    journal = cluster.records("journal")
    assert [int(record["text"]) for record in journal] == list(range(len(journal)))
    assert len(journal) > max(first, 500)
    until("the last entry", lambda: restored(lab, place)[0] == journal)
    assert "the backup is whole" in lab.ok("backup", "--verify", place)

    for turn in range(10):
        number = random.randrange(first, len(writer.times))
        if turn % 2:
            got, table = restored(lab, place, "--before-entry", journal[number]["log_index"])
            assert len(got) == number, f"{len(got)} records before record {number}"
        else:
            at = writer.times[number][1]
            got, table = restored(lab, place, "--at", datetime.fromtimestamp(at, UTC).isoformat())
            least = sum(confirmed < at - CLOCK_S for _, confirmed in writer.times)
            most = sum(began < at + CLOCK_S for began, _ in writer.times)
            assert least <= len(got) <= most, f"{len(got)} records at a time with {least} to {most}"
        assert got == journal[: len(got)]
        newest = [(number + 1, number) for number in range(len(got))[-KEYS:]]
        assert [(record["offset"], int(record["text"])) for record in table] == newest


def a_place_has_one_cluster_and_one_writer(lab: Lab, _: float) -> None:
    cluster, other, place = Cluster(lab, 1).start(), Cluster(lab, 1).start(), lab.folder / "backup"
    cluster.ok("topics", "create", "table")
    follower = follow(cluster, place)
    for intruder, reason in (cluster, "writes"), (other, "cluster"):
        code, said = intruder.run("backup", "--follow", place)
        assert code == 1 and reason in said, said
    until("the age in the status", lambda: "backup" in cluster.ok("status"))
    assert 'wiber_backup_age_seconds{kind="continuous"' in cluster.get(0, "/metrics").replace('node="n0",', "")

    cluster.ok("pub", "journal", "last")
    # Sleep instead of waiting for a condition, because the test asserts that the message is backed up within 5 s.
    time.sleep(5)
    follower.kill()
    assert [record["text"] for record in restored(lab, place)[0]] == ["last"]


def pieces(place: Path) -> list[Path]:
    return sorted(path for path in place.glob("*/log/*") if not path.suffix)


def damage_is_named_with_the_last_good_moment(lab: Lab, _: float) -> None:
    cluster, place = Cluster(lab, 1).start(), lab.folder / "backup"
    cluster.ok("topics", "create", "table")
    follower = follow(cluster, place)
    for text in "one", "two", "three":
        cluster.ok("pub", "journal", text)
        until(text, lambda: any(text.encode() in path.read_bytes() for path in pieces(place)))  # noqa: B023
    follower.kill()
    [piece] = [path for path in pieces(place) if b"two" in path.read_bytes()]
    target, before = Cluster(lab, 1), int(piece.name.split("-")[0])
    for harm in lambda: piece.write_bytes(piece.read_bytes().replace(b"two", b"twO")), piece.unlink:
        harm()
        for code, said in (
            lab.run("backup", "--verify", place),
            target.run("restore", place, "--data-root", target.root),
        ):
            assert code == 1 and piece.name.split("-")[0] in said and f"--before-entry {before}" in said, said
    assert [record["text"] for record in restored(lab, place, "--before-entry", before)[0]] == ["one"]


def what_is_no_longer_kept_is_deleted(lab: Lab, _: float) -> None:
    cluster, place = Cluster(lab, 1).start(), lab.folder / "backup"
    cluster.ok("topics", "create", "table", "--keep-per-key", 1)
    writer = Writer(cluster)
    writer.start()
    follower = follow(cluster, place, "--keep", "2s")
    until("a piece", lambda: pieces(place))
    first = [pieces(place)[0], min(place.glob("*/base/*"))]
    cluster.ok("clean")
    until("the end of the first files", lambda: not any(path.exists() for path in first))
    writer.stops.set()
    writer.join()
    follower.running.terminate()
    assert follower.running.wait() == 0
    assert restored(lab, place) == (cluster.records("journal"), cluster.records("table"))


def a_file_restores_no_moment_before_its_cleaning(lab: Lab, _: float) -> None:
    cluster, file = Cluster(lab, 1).start(), lab.folder / "backup"
    cluster.ok("pub", "gone", "x")
    early = datetime.now(UTC).isoformat()
    for words in ["topics", "delete", "gone", "--yes"], ["pub", "journal", "one"], ["clean"], ["pub", "table", "two"]:
        cluster.ok(*words)
    late = datetime.now(UTC).isoformat()
    until("a later time", lambda: datetime.now(UTC).timestamp() > datetime.fromisoformat(late).timestamp() + CLOCK_S)
    cluster.ok("pub", "table", "three")
    cluster.ok("backup", file)
    target = Cluster(lab, 1)
    code, said = target.run("restore", file, "--data-root", target.root, "--at", early)
    assert code == 1 and "earliest moment" in said, said
    assert [[record["text"] for record in topic] for topic in restored(lab, file, "--at", late)] == [["one"], ["two"]]
