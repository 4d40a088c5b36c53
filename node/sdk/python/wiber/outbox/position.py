"""The requests with which the relay moves jobs from the outbox table to the cluster, without duplicates.

With each batch of jobs, the relay stores a *position*: a key in the cluster whose value lists the batch's rows.
A relay reads the position, removes those rows from the table, and selects the next rows. It then stores them
with a new position, but only if the old position is unchanged.

So a batch is stored only if it was selected after all earlier batches had left the table. None of this depends
on clocks or on the order of commits.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import NamedTuple

from ..connections.cluster import Cluster
from ..forms.errors import Denied, OutcomeUnknown, Refused, WiberError
from ..forms.message import RESULT_TTL, line, options_for_form, required
from ..forms.trailer import other_forms, warn_of_dropped_trailer

TOPIC = "wiber.outbox"
_DELAY = re.compile(r" --delay (\d+)")
#: The `seq` and the `token` of rows.
Listed = Sequence[tuple[int, str]]


class Row(NamedTuple):
    seq: int
    token: str
    queue: str
    job_id: str
    declaration: str
    #: The options of `PUBLISH`, and the further ones of `ENQUEUE`, each after a space.
    options: str
    terms: str
    body: bytes
    created_ms: int

    def is_sound(self) -> bool:
        """Returns whether the row encodes exactly one job in the line protocol. A row that was edited by hand can
        fail this check.
        """
        return bool(
            re.fullmatch(r"[0-9a-f]+ \S+ \S+", f"{self.token} {self.queue} {self.job_id}")
            and f"{self.declaration} ".startswith(f"QUEUE {self.queue} ")
            and "\n" not in self.declaration + self.options + self.terms
            and not isinstance(self.body, str)
        )

    def in_form(self, body: bytes) -> Row:
        """Returns the row with `body`, which differs from its own body only in the trailer."""
        return self._replace(options=options_for_form(self.options, bytes(self.body), body), body=body)

    def command(self) -> bytes:
        # Convert the delay to an absolute time, counted from the row's insertion. Every retry then sends the same time,
        # which the duplicate check requires.
        options = _DELAY.sub(lambda delay: f" --at {(self.created_ms + int(delay[1])) / 1000:.3f}", self.options)
        options += self.terms + ("" if f" --header {RESULT_TTL}=" in options else " --keep-result 0")
        return b"%b\n%b\n" % (f"ENQUEUE {self.queue} {len(self.body)} --id {self.job_id}{options}".encode(), self.body)


class Position:
    def __init__(self, cluster: Cluster, cluster_id: str, identity: str) -> None:
        self._cluster, self.cluster_id, self.identity = cluster, cluster_id, identity
        self._key, self._offset, self._has_topic = required(identity, "the identity of an outbox"), 0, False

    async def read(self) -> Listed:
        """Returns the rows that were last relayed to the cluster. The caller must take them out of the outbox
        before it selects the next rows.
        """
        records = (await self._cluster.ask(line("READ", TOPIC, key=self._key), cluster=self.cluster_id)).records
        if not (records or self._has_topic):
            await self._create_topic()
        self._offset, self._has_topic = records[-1].offset if records else 0, True
        return json.loads(records[-1].text)["rows"] if records else []

    async def _create_topic(self) -> None:
        """Creates the topic in which the relay remembers its last batch. The topic gets settings of its own,
        because otherwise the cluster's retention would apply and delete that record.
        """
        try:
            await self._cluster.ask(line("TOPIC", TOPIC, create=True, keep_per_key=1), cluster=self.cluster_id)
        except Denied as error:
            if (await self._cluster.ask(line("ORIGIN", TOPIC), reads=True)).words[2] == "-":
                raise WiberError(f"{error}; run `wiber topics create {TOPIC} --keep-per-key 1` once") from None
        except Refused as error:
            if error.code != "topic_exists":
                raise

    async def advance(self, rows: Sequence[Row]) -> None:
        """Stores the rows' jobs and the relay's new position in one atomic batch. The position lists these rows.

        If the batch is refused, the error's `index` is 0 for the position, 1 for the first row, and so on.

        The error is `key_mismatch` if another relay has moved the position first. Resending an already stored
        batch gives the same error, because the position has no message id that would reveal the duplicate.
        """
        value = json.dumps({"rows": [row[:2] for row in rows]}, separators=(",", ":")).encode()
        first = line("BATCH", len(rows) + 1) + line(
            "PUBLISH", TOPIC, len(value), key=self._key, expect_key=self._offset
        )
        try:
            answer = await self._cluster.ask(
                b"".join([first, value, b"\n", *(row.command() for row in rows)]),
                len(rows) + 2,
                needs=dict.fromkeys(f"{row.declaration}\n".encode() for row in rows),
                cluster=self.cluster_id,
                stores=True,
            )
        except OutcomeUnknown as error:
            if "id_expired" not in str(error):
                raise
            raise Refused("id_expired: the cluster cannot tell whether it has stored this numbered id") from None
        self._offset = int(answer.lines[1].split()[3])

    async def advance_in_other_form(self, row: Row, error: Refused) -> None:
        """Stores `row`, which was refused with `error`, in another form of its job, if that can help. Otherwise
        raises the last refusal.
        """
        forms = other_forms(bytes(row.body))
        if forms and error.code == "too_large":
            warn_of_dropped_trailer(f"a job of {row.queue}")
            forms = forms[-1:]
        for form in forms:
            if error.code not in ("id_conflict", "too_large"):
                break
            try:
                return await self.advance([row.in_form(form)])
            except Refused as other:
                error = other
        raise error

    async def is_duplicate(self, row: Row, error: Refused) -> bool:
        """Returns whether the refusal only means that the cluster has already stored this job."""
        if error.code != "id_conflict":
            return error.code == "already_stored"
        # If the job's id is the row's random token, no other row can have used that id. So the conflict is with this
        # same job: it was stored earlier, and then cancelled during its delay.
        if row.job_id == row.token:
            return True
        if not _DELAY.search(row.options):
            return False
        # Two identical delayed jobs get different due dates, so the cluster reports a conflict instead of a duplicate.
        # Fetch the existing job, and compare the data here.
        try:
            answer = await self._cluster.ask(line("JOB", row.queue, row.job_id), reads=True)
        except Refused as other:
            if other.code != "forbidden":
                raise
            return False
        text = (answer.document or {}).get("text")
        return text is not None and text.encode() in (bytes(row.body), *other_forms(bytes(row.body)))
