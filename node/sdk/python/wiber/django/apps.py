"""Makes every attempt of a job treat Django's connections as a request does."""

from collections.abc import AsyncIterator, Iterator

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.apps import AppConfig
from django.core.cache import close_caches
from django.db import close_old_connections, connections, reset_queries

from .. import middleware
from ..job import Job


class Connections(middleware.Middleware):
    def attempt(self, job: Job) -> Iterator[None]:
        reset_queries()
        close_old_connections()
        try:
            yield
        finally:
            close_old_connections()
            close_caches()

    async def aattempt(self, job: Job) -> AsyncIterator[None]:
        # As under ASGI, the queries get a thread of their own, which ends with the attempt.
        async with ThreadSensitiveContext():
            try:
                yield
            finally:
                await sync_to_async(connections.close_all)()
                await sync_to_async(close_caches)()


class WiberConfig(AppConfig):
    name, label = "wiber.django", "wiber"

    def ready(self) -> None:
        middleware.use(Connections())
        # It goes outermost, because the application's middleware may use the database.
        middleware.used = middleware.used[-1], *middleware.used[:-1]
