"""Queries the cluster about a running job's unique name and key. The queries are needed only in rare cases."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import unquote

from ..connections.cluster import Cluster, log
from ..forms.errors import WiberError
from ..forms.message import Message, Record, line
from ..forms.records import JobFields


async def _record_of(cluster: Cluster, job: Record) -> JobFields:
    return (await cluster.ask(line("JOB", job.topic, job.id, serial=2 * job.offset), reads=True)).document or {}


async def excludes_others(cluster: Cluster, job: Record) -> bool:
    """Returns whether other jobs might be waiting for this job's unique name or key.

    If so, one of them can start as soon as the worker reports this job's outcome, and must not overlap with this
    job.
    """
    try:
        queues = (await cluster.ask(line("QUEUES", name=job.topic))).document if job.key else []
        if any(queue["order"] == "key" for queue in queues):
            return True
        if not await cluster.has_records():
            return False
        record = await _record_of(cluster, job)
        # If the job has no data, it was purged, and we can no longer see whether it had a unique name. To be safe,
        # assume that it had one.
        return bool(record.get("unique")) or record.get("base64", record.get("text")) is None
    except WiberError as error:
        log.debug("cannot find out whether other jobs wait for the job %s: %s", job.id, error)
        return True


async def warn_of_dropped_successor(cluster: Cluster, job: Record, title: str, messages: Sequence[Message]) -> None:
    """Warns if a step enqueues a new job with the unique name of the running job. Log format 5 drops the new job as
    a duplicate.
    """
    own = [of.terms for of in messages if of.topic == job.topic and b" --on-duplicate " not in of.terms]
    names = [unquote(terms.split()[1]) for terms in own if terms.startswith(b" --unique ")]
    try:
        is_older = names and (await cluster.ask(b"FORMAT\n", reads=True)).words[2] == "5"
        if is_older and (await _record_of(cluster, job)).get("unique") in names:
            advice = 'run `wiber switch-format`, or add on_duplicate="replace"'
            log.warning("%s leaves out a job with its own unique name, as log format 5 does; %s", title, advice)
    except WiberError as error:
        log.warning("%s cannot check whether it leaves out a job with its own unique name: %s", title, error)
