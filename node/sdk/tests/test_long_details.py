"""Tests that long details arrive, also those that a release has stored. See `forms/trailer.py`."""

import asyncio
import functools
import os
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import stock
import wiber
from nodes import PATIENCE, wait_for
from releases import COMMITS, TODAY, python_library
from stock import CHILDREN, Item, Stock, by_id, unset
from wiber import outbox, testing
from wiber.forms.notices import warn_once
from wiber.forms.trailer import has_trailer
from wiber.messages import store

each_writer = pytest.mark.parametrize("version", [*COMMITS, "today"])
#: Runs `stock.py` on a version with some arguments, and returns what it has printed.
Run = Callable[..., str]


@pytest.fixture
def run(new_queue: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Run:
    def run(version: str, *words: str, **variables: str) -> str:
        library = TODAY if version == "today" else python_library(version, tmp_path_factory.getbasetemp())
        environment = {**os.environ, "PYTHONPATH": str(library), **variables}
        command = [sys.executable, stock.__file__, *words]
        return subprocess.check_output(command, env=environment, cwd=tmp_path, text=True, timeout=180).strip()

    return run


@each_writer
@pytest.mark.parametrize("kind", ["dict", "list"])
def test_a_repeated_job_or_signal_is_a_duplicate(version: str, kind: str, run: Run) -> None:
    assert run(version, "enqueue", kind) == "False"
    assert run("today", "enqueue", kind) == "True"


@each_writer
def test_a_repeated_row_of_an_outbox_is_a_duplicate(version: str, run: Run, new_queue: str) -> None:
    assert run(version, "relay", "dict") == "0"
    assert run("today", "relay", "dict") == "0"
    assert len(wiber.default_client().read(new_queue)) == 2


def test_other_data_is_still_a_conflict(new_queue: str) -> None:
    queue = wiber.Queue(new_queue)
    update = queue.task(stock.update.function)
    job = update.options(id="a").enqueue(by_id(500))
    job.signal("go", by_id(500))
    others = [update.options(id=id).message(by_id(500, seed=1)) for id in "bac"]
    with pytest.raises(wiber.Conflict, match="id_conflict a") as refused:
        queue.enqueue_many(others)
    assert refused.value.index == 1
    with pytest.raises(wiber.Refused, match="other data"):
        job.signal("go", by_id(500, seed=1))


@each_writer
def test_stored_jobs_and_steps_are_read(version: str, run: Run, new_queue: str) -> None:
    assert run(version, "begin", "dict") == ""
    queue = wiber.Queue(new_queue)
    parent = queue.job("monday")
    assert len(parent.steps()[0]["value"]) == 400
    assert parent.cancel()
    assert run(version, "enqueue", "dict") == "False"
    queue.task(stock.update.function, name="update")
    with wiber.Worker(queue):
        assert queue.job("alone").result(PATIENCE) == 400


@each_writer
def test_a_parent_goes_on_with_its_step_and_its_children(version: str, run: Run, new_queue: str) -> None:
    assert run(version, "begin", "dict") == ""
    assert (children := wiber.Queue(new_queue).job("monday").children("shops")) and children.total < 2 * CHILDREN
    assert run("today", "go_on", "dict") == str(CHILDREN)


@each_writer
def test_a_parent_goes_on_after_the_data_of_its_children_is_deleted(version: str, run: Run, new_queue: str) -> None:
    assert run(version, "begin", "dict", KEEP="0") == ""
    queue = wiber.Queue(new_queue)
    first = next(iter(queue.job("monday").children("shops") or ()))
    wait_for(
        "the deletion of a child's data", lambda: (record := queue.job(str(first.id)).get()) and not record["data"]
    )
    assert run("today", "go_on", "dict", KEEP="0") == str(CHILDREN)


def test_a_parent_that_lists_other_children_is_still_dead(run: Run) -> None:
    assert run("0.4.0", "begin", "dict") == ""
    assert "other children" in run("today", "go_on", "dict", SHIFT="1")


def test_the_details_of_a_large_dict_are_small_and_arrive() -> None:
    task = wiber.Queue("q").task(unset)
    items = by_id(3_000) | {"a/1:b": Item(count=1), "7": Item(count=1, reserved=0), "": Item(count=1)}
    message = task.message(items)
    assert len(message.body) < 1.4 * len(message.body.rstrip())
    job = testing.make_job(message.body, headers=message.headers)
    assert wiber.Worker(task.queue)(job) == 3_002


def test_a_large_dict_keeps_its_details_in_a_step_a_signal_and_a_result(new_queue: str) -> None:
    queue = wiber.Queue(new_queue, max_deliveries=1)

    @queue.task
    def flow() -> list[dict[str, Item]]:
        job = wiber.current_job()
        hint = dict[str, Item]
        return [job.step("fetch", lambda: by_id(5_000), returns=hint), job.wait("go", returns=hint) or {}]

    with wiber.Worker(queue):
        job = flow.enqueue()
        job.signal("go", by_id(2_000))
        assert list(map(unset, job.result(PATIENCE))) == [5_000, 2_000]


def test_a_value_that_fits_only_without_its_details_arrives_without_them(
    new_queue: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    queue = wiber.Queue(new_queue, max_deliveries=1)

    def padded(size: int) -> dict[str, Item]:
        """Returns a value whose JSON has a little less than `size` bytes."""
        return by_id(300) | {"x" * (size - 19_500): Item(count=1, reserved=1)}

    def keywords(stock: Stock) -> list[str]:
        raise AssertionError("the wrapper answers")

    large = padded(1 << 20)
    # The note of the call's keywords travels in a header, and must outlast the trailer.
    called = queue.task(functools.wraps(keywords)(lambda *args, **kwargs: list(kwargs)))

    @queue.task
    def flow() -> dict[str, Item]:
        job = wiber.current_job()

        def fill_the_commit() -> dict[str, Item]:
            queue.enqueue_many([called.message(padded(349_400))] * 3)
            return large

        assert job.step("fetch", fill_the_commit) == large
        assert job.wait("go", returns=dict[str, Item]) == padded(256 << 10)
        assert job.join("shops", [called.options(id="child").message(large)]).results() == [[]]
        return large

    connect: Callable[[], Any] = functools.partial(sqlite3.connect, tmp_path / "outbox.db")
    with wiber.Worker(queue), closing(connect()) as tx:
        job = flow.enqueue()
        job.signal("go", padded(256 << 10))
        assert job.result(PATIENCE) == large
        assert called.options(id="own").enqueue(large).result(PATIENCE) == []
        assert called.options(id="own").enqueue(large).duplicate
        assert len(queue.client.batch([called.message(padded(698_000))] * 3)) == 3
        outbox.create_table(tx)
        with tx:
            row = called.options(id="row", tx=tx).enqueue(large)
        with outbox.Relay(connect):
            assert row.result(PATIENCE) == []
    assert "has no room for its details" in caplog.text


@pytest.mark.parametrize("kind", ["dict", "list"])
def test_the_previous_release_repeats_a_job_in_the_same_form(kind: str, run: Run) -> None:
    assert run("today", "enqueue", kind) == "False"
    assert run("0.6.0", "enqueue", kind) == "True"


def test_a_job_that_is_too_large_leaves_its_neighbours_their_details(monkeypatch: pytest.MonkeyPatch) -> None:
    messages = [wiber.Queue("q").task(unset).message(by_id(count)) for count in (1_000, 2_000)]
    committed: list[wiber.Message] = []

    async def commit(_cluster: object, sent: list[wiber.Message], _refuses_duplicates: bool) -> list[store.Stored]:
        """Refuses the second job until it has shrunk, as a node with a small `max_message` does."""
        if sent[1].body == messages[1].body:
            error = wiber.Refused("too_large: the message is too large")
            error.index = 1
            raise error
        committed.extend(sent)
        return []

    monkeypatch.setattr(store, "_commit", commit)
    asyncio.run(store.store(Mock(), messages, refuses_duplicates=False))
    assert [has_trailer(job.body) for job in committed] == [True, False]
