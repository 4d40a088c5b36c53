"""A backup counts as fresh only while it can be restored."""

import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from backups import follow, pieces, restored
from s3 import DENIED, PLACE, S3
from servers import HOST, Cluster, Lab, Process, until

MISSING_MS = 100 * 365 * 86_400_000


def age_ms(cluster: Cluster, kind: str = "continuous") -> int | None:
    ages: dict[str, int | None] = cluster.status(0).get("backups", {})
    return ages.get(f"{kind}_ms")


def has_backup(cluster: Cluster) -> bool:
    return age_ms(cluster) not in (None, MISSING_MS)


def with_journal(lab: Lab) -> Cluster:
    cluster = Cluster(lab, 1).start()
    cluster.ok("topics", "create", "table", "--keep-per-key", 1)
    cluster.ok("topics", "create", "journal")
    return cluster


def await_restorable(cluster: Cluster, place: object) -> None:
    until("a whole backup", lambda: cluster.lab.run("backup", "--verify", place)[0] == 0)
    until("the whole journal", lambda: restored(cluster.lab, place)[0] == cluster.records("journal"))


def bases(follower: Process) -> int:
    return follower.log.read_text().count("stored a base")


def a_writer_mends_its_place(lab: Lab, _: float) -> None:
    cluster, place = with_journal(lab), lab.folder / "backup"
    follower = follow(cluster, place)
    until("the first base", lambda: bases(follower))

    def mends(harm: Callable[[Path], object], pattern: str) -> None:
        before = bases(follower)
        if "log" in pattern:
            cluster.ok("pub", "journal", text := f"after base {before}")
            until("a piece", lambda: any(text.encode() in path.read_bytes() for path in pieces(place)))
        harm(max(path for path in place.glob(pattern) if not path.suffix))
        until(f"a base after harm to {pattern}", lambda: bases(follower) > before)
        await_restorable(cluster, place)

    def cut(path: Path) -> None:
        path.write_bytes(path.read_bytes()[:-1])

    def cut_unseen(path: Path) -> None:
        follower.kill()
        cut(path)
        code, said = lab.run("backup", "--list", place)
        assert code == 0 and "nothing can be restored" in said, said
        follower.start()

    mends(lambda path: shutil.rmtree(path.rename(lab.folder / "gone")), "*/base/*")
    mends(Path.unlink, "*/base/*/000001")
    mends(cut_unseen, "*/base/*/000001")
    mends(cut, "*/log/*")


def changed(file: bytes) -> bytes:
    return file[:50] + bytes(byte ^ 1 for byte in file[50:54]) + file[54:]


def a_writer_finds_changed_bytes_and_a_cut_end(lab: Lab, _: float) -> None:
    cluster, place = with_journal(lab), lab.folder / "backup"
    follower = follow(cluster, place)
    until("the first base", lambda: bases(follower))

    def piece_with(text: str) -> Path:
        cluster.ok("pub", "journal", text)
        until(text, lambda: any(text.encode() in path.read_bytes() for path in pieces(place)))
        return pieces(place)[-1]

    def rot(path: Path) -> None:
        """Corrupts a file without changing its size or its modification time."""
        about, copy = path.stat(), lab.folder / "copy"
        copy.write_bytes(changed(path.read_bytes()))
        os.utime(copy, ns=(about.st_atime_ns, about.st_mtime_ns))
        copy.replace(path)

    def await_base(number: int) -> None:
        until(f"base {number}", lambda: bases(follower) >= number)
        until("a whole backup", lambda: lab.run("backup", "--verify", place)[0] == 0)

    rot(max(place.glob("*/base/*/000001")))
    await_base(2)

    middle = piece_with("the middle")
    piece_with("behind it")
    rot(middle)
    await_base(3)

    piece_with("the end")
    follower.kill()
    os.truncate(last := pieces(place)[-1], 50)
    said = lab.ok("backup", "--list", place)
    assert f" to {int(last.name.split('-')[0]) - 1}\n" in said and f"{last.name} is damaged" in said, said
    code, said = lab.run("backup", "--verify", place)
    assert code == 1 and "delete the damaged files" in said, said
    follower.start()
    await_base(4)
    await_restorable(cluster, place)


def an_overwritten_piece_in_a_bucket_is_read_first(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)
    follower = follow(cluster, PLACE)
    until("many pieces", lambda: cluster.ok("pub", "journal", "x") and len(s3.keys("/log/")) > 6)
    key = s3.keys("/log/")[2]
    s3.rule = lambda request: DENIED if request.method == "DELETE" else None
    s3.put(key, changed(s3.files[key]))
    until("a new base", lambda: bases(follower) == 2, 230)
    assert restored(lab, PLACE)[0] == cluster.records("journal")


