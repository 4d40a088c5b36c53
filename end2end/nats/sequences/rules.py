"""The deliberate differences between Wiber and nats-server. Each rule needs a table row in docs/reference/nats.md
with its name and its reason.
"""

import operator
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from differences import OUTCOME, Difference

DOCS = Path(__file__).resolve().parents[3] / "docs/reference/nats.md"


@dataclass(frozen=True)
class Rule:
    """A rule that allows a difference. `path`, `call`, `theirs` and `ours` are regular expressions, and each must
    fully match the same field of the `Difference`. Several rules can share a name.
    """

    name: str
    path: str = OUTCOME
    call: str = ".*"
    theirs: str = ".*"
    ours: str = ".*"
    # The rule applies only if this regular expression matches somewhere in the transcript of the earlier calls.
    after: str = ""
    # An extra condition for the rule to apply. It is called with the values from nats-server and from Wiber.
    holds: Callable[[Any, Any], bool] = lambda _theirs, _ours: True

    def allows(self, found: Difference, transcript: list[str]) -> bool:
        pairs = (self.path, found.path), (self.call, found.call), (self.theirs, found.theirs), (self.ours, found.ours)
        matches = all(re.fullmatch(pattern, str(value), re.DOTALL) for pattern, value in pairs)
        matches = matches and re.search(self.after, "\n".join(transcript)) is not None
        return matches and self.holds(found.theirs, found.ours)


def adds_404(theirs: str, ours: str) -> bool:
    return ours != theirs and (re.sub("(, )?404 No Messages", "", ours) or "nothing") == theirs


ERROR = r"[45]\d\d .*"
PURGE = r".*\.PURGE\..*"
DELETION = r"(.*\.PURGE\.|.*Nats-Rollup).*"
EMPTY_VALUE = r'.*(": (null|""|0|false)[,}].*|\| \[\]|"max_msg_size": 2147483648.*)'
RESET = r".*\.RESET\..*"
FILTERED = r"(?=.*\.CREATE\..*filter_subject)"
FLOOR = r"(consumers\.)?ack_floor\."
POLICY_ALL = '"ack_policy": "all"'
ONE_ATTEMPT = '"max_deliver": 1'
ADVISORIES = "advisory(, advisory)*"

