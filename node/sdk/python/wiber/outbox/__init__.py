"""Jobs that exist if, and only if, a transaction of PostgreSQL or SQLite commits.

`enqueue(…, tx=connection)` writes a row to the table `wiber_outbox`, and a `Relay` moves the rows to the
cluster.
"""

from .relay import Relay
from .table import Status, acreate_table, create_table, renew_identity, resume, schema, status

__all__ = ["Relay", "Status", "acreate_table", "create_table", "renew_identity", "resume", "schema", "status"]
