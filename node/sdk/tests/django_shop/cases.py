"""The producer side of the Django tests. Runs in Django's own Python environment, while a `wiber_work` process runs
the jobs.
"""

import asyncio
import json
import sys
from contextlib import closing
from datetime import timedelta
from typing import Any
from unittest import TestCase

import wiber
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from django.utils import timezone
from nodes import PATIENCE, wait_for
from wiber.django import Backend, work
from wiber.django.api import TaskResultDoesNotExist, task_backends

from . import tasks


def ended(result: Any) -> Any:
    wait_for("the task's end", lambda: result.refresh() or result.is_finished)
    return result


def job_of(result: Any) -> wiber.JobHandle[Any]:
    queue, id = result.id.split(":")
    return wiber.Queue(queue).job(id)


class Connections(TestCase):
    def test_each_kind_of_task_reaches_the_database_in_its_first_attempt(self) -> None:
        results = [task.enqueue() for task in (tasks.query, tasks.async_query) for _ in range(5)]
        jobs = [tasks.plain_query.options(tx=connection).enqueue() for _ in range(5)]
        jobs += [asyncio.run(tasks.plain_async_query.options(tx=connection).aenqueue()) for _ in range(5)]
        attempts = [ended(result).return_value for result in results] + [job.result(PATIENCE) for job in jobs]
        self.assertEqual(attempts, [1] * 20)


class Results(TestCase):
    def test_a_sleep_is_no_attempt_and_no_error(self) -> None:
        result = ended(tasks.parent.enqueue())
        self.assertEqual((result.errors, result.attempts, result.return_value), ([], 1, [1, 1, 1]))

    def test_a_task_exists_exactly_if_its_transaction_commits(self) -> None:
        with transaction.atomic():
            with transaction.atomic():
                dropped = tasks.query.enqueue()
                transaction.set_rollback(True)
            kept = tasks.query.using(priority=7).enqueue("ü", (1, 2))
            self.assertEqual(tasks.query.get_result(kept.id), kept)
        self.assertEqual(ended(kept).status, "SUCCESSFUL")
        self.assertRaises(TaskResultDoesNotExist, dropped.refresh)

    def test_a_result_has_its_attempts_and_errors(self) -> None:
        mended, dead = ended(tasks.flaky.enqueue(2)), ended(asyncio.run(tasks.flaky.aenqueue(failures=3)))
        self.assertEqual((mended.attempts, mended.return_value, dead.status), (3, [mended.id, 2], "FAILED"))
        self.assertEqual([error.exception_class for error in dead.errors], [json.JSONDecodeError] * 3)
        self.assertIn('json.loads("no JSON")', dead.errors[0].traceback)
        self.assertTrue(dead.enqueued_at <= dead.started_at <= dead.last_attempted_at <= dead.finished_at)

    def test_priority_and_run_after_reach_the_job(self) -> None:
        later = tasks.query.using(backend="direct", run_after=timezone.now() + timedelta(days=1))
        for priority, expected in {-100: -2, -50: -2, -49: -1, 0: 0, 1: 1, 49: 1, 50: 2}.items():
            result = later.using(priority=priority).enqueue()
            record = job_of(result).get()
            self.assertEqual(record and (record["priority"] or 0, record["state"]), (expected, "delayed"))
            self.assertEqual(later.get_result(result.id), result)
        job_of(result).cancel()
        self.assertIs(ended(result).errors[0].exception_class, wiber.JobCancelled)

    def test_a_refused_row_has_failed(self) -> None:
        self.assertIn("too_large", ended(tasks.query.enqueue("x" * 1_100_000)).errors[0].traceback)

    def test_a_running_task_can_be_cancelled(self) -> None:
        result = tasks.hang.enqueue()
        wait_for("its start", lambda: wiber.default_client().read("hanging"))
        self.assertEqual(tasks.hang.get_result(result.id).status, "RUNNING")
        self.assertTrue(job_of(result).cancel())

    def test_a_job_can_name_only_a_task(self) -> None:
        for name in "os.getpid", "this.s", "django_shop.missing.task", None:
            job = tasks.queue.enqueue({}, name=name)
            self.assertRaisesRegex(wiber.JobFailed, "has no task", job.result, PATIENCE)
            self.assertRaises(TaskResultDoesNotExist, task_backends["default"].get_result, f"default:{job.id}")
        self.assertNotIn("this", sys.modules)
        job = tasks.queue.enqueue("text", name=tasks.query.module_path)
        self.assertRaisesRegex(wiber.JobFailed, "InvalidData", job.result, PATIENCE)
        for id in "", "a b:c", "missing:1", "default:\n":
            self.assertRaises(TaskResultDoesNotExist, task_backends["default"].get_result, id)

    def test_wrong_options_are_refused(self) -> None:
        wrong = ("outbox", True), ("OUTBOX", "x"), ("CLIENT", "host"), ("QUEUES", {"default": {"speed": 1}})
        for name, value in wrong:
            self.assertRaises(ImproperlyConfigured, Backend, "default", {"OPTIONS": {name: value}})

    def test_an_option_outside_of_options_is_refused(self) -> None:
        self.assertRaisesRegex(ImproperlyConfigured, "OUTBOX belongs", Backend, "default", {"OUTBOX": True})

    def test_the_backends_of_one_outbox_agree_about_its_relay(self) -> None:
        for options, errors in (
            ({}, []),
            ({"OUTBOX_KEEP": 9}, ["wiber.E003"]),
            ({"CLIENT": wiber.Client()}, ["wiber.E003"]),
        ):
            other = Backend("other", {"OPTIONS": {"OUTBOX": True, **options}})
            self.assertEqual([error.id for error in other.check()], errors)

    def test_the_relay_has_timeouts_unless_the_settings_have_them(self) -> None:
        with closing(work._connect("default")) as own:
            own.ensure_connection()
            used = own.connection.info.get_parameters()
        self.assertEqual((used.get("tcp_user_timeout"), used["connect_timeout"]), ("10000", "60"))


class Processes(TestCase):
    def test_a_crash_is_an_error_of_its_attempt(self) -> None:
        self.assertEqual(
            [error.exception_class for error in ended(tasks.crash.enqueue()).errors], [wiber.JobCrashed] * 3
        )
