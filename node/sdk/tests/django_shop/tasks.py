import asyncio
import json
import os
from typing import Any

import wiber
from asgiref.sync import sync_to_async
from django.db import connection
from django.dispatch import receiver
from wiber.django import message
from wiber.django.api import base, signals

queue, task = wiber.Queue("default"), base.task


def say(text: str) -> None:
    os.write(1, f"{text}\n".encode())


def attempt_after_query() -> int:
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    return wiber.current_job().attempt


@task
def query(*args: object) -> int:
    return attempt_after_query()


@task(queue_name="other")
async def async_query() -> int:
    return await sync_to_async(attempt_after_query)()


@queue.task
def plain_query() -> int:
    return attempt_after_query()


@queue.task
async def plain_async_query() -> int:
    return await sync_to_async(attempt_after_query)()


@task(takes_context=True)
def flaky(context: Any, failures: int) -> list[object]:
    if context.attempt <= failures:
        json.loads("no JSON")
    return [context.task_result.id, len(context.task_result.errors)]


@task
async def hang() -> None:
    try:
        await wiber.default_client().apublish("hanging", "begun")
        await asyncio.Event().wait()
    finally:
        say("stopped")


@task
async def parent() -> list[object]:
    job = wiber.current_job()
    first = await job.astep("query", sync_to_async(attempt_after_query))
    return [first, *await (await job.ajoin("parts", [message(query, 1), message(async_query)])).aresults()]


@task
def crash() -> None:
    os._exit(1)


@receiver(signals.task_finished)
def on_finished(task_result: Any, **_: object) -> None:
    say(f"finished {task_result.task.name} {task_result.status} {len(task_result.errors)}")
