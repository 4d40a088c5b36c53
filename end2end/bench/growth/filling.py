"""Fills a node with the chat's messages and read markers."""

import collections
import itertools
import time
from collections.abc import Iterable, Iterator
from contextlib import closing

from node import Node
from traffic import BODY, Traffic
from upkeep import Work
from watch import Watch

BATCHES_IN_FLIGHT = 4
MESSAGES_PER_BATCH = 1_000
MESSAGES_PER_TIMED_SEND = 250
CONVERSATIONS_PER_MARK = 128
MARKS_PER_BATCH = 2
# Sends are timed for at most this many laps of the rotation, which bounds the wait for a checkpoint and a merge.
MAX_TIMED_LAPS = 4
# The node reports its longest pause of the last minute.
PAUSE_POLL_S = 30
MAX_SETTLING_S = 3_600


class Filler:
    def __init__(self, node: Node, traffic: Traffic) -> None:
        self.node = node
        self.traffic = traffic
        self.sent = 0
        self._commands = (
            f"PUBLISH {traffic.topics[conversation]} {len(BODY)} --id {message:036} "
            f"--header sender={traffic.sender(message, conversation)}\n{BODY}"
            for message, conversation in traffic.messages()
        )

    def fill(self, size: int) -> Iterator[str]:
        """Sends messages until there are `size`, marks them as read, and waits for the index. Yields the figures."""
        conversations = self.traffic.conversations
        if self.sent == 0:
            yield f"first messages: {self._send_quickly(until=conversations)}"
            yield f"memory with one message in each conversation: {self.node.memory()}"
        if (timed_from := size - MAX_TIMED_LAPS * conversations) > self.sent:
            yield f"further messages: {self._send_quickly(until=timed_from)}"
        yield from self._send_timed(until=size)
        if self.sent < size:
            yield f"last messages: {self._send_quickly(until=size)}"
        marks = self._pipeline(self._marks(offset=size), batch_size=MARKS_PER_BATCH, count=2 * conversations)
        yield f"read markers: {marks}"
        yield from self._settle()

    def _take(self, count: int) -> Iterator[str]:
        self.sent += count
        return itertools.islice(self._commands, count)

    def _marks(self, offset: int) -> Iterator[str]:
        for first in range(0, self.traffic.conversations, CONVERSATIONS_PER_MARK):
            topics = self.traffic.topics[first : first + CONVERSATIONS_PER_MARK]
            yield "MARK " + " ".join(f"{topic} {name} {offset}" for topic in topics for name in topic.split(":")[1:])

    def _send_quickly(self, until: int) -> str:
        count = until - self.sent
        return self._pipeline(self._take(count), batch_size=MESSAGES_PER_BATCH, count=count)

    def _pipeline(self, commands: Iterable[str], *, batch_size: int, count: int) -> str:
        """Sends the commands at full speed. Returns the cost of each of their `count` messages or markers."""
        began = polled = time.monotonic()
        node_before_us = self.node.processor_us()
        own_before_s = time.process_time()
        pauses_s = []
        unanswered: collections.deque[list[str]] = collections.deque()
        rest = iter(commands)
        while (batch := list(itertools.islice(rest, batch_size))) or unanswered:
            try:
                if batch:
                    unanswered.append(batch)
                    self.node.line.send_all(batch)
                if not batch or len(unanswered) == BATCHES_IN_FLIGHT:
                    self.node.line.await_answers(len(unanswered[0]))
                    unanswered.popleft()
            except ConnectionError as error:
                # The ids keep a repeated message from being stored twice.
                self.node.repeat(list(itertools.chain(*unanswered)), error)
                unanswered.clear()
            if time.monotonic() - polled > PAUSE_POLL_S:
                polled = time.monotonic()
                pauses_s.append(self.node.metric("wiber_longest_pause_seconds"))
        rate = count / (time.monotonic() - began)
        node_us = (self.node.processor_us() - node_before_us) / count
        own_us = (time.process_time() - own_before_s) * 1e6 / count
        pause = f"; the node's longest pause is {max(pauses_s) * 1e3:,.0f} ms" if pauses_s else ""
        return (
            f"{count:,} at {rate:,.0f} a second, each with {node_us:.0f} µs of the node's processor time "
            f"and {own_us:.1f} µs of the client's{pause}"
        )

    def _send_timed(self, until: int) -> Iterator[str]:
        """Times small batches for one lap of the rotation, and on until a checkpoint and a merge have happened.

        Only new messages cause that work. At full speed, a send would mostly wait for the other sends.
        """
        lap_end = self.sent + self.traffic.conversations
        with closing(Watch(self.node)) as watch:
            while self.sent < until:
                watch.send(list(self._take(min(MESSAGES_PER_TIMED_SEND, until - self.sent))))
                if self.sent >= lap_end and watch.count(Work.CHECKPOINT) and watch.count(Work.MERGE):
                    break
            yield f"the longest wait of a send of {MESSAGES_PER_TIMED_SEND} messages: {watch.waits()}"
            yield watch.wait_during(Work.CHECKPOINT)
            yield watch.wait_during(Work.MERGE)

    def _settle(self) -> Iterator[str]:
        """Times single sends while the node does the work that it has put off, until its index stops changing."""
        quiet_s = max(3, self.traffic.conversations / 100_000)
        began = time.monotonic()
        with closing(Watch(self.node)) as watch:
            upkeep = watch.upkeep
            if watch.probe_until(lambda: time.monotonic() - upkeep.changed_at > quiet_s, limit_s=MAX_SETTLING_S):
                yield f"the index is complete {upkeep.changed_at - began:.0f} s later"
            else:
                yield f"the index still changes after {MAX_SETTLING_S} s"
            yield f"the longest wait of a send meanwhile: {watch.waits()}"
            yield from (watch.wait_during(work) for work in (Work.CHECKPOINT, Work.MERGE) if watch.count(work))
