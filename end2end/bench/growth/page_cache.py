"""Removes the files of one folder from the page cache, and times reads with and without that cache."""

import os
import statistics
import time
from collections.abc import Callable, Sequence
from pathlib import Path


def evict(folder: Path, *, flush: bool) -> None:
    """The kernel keeps unwritten pages, unless `flush` writes them first."""
    for parent, _, names in os.walk(folder):
        for name in names:
            try:
                file = os.open(os.path.join(parent, name), os.O_RDONLY)
            except FileNotFoundError:
                # The running server has deleted the file, so none of its pages can be read again.
                continue
            if flush:
                os.fsync(file)
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            os.close(file)


def time_reads(folder: Path, read: Callable[[str], None], names: Sequence[str]) -> str:
    """Times `read` for each name: first with an empty page cache, and then with all its pages cached."""

    def milliseconds(name: str) -> float:
        began = time.monotonic()
        read(name)
        return (time.monotonic() - began) * 1e3

    cold = []
    for name in names:
        evict(folder, flush=False)
        cold.append(milliseconds(name))
    for name in names:
        read(name)
    warm = [milliseconds(name) for name in names]
    return (
        f"{statistics.median(cold):.2f} ms from the disk (median of {len(cold)}, at most {max(cold):.1f} ms), "
        f"{statistics.median(warm):.2f} ms from the caches"
    )
