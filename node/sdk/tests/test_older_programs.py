"""Tests that programs written for earlier versions either still work or get a warning. `older-programs.test.mts`
tests the same for TypeScript.
"""

import dataclasses
import functools
import inspect
import sys
import weakref
from collections.abc import Callable
from typing import Any

import pytest
import wiber
from conftest import Start
from nodes import Nodes, wait_for
from wiber import testing
from wiber.forms.chat import message_of
from wiber.forms.notices import warn_once

OVERRIDING = """
import contextlib, os, signal, wiber
from wiber.worker import run

class Client(wiber.Client):
    async def abatch(self, messages):
        print("batch")
        return await super().abatch(messages)

class Queue(wiber.Queue):
    def message(self, data=None, **options):
        return super().message(data, headers={"tenant": "acme"}, **options)

class Worker(wiber.Worker):
    def start(self):
        print("start")
        super().start()

    async def astop(self):
        await super().astop()
        print("stop")

class Around(wiber.Middleware):
    @contextlib.contextmanager
    def enqueue(self, job):
        yield
        print("middleware", job.headers["tenant"])

def handle(job):
    print("job", job.headers["tenant"])
    os.kill(os.getpid(), signal.SIGTERM)

wiber.use(Around())
queue = Queue(os.environ["QUEUE"], client=Client())
print([queue.enqueue(1, id="a").duplicate for _ in "12"])
run(worker := Worker(queue, handle))
worker.stop()
"""


@pytest.mark.usefixtures("new_queue")
def test_enqueue_run_and_stop_call_overridden_methods(start: Start) -> None:
    program = start(sys.executable, "-c", OVERRIDING)
    assert program.await_end() == 0
    assert program.said("") == ["batch", "middleware acme"] * 2 + ["[False, True]", "start", "job acme", "stop", "stop"]


def test_what_has_changed_warns(new_queue: str, shared_node: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    client, queue = wiber.default_client(), wiber.Queue(new_queue)
    queue.unschedule(new_queue)
    queue.schedule(new_queue, every=3600)
    client.get(f"results.{new_queue}", "id")
    published = client.publish(f"{new_queue}.log")
    assert not published.duplicate and not caplog.text

    wiber.Queue(f"{new_queue}.other").unschedule(new_queue)
    assert f"that of {new_queue} stays" in caplog.text and queue.schedules()
    assert len(dataclasses.astuple(published)) == 3 and "Published" in caplog.text
    client.read(f"results.{new_queue}")
    assert "lacks the results" in caplog.text
    wait_for("the node's warning", lambda: "lacks the results" in (shared_node.folder / "n0.log").read_text())


Function = Callable[..., Any]


def reads_a_literal(function: Function) -> Function:
    return functools.wraps(function)(lambda *args, **kwargs: (kwargs.get("tenant", "none"), function(*args, **kwargs)))


def reads_a_given_name(function: Function, name: str = "tenant") -> Function:
    return functools.wraps(function)(lambda *args, **kwargs: (kwargs.get(name, "none"), function(*args, **kwargs)))


def reads_a_parameter(function: Function) -> Function:
    return functools.wraps(function)(lambda *args, tenant="none": (tenant, function(*args)))


def reads_nothing(function: Function) -> Function:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def reads_both(function: Function) -> Function:
    return functools.wraps(function)(lambda *args, **kwargs: args[0] if args else kwargs["tenant"])


def binds(function: Function) -> Function:
    bind = inspect.signature(function).bind
    return functools.wraps(function)(lambda *args, **kwargs: bind(*args, **kwargs).arguments["tenant"])


@pytest.mark.parametrize(
    ("decorator", "misses"),
    [
        (reads_a_literal, True),
        (reads_a_given_name, True),
        (reads_a_parameter, True),
        (lambda function: reads_nothing(reads_a_literal(function)), True),
        (reads_nothing, False),
        (reads_both, False),
        (binds, False),
    ],
)
def test_a_decorator_that_misses_a_positional_argument_is_warned_of(
    decorator: Function, misses: bool, caplog: pytest.LogCaptureFixture
) -> None:
    def bill(tenant: str = "") -> None: ...

    def run(message: wiber.Message) -> None:
        wiber.Worker(task.queue)(testing.make_job({"tenant": "acme"}, headers=message.headers))

    warn_once.cache_clear()
    task = wiber.Queue("q").task(decorator(bill))
    run(task.message(tenant="acme"))
    assert not caplog.text
    run(task.message("acme"))
    assert ("looks for tenant among the keywords" in caplog.text) == misses


def test_the_search_for_a_missed_keyword_touches_no_proxy() -> None:
    proxy = weakref.proxy(set[int]())

    def function(tenant: str) -> None: ...

    task = wiber.Queue("q").task(functools.wraps(function)(lambda *args, **kwargs: proxy if kwargs else args))
    message = task.message("acme")
    assert wiber.Worker(task.queue)(testing.make_job({"tenant": "acme"}, headers=message.headers)) == ("acme",)


@pytest.mark.parametrize(("id", "deletes"), [("m-1", None), ("deleted:" + "5a" * 16, 1)])
def test_the_header_of_a_notice_alone_deletes_nothing(id: str, deletes: int | None) -> None:
    record = testing.make_job("ada: hello", queue="dm:ada:bob", id=id, headers={"wiber-deleted": "1"})
    assert message_of(record).deletes == deletes
