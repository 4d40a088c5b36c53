"""Makes a node delete, repair and clean, and measures the waits of sends and the peak of memory meanwhile."""

import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from node import Node
from upkeep import Work
from watch import MARGIN_S, Send, Watch

# Conversations keep their messages, so this retention deletes only notifications.
RETENTION = "retention: { max_bytes: 100KiB }\n"
LARGE_NOTIFICATION_BYTES = 200_000
RETENTION_LIMIT_S = 10
AFTER_RETENTION_S = 4
# The speed of the node's scrubber, which reads the index files from the oldest on after each start.
SCRUBBED_BYTES_PER_S = 8 << 20
# This byte lies behind the header of an index file.
DAMAGED_BYTE = 200
REPAIR_LIMIT_S = 300
CLEANING_LIMIT_S = 3_600
MIN_FREE_BYTES = 500_000_000


def peak(sends: Sequence[Send], usual_bytes: int) -> str:
    peak_bytes = max(send.peak_bytes for send in sends)
    return f"{peak_bytes / 1e6:,.0f} MB, {peak_bytes / usual_bytes:.2f} times the usual {usual_bytes / 1e6:,.0f} MB"


def usual_memory_bytes(watch: Watch) -> int:
    watch.probe_for(MARGIN_S)
    return watch.node.figure("status", "VmRSS") * 1024


def publish_old_notification(node: Node) -> None:
    """Gives `retention` something to delete. Call this before filling, because only sealed segments are deleted."""
    node.line.ask("PUB notifications old")


def retention(node: Node) -> Iterator[str]:
    with closing(Watch(node)) as watch:
        node.line.ask(f"PUBLISH notifications {LARGE_NOTIFICATION_BYTES}\n{'x' * LARGE_NOTIFICATION_BYTES}")
        if not watch.probe_until(lambda: watch.count(Work.RETENTION) > 0, limit_s=RETENTION_LIMIT_S):
            yield f"NOT MEASURED: no retention in {RETENTION_LIMIT_S} s; it needs a sealed index segment"
            return
        # The leader logs the deletion before it applies it, and surveys the log afterwards.
        watch.probe_for(AFTER_RETENTION_S)
        if b'"text":"old"' in node.line.whole_answer("READ notifications --last 5"):
            yield f"NOT MEASURED: retention has not deleted the old notification in {AFTER_RETENTION_S} s"
            return
        yield f"the longest wait of a send during {Work.RETENTION.value}: {watch.waits()}"


def flip_bit(path: Path) -> None:
    with path.open("r+b", buffering=0) as file:
        intact = os.pread(file.fileno(), 1, DAMAGED_BYTE)
        os.pwrite(file.fileno(), bytes([intact[0] ^ 1]), DAMAGED_BYTE)
        os.fsync(file)


def repair(node: Node, scrub_s: float) -> Iterator[str]:
    """Damages the newest index file that the scrubber reaches within `scrub_s`. The node must have just started."""
    parts = sorted((node.data / "index").glob("*.part"))
    if not parts:
        yield "NOT MEASURED: a repair, because there is no index file to damage yet"
        return
    ends = itertools.accumulate(part.stat().st_size for part in parts)
    number = max(1, sum(end <= scrub_s * SCRUBBED_BYTES_PER_S for end in ends))
    what = f"the repair of index file {number:,} of {len(parts):,}"
    with closing(Watch(node)) as watch:
        usual_bytes = usual_memory_bytes(watch)
        flip_bit(parts[number - 1])
        if not watch.probe_until(lambda: watch.count(Work.REPAIR) > 0, limit_s=2 * scrub_s + REPAIR_LIMIT_S):
            yield f"NOT MEASURED: {what}, because the node has not reported it"
            return
        yield f"the peak of memory during {what}: {peak(watch.sends, usual_bytes)}"
        yield f"the longest wait of a send until and during that repair: {watch.waits()}"


def is_disk_scarce(node: Node) -> bool:
    return shutil.disk_usage(node.data).free < MIN_FREE_BYTES


def cleaning(node: Node, wiber: Path, max_cuts: int | None) -> Iterator[str]:
    """Runs `wiber clean` to its end, or cancels it after `max_cuts`, or before it fills the disk."""
    command = [str(wiber), "clean", "--addr", f"127.0.0.1:{node.port}"]
    with closing(Watch(node)) as watch:
        usual_bytes = usual_memory_bytes(watch)
        began = time.monotonic()
        output = node.nodes.folder / "clean.log"
        with output.open("wb") as file:
            cleaner = subprocess.Popen(command, stdout=file, stderr=file)

        def is_done() -> bool:
            has_enough_cuts = max_cuts is not None and watch.count(Work.CUT) >= max_cuts
            return cleaner.poll() is not None or has_enough_cuts or is_disk_scarce(node)

        try:
            watch.probe_until(is_done, limit_s=CLEANING_LIMIT_S)
            seconds = time.monotonic() - began
            exit_code = cleaner.poll()
        finally:
            cleaner.kill()
            cleaner.wait()
        if is_disk_scarce(node):
            yield "the disk is nearly full, so the figures of cleaning are incomplete"
        if exit_code is None:
            subprocess.run([*command, "--cancel"], check=True, stdout=subprocess.DEVNULL)
        elif exit_code != 0:
            yield f"NOT MEASURED: wiber clean has failed: {output.read_text().strip()}"
            return
        watch.probe_for(MARGIN_S)
        outcome = "cancelled" if exit_code is None else "done"
        yield f"wiber clean, beside the sends: {outcome} after {seconds:,.1f} s; cuts: {watch.count(Work.CUT)}"
        yield f"the longest wait of a send during cleaning: {watch.waits()}"
        yield watch.wait_during(Work.CUT)
        yield f"the peak of memory during cleaning: {peak(watch.sends, usual_bytes)}"
        if sends := watch.during(Work.CUT):
            yield f"the peak of memory during {Work.CUT.value}: {peak(sends, usual_bytes)}"
