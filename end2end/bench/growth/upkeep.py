"""Notices a node's background work from outside: by the changes in its index folder, and by its log lines.

The folder can have tens of thousands of files, so listing it after every send would delay the sends. This module reads
inotify(7) instead.
"""

import ctypes
import enum
import os
import select
import struct
import time
from collections.abc import Iterator
from pathlib import Path

IN_MODIFY = 0x2
IN_MOVED_FROM = 0x40
IN_MOVED_TO = 0x80
IN_DELETE = 0x200
EVENT = struct.Struct("iIII")
# The timed sends cause small files themselves, so only larger files show that the index is unfinished.
LARGE_FILE_BYTES = 256 << 10


class Work(enum.Enum):
    """The values name the work in the output."""

    CHECKPOINT = "a full checkpoint"
    MERGE = "a merge of the index"
    RETENTION = "retention of another topic"
    CUT = "a cut and its snapshot"
    REPAIR = "a repair"


class Upkeep:
    def __init__(self, index: Path, log: Path) -> None:
        # The start and the end of each finished piece of work, by `time.monotonic`.
        self.periods: dict[Work, list[tuple[float, float]]] = {work: [] for work in Work}
        # When a large file was last written.
        self.changed_at = time.monotonic()
        self._index = index
        # The time of the first write to each draft that is not renamed yet.
        self._drafts: dict[str, float] = {}
        self._newest_locator: tuple[float, float] | None = None
        self._cut_began: float | None = None
        self._unfinished_line = b""
        self._log = log.open("rb")
        self._log.seek(0, os.SEEK_END)
        libc = ctypes.CDLL(None, use_errno=True)
        self._inotify: int = libc.inotify_init1(os.O_CLOEXEC)
        mask = IN_MODIFY | IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE
        if self._inotify < 0 or libc.inotify_add_watch(self._inotify, bytes(index), mask) < 0:
            raise OSError(ctypes.get_errno(), f"cannot watch {index}")

    def close(self) -> None:
        os.close(self._inotify)
        self._log.close()

    def poll(self) -> None:
        """Records everything since the last call as if it happened now."""
        now = time.monotonic()
        *lines, self._unfinished_line = (self._unfinished_line + self._log.read()).split(b"\n")
        for line in lines:
            self._note_line(line, now)
        for mask, name in self._events():
            self._note_change(mask, name, now)
            if self._is_large(name):
                self.changed_at = now

    def _is_large(self, name: str) -> bool:
        try:
            return (self._index / name).stat().st_size >= LARGE_FILE_BYTES
        except FileNotFoundError:
            # A renamed file has another event with its new name.
            return False

    def _events(self) -> Iterator[tuple[int, str]]:
        while select.select([self._inotify], [], [], 0)[0]:
            events = os.read(self._inotify, 1 << 16)
            end = 0
            while end < len(events):
                _, mask, _, name_bytes = EVENT.unpack_from(events, end)
                end += EVENT.size + name_bytes
                yield mask, events[end - name_bytes : end].rstrip(b"\0").decode()

    def _note_line(self, line: bytes, now: float) -> None:
        if b"retention deletes records" in line:
            self.periods[Work.RETENTION].append((now, now))
        elif b"cleaning deletes the log" in line:
            self._cut_began = self._cut_began or now
        elif b" repaired " in line and b".part" in line:
            self.periods[Work.REPAIR].append((now, now))

    def _note_change(self, mask: int, name: str, now: float) -> None:
        if mask & IN_MODIFY:
            self._drafts.setdefault(name, now)
        elif mask & IN_MOVED_FROM:
            period = (self._drafts.pop(name, now), now)
            if name == "checkpoint.tmp":
                self.periods[Work.CHECKPOINT].append(period)
            elif name.endswith(".new.tmp"):
                self._newest_locator = period
        elif mask & IN_MOVED_TO and name == "cut":
            self.periods[Work.CUT].append((self._cut_began or now, now))
            self._cut_began = None
        elif mask & IN_DELETE and name.endswith(".locator") and self._newest_locator:
            # Only a merge deletes other locators after it has written its own.
            self.periods[Work.MERGE].append(self._newest_locator)
            self._newest_locator = None