RULES = [
    Rule("about-the-server", path=r".*\.metadata\._nats\.(ver|level)"),
    Rule("about-the-server", path=r"(consumers\.|streams\.)?cluster(\..*)?"),
    Rule("about-the-server", path=r"(streams\.)?state\.bytes", after='"storage": "memory"', holds=operator.lt),
    Rule("about-the-server", path=r"(limits|api)\..*", call=r"\$JS\.API\.INFO"),
    Rule(
        "refused-stream-setting",
        ours="500 10052 Wiber does not support (mirror|sources|placement|persist_mode|allow_msg_counter)",
    ),
    Rule("refused-stream-setting", call=r".*\.UPDATE\..*", ours=".* but does have mirror direct"),
    Rule("refused-consumer-setting", ours=r"\d+ 10012 Wiber does not support (priority_\w+|rate_limit_bps)"),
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
    Rule("empty-values", call=EMPTY_VALUE, theirs="400 10025 invalid JSON.*"),
    Rule("empty-values", call='.*"opt_start_time": "".*', theirs="nothing", ours="message.*"),
    Rule("empty-values", theirs="400 10058 .*", ours="ok", after=r'"sources": \[\]'),
    Rule("empty-values", path=r".*config\.pause_until", theirs="0001-01-01T00:00:00Z"),
    Rule("lenient", path="Nats-Subject", call=r"ack \+NXT.*"),
    Rule("lenient", theirs="400 10094 .* optional filter subject is not set|400 10018 .*"),
    Rule("lenient", call='(?!.*"expires": [1-9]).*', theirs="400 Bad Request - heartbeat value too large"),
    Rule("lenient", call="ack .*", theirs="503|nothing", ours="ok"),
    Rule("lenient", call=r"ack \+NXT.*", theirs="503"),
    Rule("lenient", theirs="(-ERR '(no responders requires headers support|invalid client protocol)', )?closed"),
    Rule("lenient", theirs="-ERR 'Invalid Publish Subject'", ours="nothing"),
    Rule("not-ignored", call="ack .*", theirs="ok|503", ours="400 Bad Request - unknown acknowledgement"),
    Rule("not-ignored", call=r".*\| text", ours="400 10025 invalid JSON.*"),
    Rule("not-ignored", call='.*"unknown".*', ours="408 Malformed Request|400 10025 invalid JSON: unknown field.*"),
    Rule("not-ignored", after='"max_bytes": 100', theirs="ok", ours="503 10077 maximum bytes exceeded"),
    Rule("first-error", theirs="400 1007[01] .*|duplicate", ours=r"\d+ (10111|1016[456]|10193) .*"),
    Rule("first-error", call=r".*\.UPDATE\..*", theirs="404 10059 .*|500 10052 stream name is required.*", ours=ERROR),
    Rule("first-error", call=r".*\.MSG\.DELETE\..*", theirs="500 10057 no message found", ours="400 100[04]3 .*"),
    Rule("first-error", theirs="408 Malformed Request", ours="408 Empty Request"),
    Rule("first-error", theirs="404 No Messages", ours="409 Exceeded MaxWaiting", after='"max_waiting": 1'),
    Rule("first-error", theirs="409 Consumer is push based", ours="400 Bad Request - invalid JSON.*"),
    Rule("first-error", theirs="400 10201 .*", ours="400 10164 .*"),
    Rule("rollup-in-full-stream", call=".*Nats-Rollup.*", theirs="503 10077 .*", ours="ok"),
    Rule("purge-beyond-the-end", path=r"state\.(first|last)_seq", call=PURGE + '"seq".*', holds=operator.gt),
    Rule("purge-beyond-the-end", path=r"state\.first_seq", theirs="1", ours="0"),
    Rule("pulls-do-not-stall", holds=adds_404),
    Rule("pulls-do-not-stall", theirs="408 Requests Pending|409 Exceeded MaxWaiting", ours="404 No Messages"),
    Rule("pulls-do-not-stall", call=r".*\.PAUSE\..*", after="deliver_subject", theirs="nothing", ours="message.*"),
    Rule("pulls-do-not-stall", call=FILTERED + ".*", after="filter_subject", theirs="nothing", ours="message.*"),
    Rule("pulls-do-not-stall", call=DELETION, theirs="nothing", ours="message.*"),
    Rule("positions", path=r"(consumers\.)?ack_floor\.last_active"),
    Rule("positions", path=r"consumers\.(delivered|ack_floor)\.stream_seq", call=DELETION, holds=operator.gt),
    Rule("positions", path=r".*\.stream_seq", call=FILTERED + '.*"deliver_policy": "last".*', theirs="0"),
    Rule("positions", path=FLOOR + "consumer_seq", call=PURGE + '"filter".*'),
    Rule("positions", path=FLOOR + "consumer_seq", call="ack .*", after=POLICY_ALL, holds=operator.lt),
    Rule(
        "positions",
        path=FLOOR + r"\w+_seq|consumers\.num_redelivered",
        call="(wait|ack -NAK).*",
        after=ONE_ATTEMPT,
        holds=operator.lt,
    ),
    Rule("positions", path=r".*(stream|reset)_seq", call=RESET, after="filter_subject", holds=operator.gt),
    Rule("only-what-was-acknowledged", path=r"state\..*", call="ack .*", after=RESET + '"seq": [1-9]'),
    Rule("only-what-was-acknowledged", path=r"consumers\..*", call=r".*\.MSG\.DELETE\..*", after=POLICY_ALL),
    Rule("advisories", call="ack -NAK.*", theirs="nothing", ours="advisory", after='"max_deliver": [1-9]'),
    Rule("advisories", call=r"(ack \+NXT|.*\.MSG\.NEXT).*", theirs="advisory", ours="nothing", after='"interest"'),
    Rule("advisories", call=r"ack \+TERM.*", theirs="advisory", ours="nothing"),
    Rule("advisories", call=DELETION, theirs=f"nothing|{ADVISORIES}", ours=f"nothing|{ADVISORIES}"),
    Rule("advisories", path="consumer_seq|deliveries", holds=operator.lt),
]


def is_listed(difference: Difference, transcript: list[str]) -> bool:
    return any(rule.allows(difference, transcript) for rule in RULES)


def undocumented() -> list[str]:
    """Returns the names of the rules that have no table row in docs/reference/nats.md."""
    rows = [line for line in DOCS.read_text().splitlines() if line.startswith("|")]
    return sorted({rule.name for rule in RULES if not any(f"`{rule.name}`" in row for row in rows)})
