"""Finds the differences between the messages of two servers. "Theirs" is nats-server, and "ours" is Wiber."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from script import Fields

ABSENT = "(absent)"
# The value of `Difference.path` when the servers differ in the number of messages, their status or their error.
OUTCOME = "outcome"


@dataclass(frozen=True)
class Difference:
    """A value that differs between the two servers. `call` is the text of the call that preceded the difference."""

    call: str
    path: str
    theirs: object
    ours: object

    @property
    def kind(self) -> str:
        """A label for grouping similar differences: the call's verb, plus the path or the two outcomes."""
        verb = re.match(r"\$JS\.API(\.[A-Z]{2,})+|ack \S*|wait|[A-Z]{3,}", self.call)
        detail = f"{self.theirs} / {self.ours}" if self.path == OUTCOME else self.path
        detail = re.sub(r"(message, )+", "message, ", re.sub(r"q\d{6}|\b\d{1,2}\b", "N", detail))
        return f"{verb[0] if verb else 'publish'}: {detail}"

    @property
    def diverges(self) -> bool:
        """Whether the servers now hold different data. If so, later differences are only consequences of this
        difference.
        """
        if self.path != OUTCOME:
            return self.path.endswith(("reply", "state.messages", "state.last_seq", "num_ack_pending"))
        if re.match(r"ack (?!\+NXT)", self.call) and "message" not in f"{self.theirs} {self.ours}":
            return "advisory" in str(self.ours)
        refused = all(re.match(r"\d{3}|duplicate", str(side)) for side in (self.theirs, self.ours))
        return not refused and not re.match(r"\S*\.(GET|INFO|NAMES|LIST)\b", self.call)


def outcome(message: Fields) -> str:
    """Returns a message's error or status, or else a word for its type."""
    body = message.get("body")
    if isinstance(body, dict) and (error := body.get("error")):
        return f"{error.get('code')} {error.get('err_code')} {error.get('description')}"
    if isinstance(body, dict) and body.get("duplicate"):
        return "duplicate"
    if message.get("subject", "").startswith("$JS.EVENT."):
        return "advisory"
    return str(message.get("status", "message" if "reply" in message else "ok"))


def compare_values(call: str, path: str, theirs: object, ours: object) -> Iterator[Difference]:
    """Compares parsed JSON. Paths leave out the indexes of lists."""
    if theirs == ours:
        return
    if path.endswith(".metadata"):
        theirs, ours = ({} if side == ABSENT else side for side in (theirs, ours))
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in theirs | ours:
            yield from compare_values(call, f"{path}.{key}", theirs.get(key, ABSENT), ours.get(key, ABSENT))
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for pair in zip(theirs, ours, strict=True):
            yield from compare_values(call, path, *pair)
    else:
        yield Difference(call, path.removeprefix(".body").removeprefix("."), theirs, ours)


def compare(call: str, theirs: Mapping[str, list[Fields]], ours: Mapping[str, list[Fields]]) -> Iterator[Difference]:
    """Compares the messages of each subscription."""
    for sid in sorted({*theirs, *ours}):
        sides = theirs.get(sid, []), ours.get(sid, [])
        their_outcome, our_outcome = (", ".join(map(outcome, side)) or "nothing" for side in sides)
        if their_outcome == our_outcome:
            yield from compare_values(call, "", *sides)
        else:
            yield Difference(call, OUTCOME, their_outcome, our_outcome)
