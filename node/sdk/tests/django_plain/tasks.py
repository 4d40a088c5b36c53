import os

import wiber
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import connection

queue = wiber.Queue("plain", max_deliveries=1)


@queue.task
def query() -> str:
    """Returns a name for the object that has the connections to the cache."""
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    return str(vars(caches["default"]).setdefault("name", os.urandom(8).hex()))


@queue.task
async def async_query() -> str:
    return await sync_to_async(query)()


def count_caches() -> None:
    jobs = [task.options(tx=connection).enqueue() for task in (query, async_query) * 10]
    print(len({job.result(60) for job in jobs}))