def a_restored_cluster_misses_its_backup_and_its_nodes(lab: Lab, _: float) -> None:
    old, new, place = with_journal(lab), Cluster(lab, 2), lab.folder / "backup"
    follow(old, place).kill()
    said = new.ok("restore", place, "--data-root", new.root)
    assert "wiber status --wait" in said and "wiber backup --follow" in said, said
    new.start_node(0)
    until("the first node", lambda: new.run("status")[0] == 0)
    until("the missing node", lambda: "n1 has not joined" in new.run("status", "--wait", "1s")[1])
    assert new.run("status", "--wait", "1s")[0] == 1
    new.start_node(1)
    assert "newest backup: none" in new.ok("status", "--wait", "1m")
    assert [member["voter"] for member in new.status(0)["members"]] == [True, True]
    for at in 0, 1:
        assert f'kind="continuous"}} {MISSING_MS // 1000}' in new.get(at, "/metrics"), at
    follow(new, lab.folder / "next")
    until("the new backup", lambda: has_backup(new) and "no continuous backup" not in new.ok("status"))

    old.ok("backup", lab.folder / "file")
    new = Cluster(lab, 1)
    new.ok("restore", lab.folder / "file", "--data-root", new.root)
    new.start()
    until("the missing file", lambda: age_ms(new, "file") == MISSING_MS)
    new.ok("backup", "--forget")
    assert age_ms(new, "file") is None


def the_old_writer_stays_after_a_restore(lab: Lab, _: float) -> None:
    cluster, place = with_journal(lab), lab.folder / "backup"
    cluster.ok("pub", "journal", "old")
    follower = follow(cluster, place)
    cluster.nodes.kill()
    cluster.ok("restore", place, "--data-root", cluster.root, "--replace")
    cluster.start().ok("pub", "journal", "new")
    until("the advice", lambda: "another place" in follower.log.read_text())

    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in place.rglob("*") if path.is_file()}

    before = files()
    # The test checks that nothing happens, so sleep instead of waiting for a condition.
    time.sleep(5)
    assert follower.running.poll() is None and files() == before and age_ms(cluster) == MISSING_MS
    old = place.rename(lab.folder / "old")
    await_restorable(cluster, place)
    assert [record["text"] for record in restored(lab, old)[0]] == ["old"]


def removed_nodes_do_not_hide_a_new_cluster_from_the_writer(lab: Lab, _: float) -> None:
    cluster, place = Cluster(lab, 2).start(), lab.folder / "backup"
    follower = follow(cluster, place)
    assert "no majority" not in cluster.ok("members", "remove", "n0")
    until("the removal", lambda: cluster.status(0).get("out_of_service") is not None)
    cluster.nodes.kill(1)
    port, nats = cluster.ports[1], cluster.nodes.nats_ports[1]
    cluster.config.write_text(f"nodes: [{{id: n1, host: {HOST}, port: {port}, nats: {nats}}}]")
    cluster.start_node(1, "--force-new-cluster")
    until("the advice", lambda: "another place" in follower.log.read_text())


def an_unreadable_base_is_not_fresh_and_is_replaced(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)

    def is_in_first_base(key: str) -> bool:
        return any(Path(key).parent == Path(first).parent for first in s3.keys("/base/")[:1])

    s3.rule = lambda request: DENIED if request.method == "GET" and is_in_first_base(request.key) else None
    follower = cluster.spawn("backup", "--follow", PLACE)
    until("a rising age", lambda: has_backup(cluster) and (age_ms(cluster) or 0) > 8000)
    until("a fresh backup", lambda: bases(follower) == 2 and (age_ms(cluster) or 0) < 5000, 120)
    assert restored(lab, PLACE) == ([], []) and all(request.method != "DELETE" for request in s3.seen)


def a_bucket_without_a_base_is_reported_and_mended(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab, page=3)
    follower = follow(cluster, PLACE)
    until("a backup", lambda: has_backup(cluster))
    s3.rule = lambda request: DENIED if request.method == "PUT" and "/base/" in request.key else None
    del s3.files[s3.keys("/base/")[0]]
    until("the report", lambda: age_ms(cluster) == MISSING_MS, 120)
    assert "no continuous backup can restore" in cluster.ok("status")
    s3.rule = lambda _: None
    until("a new backup", lambda: has_backup(cluster))

    for number in range(1, 5):
        cluster.ok("pub", "journal", number)
        until("a piece", lambda: len(s3.keys("/log/")) >= number)  # noqa: B023
    # Delete a log piece that is not on the first page of the bucket's listing.
    del s3.files[s3.keys("/log/")[2]]
    until("another base", lambda: bases(follower) == 3, 180)
    await_restorable(cluster, PLACE)
    s3.assert_no_key_is_written_twice_a_second()
