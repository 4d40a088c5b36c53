"""Sets up `manage.py wiber_work`: its workers and its relays."""

from __future__ import annotations

import functools
import sys
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.apps import apps
from django.conf import settings
from django.db import connections
from django.urls import get_resolver
from django.utils.module_loading import module_has_submodule

from .. import command
from ..jobs import middleware
from ..jobs.job import Job
from ..outbox import Relay
from ..workers.worker import Worker
from .options import HAS_TASKS, entries


class AfterHooks(middleware.Middleware):
    """Runs as the last hook of a dead job, and closes the connections that earlier hooks (plain or async) opened."""

    def on_dead(self, job: Job, error: BaseException) -> object:
        connections.close_all()
        return sync_to_async(connections.close_all)()


def _connect(alias: str) -> Any:
    connection: Any = connections.create_connection(alias)
    # Do not use the connection pool, because the relay would permanently hold one of its few connections.
    options = {name: value for name, value in connection.settings_dict["OPTIONS"].items() if name != "pool"}
    if connection.vendor == "postgresql":
        # Set timeouts. Without them, the relay would hang for many minutes if the database's primary disappears.
        options = {"connect_timeout": 5, "tcp_user_timeout": 10_000, "keepalives_idle": 5, **options}
    connection.settings_dict = {**connection.settings_dict, "OPTIONS": options}
    # Use a plain cursor even with `DEBUG`, where Django would otherwise log and keep each poll.
    connection.make_debug_cursor = connection.make_cursor
    return connection


def load(queues: str | None) -> list[Worker]:
    """Finds the tasks, declares the relays, and returns the workers. Each child process calls it, too."""
    if not apps.ready:
        django.setup()
    if getattr(settings, "ROOT_URLCONF", None):
        get_resolver().url_patterns  # noqa: B018 - It imports the views, and with them their tasks.
    modules = [
        f"{app.name}.tasks"
        for app in apps.get_app_configs()
        if app.module and module_has_submodule(app.module, "tasks")
    ]
    workers = command.load_modules([__name__, *modules])
    if HAS_TASKS:
        from .worker import with_django_tasks

        workers = with_django_tasks(workers, queues)
    if HAS_TASKS and not workers:
        sys.exit('wiber: there is no queue to work for; set TASKS = {"default": {"BACKEND": "wiber.django.Backend"}}')
    for alias, backend in {backend.outbox: backend for backend in entries() if backend.outbox}.items():
        Relay(functools.partial(_connect, alias), client=backend.client, keep=backend.outbox_keep)
    middleware.use(AfterHooks())
    connections.close_all()
    return workers
