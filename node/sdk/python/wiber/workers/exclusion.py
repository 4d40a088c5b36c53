"""Queries the cluster about a running job's unique name and key. The queries are needed only in rare cases."""

from __future__ import annotations

from ..connections.cluster import Cluster, log
from ..forms.errors import WiberError
from ..forms.message import Record, line


async def excludes_others(cluster: Cluster, job: Record) -> bool:
    """Returns whether other jobs might be waiting for this job's unique name or key.

    If so, one of them can start as soon as the worker reports this job's outcome, and must not overlap with this
    job.
    """
    try:
        queues = (await cluster.ask(line("QUEUES", name=job.topic))).document if job.key else []
        if any(queue["order"] == "key" for queue in queues):
            return True
        command = line("JOB", job.topic, job.id, serial=2 * job.offset)
        record = (await cluster.ask(command, reads=True)).document or {}
        # If the job has no data, it was purged, and we can no longer see whether it had a unique name. To be safe,
        # assume that it had one.
        return bool(record.get("unique")) or record.get("base64", record.get("text")) is None
    except WiberError as error:
        log.debug("cannot find out whether other jobs wait for the job %s: %s", job.id, error)
        return True
