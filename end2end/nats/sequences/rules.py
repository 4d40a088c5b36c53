"""The deliberate differences. Each rule needs a table row in docs/nats.md with its name and its reason."""

import re
from dataclasses import dataclass
from pathlib import Path

from differences import OUTCOME, Difference

DOCS = Path(__file__).resolve().parents[3] / "docs" / "nats.md"


@dataclass(frozen=True)
class Rule:
    """Regular expressions that must each match the whole field of a `Difference`. Rules can share a name."""

    name: str
    path: str = OUTCOME
    call: str = ".*"
    theirs: str = ".*"
    ours: str = ".*"

    def allows(self, found: Difference) -> bool:
        pairs = (self.path, found.path), (self.call, found.call), (self.theirs, found.theirs), (self.ours, found.ours)
        return all(re.fullmatch(pattern, str(value), re.DOTALL) for pattern, value in pairs)


RULES = [
    Rule("about-the-server", path=r".*\.metadata\._nats\.(ver|level|req\.level)"),
    Rule("about-the-server", path=r"(consumers\.|streams\.)?cluster(\..*)?"),
    Rule("about-the-server", path=r"(limits|api)\..*", call=r"\$JS\.API\.INFO"),
    Rule(
        "refused-stream-setting",
        ours="500 10052 Wiber does not support (mirror|sources|placement|persist_mode|allow_msg_counter)",
    ),
    Rule(
        "refused-consumer-setting",
        ours=r"\d+ 10012 Wiber does not support "
        "(priority_groups|priority_policy|rate_limit_bps|sample_freq|the replay policy original)",
    ),
    Rule(
        "id-before-expectations",
        call="(?=.*Nats-Msg-Id).*Nats-Expected-.*",
        theirs="400 (10060|10070|10071) .*",
        ours="duplicate",
    ),
    Rule("json-error-wording", theirs="400 10025 invalid JSON.*", ours="400 10025 invalid JSON.*"),
    Rule(
        "json-error-wording", theirs="400 Bad Request - (json:|invalid char|unexpected end).*", ours="400 Bad Request.*"
    ),
]


def is_listed(difference: Difference) -> bool:
    return any(rule.allows(difference) for rule in RULES)


def undocumented() -> list[str]:
    """Returns the names of the rules that have no row."""
    rows = [line for line in DOCS.read_text().splitlines() if line.startswith("|")]
    return sorted({rule.name for rule in RULES if not any(f"`{rule.name}`" in row for row in rows)})
