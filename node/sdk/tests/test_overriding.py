"""Tests that the library calls the methods that a program overrides. `overriding.test.mts` tests the same for
TypeScript.
"""

import sys

import pytest
from conftest import Start

OVERRIDING = """
import contextlib, os, signal, wiber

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
wiber.run(worker := Worker(queue, handle))
worker.stop()
"""


@pytest.mark.usefixtures("new_queue")
def test_enqueue_run_and_stop_call_overridden_methods(start: Start) -> None:
    program = start(sys.executable, "-c", OVERRIDING)
    assert program.await_end() == 0
    assert program.said("") == ["batch", "middleware acme"] * 2 + ["[False, True]", "start", "job acme", "stop", "stop"]
