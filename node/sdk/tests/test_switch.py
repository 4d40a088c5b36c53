"""Programs in Python and TypeScript that run through the switch to log format 5."""

import functools
import sys

import pytest
from conftest import Start
from nodes import SDK, Nodes, wait_for

PROGRAMS = {"python": [sys.executable, f"{SDK}/tests/switch.py"], "typescript": ["node", f"{SDK}/build/switch.mjs"]}


@pytest.fixture(params=PROGRAMS)
def run(request: pytest.FixtureRequest, nodes: Nodes, start: Start) -> Start:
    with pytest.MonkeyPatch.context() as pinned:
        pinned.setenv("WIBER_MAX_LOG_FORMAT", "4")
        nodes.start()
    nodes.ask("QUEUE q")
    nodes.kill()
    nodes.start()
    return functools.partial(start, *PROGRAMS[request.param], WIBER_ADDR=nodes.addresses)


def test_a_finish_waits_for_the_switch(nodes: Nodes, run: Start) -> None:
    nodes.ask("PUBLISH q 1 --id a\nx")
    worker = run("work")
    warning = wait_for("a warning", lambda: [line for line in worker.said("") if "the job a" in line])[0]
    assert "waits: needs_upgrade" in warning
    nodes.switch_format()
    wait_for("the job is done in its only attempt", lambda: nodes.jobs("q")["counts"]["done"])
    assert len(nodes.records("next")) == 1


def test_a_handle_from_before_the_switch_spares_a_newer_job_of_its_id(nodes: Nodes, run: Start) -> None:
    producer = run("cancel")
    producer.await_line("ready")
    nodes.switch_format()
    for command in "TOPIC q --delete", "QUEUE q", "ENQUEUE q 1 --id b\nx", "ENQUEUE q 1 --id a\nx", "PUB go x":
        nodes.ask(command)
    assert (producer.await_line("cancelled"), nodes.jobs("q")["counts"]["waiting"]) == ("false", 2)


def test_a_worker_declares_its_schedule_when_it_joins_after_the_switch(nodes: Nodes, run: Start) -> None:
    run("work")
    wait_for("the worker", lambda: '"workers":1' in nodes.ask("QUEUES")[0])
    nodes.switch_format()
    nodes.kill()
    nodes.start()
    wait_for("the schedule", lambda: '"declared":true' in nodes.ask("SCHEDULES --queue q")[0])
    assert nodes.ask("SCHEDULES")[0].count("@yearly") == 1
