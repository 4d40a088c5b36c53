"""Times sends to a node one by one, and relates their waits and the node's memory to its background work.

A wait is measured by the clock, and as the node's work: the most processor time that one of the threads on the send's
way has used during the send. A slow disk or a busy machine lengthens only the first.
"""

import os
import statistics
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from node import Node
from traffic import BODY, PROBE_PEOPLE, PROBE_TOPIC
from upkeep import Upkeep, Work

PROBE = f"PUBLISH {PROBE_TOPIC} {len(BODY)} --header sender={PROBE_PEOPLE[0]}\n{BODY}"
# With this pause between sends, the node does not count as busy, and does its background work at full speed.
PAUSE_S = 0.005
# Work begins before its first trace and ends after its last, so the sends this close to it count, too.
MARGIN_S = 1.0


class Send(NamedTuple):
    began: float
    ended: float
    work_ms: float
    # The peak of the node's resident memory since the previous send.
    peak_bytes: int

    @property
    def clock_ms(self) -> float:
        return (self.ended - self.began) * 1e3


def longest_wait(sends: Sequence[Send]) -> str:
    clock_ms = max(send.clock_ms for send in sends)
    work_ms = max(send.work_ms for send in sends)
    return f"{clock_ms:,.0f} ms by the clock, {work_ms:,.0f} ms of the node's work"


class Watch:
    """A series of timed sends. The node must not restart before `close`."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.sends: list[Send] = []
        self.upkeep = Upkeep(index=node.data / "index", log=node.nodes.log(0))
        self._schedstats = [os.open(thread / "schedstat", os.O_RDONLY) for thread in node.sending_threads()]
        self._earlier_pauses = node.metric("wiber_long_pauses_total")
        node.take_peak_bytes()

    def close(self) -> None:
        self.upkeep.close()
        for file in self._schedstats:
            os.close(file)

    def _work_ms(self) -> list[float]:
        return [int(os.pread(file, 100, 0).split()[0]) / 1e6 for file in self._schedstats]

    def send(self, commands: Sequence[str]) -> None:
        """Sends the commands together, and times them as one send."""
        before = self._work_ms()
        began = time.monotonic()
        try:
            self.node.line.ask_all(commands)
        except ConnectionError as error:
            self.node.repeat(commands, error)
        ended = time.monotonic()
        work_ms = max(later - earlier for earlier, later in zip(before, self._work_ms(), strict=True))
        self.sends.append(Send(began=began, ended=ended, work_ms=work_ms, peak_bytes=self.node.take_peak_bytes()))
        self.upkeep.poll()

    def probe_until(self, is_done: Callable[[], bool], *, limit_s: float) -> bool:
        """Sends single messages until `is_done`. Returns false if `limit_s` passes first."""
        deadline = time.monotonic() + limit_s
        while time.monotonic() < deadline:
            self.send([PROBE])
            if is_done():
                return True
            time.sleep(PAUSE_S)
        return False

    def probe_for(self, seconds: float) -> None:
        self.probe_until(lambda: False, limit_s=seconds)

    def count(self, work: Work) -> int:
        return len(self.upkeep.periods[work])

    def during(self, work: Work) -> list[Send]:
        periods = [(began - MARGIN_S, ended + MARGIN_S) for began, ended in self.upkeep.periods[work]]
        return [
            send for send in self.sends if any(send.began <= ended and began <= send.ended for began, ended in periods)
        ]

    def wait_during(self, work: Work) -> str:
        sends = self.during(work)
        figure = f"{longest_wait(sends)} ({self.count(work)} seen)" if sends else "none was seen"
        return f"the longest wait of a send during {work.value}: {figure}"

    def waits(self) -> str:
        """Describes all sends so far."""
        pauses = self.node.metric("wiber_long_pauses_total") - self._earlier_pauses
        usual_ms = statistics.median(send.clock_ms for send in self.sends)
        return (
            f"{longest_wait(self.sends)}; the median of {len(self.sends):,} sends is {usual_ms:.1f} ms; "
            f"the node counts {pauses:.0f} pauses above 20 ms"
        )
