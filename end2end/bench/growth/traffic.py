"""The conversations and messages of the large chat. Wiber and PostgreSQL store them in the same order.

Each person has 20 conversations. The messages go to the conversations in rotation, so no two messages of a conversation
are close in the log. That is the worst case for memory, for the index and for reads.

A few conversations leave the rotation after their first message. Each gets a page of history within a chosen stretch of
the log, so that reads of old, new and spread messages can be compared.
"""

import itertools
import random
from collections.abc import Iterator, Sequence

LIST = 20
HISTORY = 50
BODY = "x" * 100
MIN_CONVERSATIONS = 1_000
MAX_READS = 30
# The timed sends go to this conversation, which is not part of the rotation.
PROBE_PEOPLE = ("probe1", "probe2")
PROBE_TOPIC = "dm:probe1:probe2"


def person(number: int) -> str:
    return f"user{number:07}"


def topics_of(conversations: int) -> list[str]:
    people = conversations * 2 // LIST
    pairs = (sorted((at % people, (at + 1 + at // people) % people)) for at in range(conversations))
    topics = [f"dm:{person(first)}:{person(second)}" for first, second in pairs]
    random.Random(1).shuffle(topics)
    return topics


class Traffic:
    """A conversation is a position in `topics`. A message is its position in the order of sending."""

    def __init__(self, conversations: int, sizes: Sequence[int]) -> None:
        self.conversations = conversations
        self.sizes = sizes
        self.topics = topics_of(conversations)
        self._reads = min(MAX_READS, sizes[0] // 2_000, max(1, conversations // 20 // len(sizes)))
        # The conversation of each message that is sent outside the rotation.
        self._placed: dict[int, int] = {}
        self._reserved = 0
        # Old and new messages lie equally far apart at every size, so only their age differs.
        width = sizes[0] // 10
        old = self._place(range(width))
        # For each size, the topics whose history is read, by the age of that history.
        self.histories = {
            size: {
                "spread over the log": self._place(range(size)),
                "all old": old,
                "all new": self._place(range(size - width, size)),
            }
            for size in sizes
        }

    def _place(self, stretch: range) -> list[str]:
        """Spreads a page of history for each of some conversations evenly over `stretch`. Returns their topics."""
        first = self._reserved
        self._reserved += self._reads
        count = self._reads * HISTORY
        for turn in range(count):
            message = stretch[(turn + 1) * len(stretch) // count - 1]
            while message in self._placed:
                message -= 1
            self._placed[message] = first + turn % self._reads
        return self.topics[first : self._reserved]

    def messages(self) -> Iterator[tuple[int, int]]:
        """Yields each message with its conversation, without end."""
        later_laps = itertools.chain.from_iterable(itertools.repeat(range(self._reserved, self.conversations)))
        rotation = itertools.chain(range(self.conversations), later_laps)
        for message in itertools.count():
            yield message, self._placed[message] if message in self._placed else next(rotation)

    def sender(self, message: int, conversation: int) -> str:
        """The two people of a conversation take turns with each lap of the rotation."""
        return self.topics[conversation].split(":")[1 + message // self.conversations % 2]

    def listers(self) -> list[str]:
        """Returns people who share no conversation, so that no list finds the messages of another list in a cache."""
        numbers = range(0, self.conversations * 2 // LIST - LIST, LIST // 2 + 1)
        return [person(number) for number in numbers[:MAX_READS]]
