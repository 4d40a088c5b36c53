"""What a continuous backup stores follows the new entries, and what the cluster has erased leaves it."""

import os
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from backups import CLOCK_S, follow, pieces, restored
from fresh import await_restorable, bases, with_journal
from s3 import PLACE, S3
from servers import Cluster, Lab, until

SECRET = "the secret of ada"
HISTORY_MB = 12


def add_history(cluster: Cluster) -> None:
    lines = b"".join(os.urandom(50_000).hex().encode() + b"\n" for _ in range(10 * HISTORY_MB))
    cluster.ok("pub", "history", text=lines)


def is_stored(place: Path, text: str) -> bool:
    """Returns whether a file of the place has `text`. A file that vanishes meanwhile counts as having it."""
    with suppress(FileNotFoundError):
        return any(text.encode() in path.read_bytes() for path in place.rglob("*") if path.is_file())
    return True


def publish_in_own_piece(cluster: Cluster, place: Path, text: str) -> str:
    """Returns a moment at which `text` was the journal's last message."""
    cluster.ok("pub", "journal", text)
    time.sleep(2 * CLOCK_S)
    moment = datetime.now(UTC).isoformat()
    until(text, lambda: text.encode() in b"".join(path.read_bytes() for path in pieces(place)[-1:]))
    return moment


def span(piece: Path) -> range:
    first, last, _ = map(int, piece.name.split("-"))
    return range(first, last + 1)


def a_history_is_uploaded_once_although_its_start_is_cut(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)
    follower = follow(cluster, PLACE, "--keep", "2s")
    [first_part] = s3.keys("/000001")
    cluster.ok("pub", "gone", SECRET)
    add_history(cluster)
    until("the history", lambda: s3.uploaded_bytes > HISTORY_MB * 1e6)

    def is_in_bucket(text: str) -> bool:
        return any(text.encode() in file for file in list(s3.files.values()))

    for number in range(4):
        cluster.ok("pub", "journal", text := f"message {number}")
        until(text, lambda: is_in_bucket(text))
    assert bases(follower) == 1 and s3.uploaded_bytes < 1.1e6 * HISTORY_MB

    # Cleaning copies the history within the log, so the backup gets it a second time, but not a third. Only the piece
    # around the cut is stored again.
    cluster.ok("topics", "delete", "gone", "--yes")
    cluster.ok("clean")
    until("the end of the first base", lambda: first_part not in s3.files)
    until("the end of the secret", lambda: not is_in_bucket(SECRET))
    assert sum(len(s3.files[key]) for key in s3.keys("/base/")) < 100_000
    assert s3.uploaded_bytes < 2.9e6 * HISTORY_MB, s3.uploaded_bytes
    await_restorable(cluster, PLACE)
    s3.assert_no_key_is_written_twice_a_second()


def erased_records_leave_although_the_writer_was_killed(lab: Lab, _: float) -> None:
    cluster, place = Cluster(lab, 3).start(), lab.folder / "backup"
    for topic in "table", "journal":
        cluster.ok("topics", "create", topic)
    cluster.ok("pub", "people", "--key", "ada", SECRET)
    cluster.ok("pub", "journal", "kept")
    follower = follow(cluster, place)
    before = publish_in_own_piece(cluster, place, "before the erasure")
    cluster.ok("topics", "purge", "people", "--key", "ada", "--yes")
    cluster.ok("clean", "--timeout", "2m")
    follower.kill()
    cluster.nodes.kill(cluster.leader())
    follower = follow(cluster, place, "--keep", "30s")
    until("a base after the cut", lambda: len(list(place.glob("*/base/*/parts.json"))) == 2)
    cluster.ok("restore", place, "--at", before, "--topic", "people", "--as", "undone")
    assert [record["text"] for record in cluster.records("undone")] == [SECRET]
    follower.kill()

    for at in range(3):
        if not cluster.status(at):
            cluster.start_node(at)
    follow(cluster, place, "--keep", "1s")
    cluster.ok("topics", "delete", "undone", "--yes")
    cluster.ok("clean", "--timeout", "2m")
    until("the end of the secret", lambda: not is_stored(place, SECRET))
    await_restorable(cluster, place)


def small_pieces_are_merged_and_every_moment_stays(lab: Lab, _: float) -> None:
    cluster, place = with_journal(lab), lab.folder / "backup"
    follower = follow(cluster, place)
    moments = [publish_in_own_piece(cluster, place, f"message {number}") for number in range(8)]
    small = pieces(place)
    cluster.ok("pub", "large", "--whole", text=bytes(100_000))

    def merged() -> list[Path]:
        return [path for path in pieces(place) if span(path)[0] == span(small[0])[0] and path != small[0]]

    until("a merged piece", merged)
    follower.kill()
    [piece], journal = merged(), cluster.records("journal")
    assert restored(lab, place, "--at", moments[3])[0] == journal[:4]

    whole = piece.read_bytes()
    piece.write_bytes(whole.replace(b"message", b"massage"))
    code, said = lab.run("backup", "--verify", place)
    assert code == 1 and piece.name in said, said
    assert restored(lab, place)[0] == journal
    piece.write_bytes(whole)

    follower = follow(cluster, place, "--keep", "1s")
    until("the end of the small pieces", lambda: not any(path.exists() for path in small))
    await_restorable(cluster, place)
    assert bases(follower) == 1
    assert restored(lab, place, "--at", moments[3])[0] == journal[:4]


def a_lost_piece_is_fetched_again_without_the_history(lab: Lab, _: float) -> None:
    cluster, place = with_journal(lab), lab.folder / "backup"
    follower = follow(cluster, place)
    publish_in_own_piece(cluster, place, "before the loss")
    moment = publish_in_own_piece(cluster, place, "lost")
    lost = pieces(place)[-1]
    add_history(cluster)
    publish_in_own_piece(cluster, place, "after the loss")
    for count in 2, 3:
        lost.unlink()
        until("a new base", lambda: bases(follower) == count)  # noqa: B023
        await_restorable(cluster, place)
        assert restored(lab, place, "--at", moment)[0] == cluster.records("journal")[:2]
        assert sum(path.stat().st_size for path in place.rglob("*") if path.is_file()) < 1.1e6 * HISTORY_MB
        # The second loss is that of a piece within the thin base.
        [lost] = [path for path in pieces(place) if span(path) == span(lost)]
