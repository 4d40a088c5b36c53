"""Creates the outbox's tables, even if the outbox is turned off. The migration would not run again when someone
turns the outbox on later.
"""

from typing import Any

from django.db import migrations

from wiber.jobs.outbox.drivers import NOW_MS
from wiber.outbox import schema


def create(apps: Any, editor: Any) -> None:
    if editor.connection.vendor in NOW_MS:
        for statement in schema(editor.connection.vendor):
            editor.execute(statement, None)


def drop(apps: Any, editor: Any) -> None:
    if editor.connection.vendor in NOW_MS:
        for table in "wiber_outbox", "wiber_outbox_state":
            editor.execute(f"drop table if exists {table}")


class Migration(migrations.Migration):
    operations = (migrations.RunPython(create, drop),)
