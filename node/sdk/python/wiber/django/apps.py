"""Manages Django's connections around each job attempt the way Django does around a request. Also creates the
outbox's tables for tests.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.apps import AppConfig
from django.core import checks
from django.core.cache import caches, close_caches
from django.db import close_old_connections, connections, reset_queries, router
from django.db.migrations.loader import MigrationLoader
from django.db.models.signals import post_migrate

from ..jobs import middleware
from ..jobs.job import Job
from ..jobs.outbox.drivers import NOW_MS
from ..outbox import create_table
from .options import HAS_TASKS, entries


class Connections(middleware.Middleware):
    def __init__(self) -> None:
        #: The caches of ended attempts, by their aliases. There are at most as many sets as attempts have run at once.
        self._spare: list[dict[str, Any]] = []

    @contextmanager
    def _lent_caches(self) -> Iterator[None]:
        """Reuses cache connections across attempts.

        Django keeps its caches in context variables, and each attempt gets a fresh context. Without this, each
        attempt would connect again.
        """
        try:
            lent = self._spare.pop()
        except IndexError:
            lent = {}
        made = vars(caches)["_connections"]
        for alias, cache in lent.items():
            caches[alias] = cache
        try:
            yield
        except Exception:
            # Close the caches, because a broken connection may have caused the error.
            close_caches()
            raise
        finally:
            self._spare.append({alias: caches[alias] for alias in caches if hasattr(made, alias)})

    def attempt(self, job: Job) -> Iterator[None]:
        reset_queries()
        close_old_connections()
        try:
            with self._lent_caches():
                yield
        finally:
            close_old_connections()

    async def aattempt(self, job: Job) -> AsyncIterator[None]:
        # Run the attempt's queries in a dedicated thread, as ASGI does for a request. The thread ends with the attempt.
        async with ThreadSensitiveContext():
            try:
                with self._lent_caches():
                    yield
            finally:
                await sync_to_async(connections.close_all)()


def _create_outbox(using: str, **_: object) -> None:
    """Creates the outbox's tables for tests. With `pytest --no-migrations`, Django creates only the tables of
    models.
    """
    is_unmigrated = MigrationLoader.migrations_module("wiber")[0] is None
    if is_unmigrated and connections[using].vendor in NOW_MS and router.allow_migrate(using, "wiber"):
        create_table(connections[using])


class WiberConfig(AppConfig):
    name, label = "wiber.django", "wiber"

    def ready(self) -> None:
        post_migrate.connect(_create_outbox, sender=self)
        if not HAS_TASKS:
            checks.register(lambda app_configs, **_: [problem for entry in entries() for problem in entry.check()])
        middleware.use(Connections())
        # Move this middleware to the outermost position, because the application's middleware may use the database.
        middleware.used = middleware.used[-1], *middleware.used[:-1]
