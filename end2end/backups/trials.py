"""Backup tests that take minutes to run. They print their measurements."""

import json
import os
import random
import socket
import time
from collections import Counter
from datetime import UTC, datetime

from backups import CLOCK_S, Writer, follow, restored
from fresh import age_ms, await_restorable, bases, has_backup, with_journal
from s3 import PLACE, S3, SLOW_DOWN
from servers import HOST, Cluster, Lab, Process, until

KEEP_S = 30
MEMORY_MB = 500


def kept_moments_are_restored_from_a_throttled_bucket(lab: Lab, restores: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab, real=True)
    s3.rule = lambda _: SLOW_DOWN if random.random() < 0.1 else None
    writer = Writer(cluster, pause_s=0.02)
    writer.start()
    lab.ends.callback(writer.stops.set)
    follow(cluster, PLACE, "--keep", f"{KEEP_S}s")
    time.sleep(KEEP_S)
    for turn in range(int(restores)):
        # Every other restore picks a time whose backup files are about to expire. They must not be deleted until the
        # restore has read them.
        at = time.time() - (KEEP_S - 5 if turn % 2 else random.uniform(10, KEEP_S - 5))
        journal, _ = restored(lab, PLACE, "--at", datetime.fromtimestamp(at, UTC).isoformat())
        least = sum(confirmed < at - CLOCK_S for _, confirmed in writer.times)
        most = sum(began < at + CLOCK_S for began, _ in writer.times)
        assert least <= len(journal) <= most, f"{len(journal)} records at a time with {least} to {most}"
        assert [int(record["text"]) for record in journal] == list(range(len(journal)))
        # Only a cut of the log makes files expire.
        cluster.ok("clean")
        time.sleep(3)
    deleted = {request.key for request in s3.seen if request.method == "DELETE"}
    said = lab.ok("backup", "--verify", PLACE)
    assert deleted and int(said.split("bases: ")[1].split(",")[0]) <= 3, said
    s3.assert_no_key_is_written_twice_a_second()
    print(f"{restores:.0f} restores among {len(s3.seen)} requests, while {len(deleted)} files were deleted")


def requests_are_few_and_the_backup_is_close(lab: Lab, seconds: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)
    # Publish a delayed message. While its timer is pending, even the idle cluster writes its clock into the log.
    cluster.ok("pub", "later", "x", "--delay", f"{seconds + 60:.0f}s")
    follow(cluster, PLACE)
    until("a backup", lambda: has_backup(cluster))

    def a_day(what: str) -> float:
        time.sleep(10)
        first, end, oldest_ms = len(s3.seen), time.monotonic() + seconds, 0
        while time.monotonic() < end:
            oldest_ms = max(oldest_ms, age_ms(cluster) or 0)
            time.sleep(0.2)
        counts = Counter(request.method if request.key else "LIST" for request in s3.seen[first:])
        daily = counts.total() * 86_400 / seconds
        print(f"{what}: {daily:.0f} requests a day, {dict(counts)} in {seconds} s; at most {oldest_ms} ms behind")
        assert oldest_ms <= 5000
        return daily

    assert a_day("idle") < 10_000
    assert restored(lab, PLACE, "--at", "5s") == ([], [])
    writer = Writer(cluster, pause_s=0.1)
    writer.start()
    lab.ends.callback(writer.stops.set)
    assert a_day("busy") < 56_000
    s3.assert_no_key_is_written_twice_a_second()


def a_writer_takes_over_only_from_a_silent_one(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)
    follower = follow(cluster, PLACE)
    code, said = cluster.run("backup", "--follow", PLACE)
    assert code == 1 and "another" in said and follower.running.poll() is None, said
    follower.kill()
    head = json.loads(s3.files["wiber/head.json"])
    head["writer"]["namespace"] = "another machine"
    s3.files["wiber/head.json"] = json.dumps(head).encode()
    cluster.ok("pub", "journal", "meanwhile")
    began = time.monotonic()
    follower.start()
    until("the takeover", lambda: s3.keys("/log/"), 120)
    print(f"took over after {time.monotonic() - began:.0f} s")
    await_restorable(cluster, PLACE)


def fill(cluster: Cluster, megabytes: int) -> None:
    messages = (b"PUBLISH large 100000\n" + os.urandom(100_000) + b"\n") * 10
    with socket.create_connection((HOST, cluster.ports[0]), 60) as connection:
        answers = connection.makefile("rb")
        for _ in range(megabytes):
            connection.sendall(messages)
            assert all(answers.readline().startswith(b"OK") for _ in range(10))


def a_short_log_gets_a_base_long_before_a_day_has_passed(lab: Lab, _: float) -> None:
    cluster = Cluster(lab, 1, "retention: { max_bytes: 64MiB }\n").start()
    follower = follow(cluster, lab.folder / "backup")
    fill(cluster, 300)
    until("a base after the cuts", lambda: bases(follower) == 2)


def peak_mb(process: Process) -> float:
    """Waits for the process to succeed, and returns its largest resident memory."""
    _, status, usage = os.wait4(process.running.pid, 0)
    assert status == 0, process.words
    return usage.ru_maxrss * (1 if os.uname().sysname == "Darwin" else 1024) / 1e6


def a_large_backup_needs_little_memory(lab: Lab, gigabytes: float) -> None:
    """Publishes another 10 % of the data while the base backup runs, so that the restore must also read log pieces."""
    place = PLACE if lab.minio and lab.start_minio() else lab.folder / "backup"
    megabytes = int(gigabytes * 1000)
    cluster, target = Cluster(lab, 1).start(), Cluster(lab, 1)
    fill(cluster, megabytes)
    began, follower = time.monotonic(), cluster.spawn("backup", "--follow", place)
    until("the start", lambda: "backing up" in follower.log.read_text())
    fill(cluster, megabytes // 10)
    filled = time.monotonic()
    until("the base", lambda: bases(follower) and has_backup(cluster), 3600)
    until("the pieces", lambda: (age_ms(cluster) or 0) < 1000 * (time.monotonic() - filled), 3600)
    follower.running.terminate()
    writing, written = peak_mb(follower), time.monotonic()
    reading = peak_mb(target.spawn("restore", place, "--data-root", target.root))
    print(f"{gigabytes} GB written in {written - began:.0f} s with {writing:.0f} MB of memory,", end=" ")
    print(f"and restored in {time.monotonic() - written:.0f} s with {reading:.0f} MB")
    assert max(writing, reading) < MEMORY_MB
    target.start_node(0)
    target.ok("status", "--wait", "9m")
    assert target.status(0)["record_count"] == cluster.status(0)["record_count"] >= 10 * megabytes
