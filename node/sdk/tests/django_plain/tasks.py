import os

import wiber
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import connection

queue = wiber.Queue("plain", max_deliveries=1)


@queue.task
def query() -> str:
    """Runs a database query. Returns a random name that is stored on the cache backend object, so a test can tell
    whether two jobs used the same object.
    """
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    return str(vars(caches["default"]).setdefault("name", os.urandom(8).hex()))


@queue.task
async def async_query() -> str:
    return await sync_to_async(query)()


def count_caches() -> None:
    jobs = [task.options(tx=connection).enqueue() for task in (query, async_query) * 10]
    print(len({job.result(60) for job in jobs}))
