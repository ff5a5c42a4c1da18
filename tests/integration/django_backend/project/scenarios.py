"""Tests the task backend from inside a Django project, while a worker with one slot runs."""

import asyncio
import contextlib
import dataclasses
import sys
import unittest
import uuid
from datetime import timedelta
from pathlib import Path

import django
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import transaction
from django.http import QueryDict
from django.test import TestCase, override_settings
from django.utils import timezone
from shop import elsewhere, tasks

import taskq
from taskq.contrib.django import Backend
from taskq.contrib.django.framework import InvalidTask, TaskResultDoesNotExist, signals
from tests.waiting import until

django.setup()
backend = tasks.echo.get_backend()
unserved = tasks.echo.using(queue_name="unserved")


def finished(result):
    until(lambda: result.is_finished or result.refresh(), within_secs=40)
    return result


def heard(result):
    """The signals of a task. `task_finished` follows when the outcome is stored."""
    path = Path(f"{result.id}.signals")
    until(lambda: not path.read_text().endswith("RUNNING "), within_secs=40)
    return path.read_text().split()


def exists(result):
    with contextlib.suppress(TaskResultDoesNotExist):
        return bool(backend.get_result(result.id))
    return False


def test_a_result_tells_all_of_its_task():
    made = tasks.echo.using(priority=7).enqueue("ä", (1, 2), task={3: None})
    assert (made.status, made.attempts, made.started_at) == ("READY", 0, None)
    result = tasks.echo.get_result(finished(made).id)
    assert result.return_value == [["ä", [1, 2]], {"task": {3: None}}]
    assert [result.args, result.kwargs] == result.return_value
    assert result.task == tasks.echo.using(priority=7)
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert (result.attempts, result.errors) == (1, [])
    assert heard(result) == ["RUNNING", "SUCCESSFUL"]


def test_a_form_with_a_repeated_key_is_refused():
    with pytest.raises(TypeError, match="several values"):
        tasks.echo.enqueue(QueryDict("item=tea&item=jam"))


def test_coroutines():
    result = finished(asyncio.run(tasks.halve.aenqueue(3)))
    assert asyncio.run(tasks.halve.aget_result(result.id)).return_value == 1.5
    assert heard(result) == ["RUNNING", "SUCCESSFUL"]
    assert heard(finished(tasks.halve.enqueue("x"))) == ["RUNNING", "FAILED"]


@pytest.mark.parametrize(
    ("task", "args", "kind"),
    [
        (tasks.order, ["tea"], tasks.OutOfStock),
        (tasks.order, [], TypeError),
        (tasks.return_an_id, [], TypeError),
        (tasks.decline_in_a_group, [], ExceptionGroup),
        (tasks.return_too_much, [], taskq.TaskFailed),
        (tasks.crash, [], taskq.TaskFailed),
        (tasks.crash_at_most_once, [], taskq.TaskFailed),
        # This task is enqueued as it was before its decorator had the option.
        (dataclasses.replace(tasks.crash_at_most_once, at_most_once=None), [], taskq.TaskFailed),
    ],
)
def test_a_failure_has_its_class_and_is_not_retried(task, args, kind):
    result = task.get_result(finished(task.enqueue(*args)).id)
    assert (result.status, result.attempts, result.args) == ("FAILED", 1, args)
    assert [error.exception_class for error in result.errors] == [kind]
    assert heard(result) == ["RUNNING", "FAILED"]


def test_a_task_that_is_retried_finishes_once():
    lucky = finished(tasks.succeed_at.enqueue(3))
    unlucky = finished(tasks.succeed_at.enqueue(4))
    assert lucky.return_value == [lucky.id, "RUNNING", 2]
    (found,) = backend.client.search(tag="attempt:3")
    assert str(found.id) == lucky.id
    assert found.state.name == "COMPLETED"
    assert found.payload is not None
    assert heard(lucky) == ["RUNNING"] * 3 + ["SUCCESSFUL"]
    assert heard(unlucky) == ["RUNNING"] * 3 + ["FAILED"]
    assert [error.exception_class for error in unlucky.errors] == [KeyError] * 3


def test_priorities():
    for priority in (0, -100, 100, 1):
        tasks.echo.using(queue_name="ordered", priority=priority).enqueue()
    found = backend.client.tasks(queue="ordered")
    assert [task.priority for task in found] == [150, 50, 250, 151]


@pytest.mark.parametrize("zones", [True, False])
def test_run_after_and_cancel(zones):
    with override_settings(USE_TZ=zones):
        moment = timezone.now() + timedelta(hours=1)
        result = backend.get_result(tasks.echo.using(run_after=moment).enqueue().id)
        assert (result.status, result.task.run_after) == ("READY", moment)
        assert timezone.is_aware(result.enqueued_at) is zones
    assert abs(backend.client.status(result.id).due_at.timestamp() - moment.timestamp()) < 60
    backend.client.cancel(result.id)
    assert finished(result).errors[0].exception_class is taskq.TaskCancelled


def test_a_task_that_exceeds_its_total_timeout_fails():
    result = finished(tasks.hurry.enqueue())
    assert result.errors[0].exception_class is taskq.TaskFailed
    assert "total_timeout of 50 ms ran out" in result.errors[0].traceback


def test_large_arguments():
    text = "x" * 600_000
    assert backend.get_result(unserved.enqueue(text).id).args == [text]
    assert finished(tasks.echo.enqueue(text)).return_value == [[text], {}]


def test_arguments_do_not_take_the_room_of_the_return_value():
    assert len(finished(tasks.repeat.enqueue("x" * 60_000, 17)).return_value) == 1_020_000


def test_too_large_arguments_are_refused_before_the_commit():
    with transaction.atomic():
        with pytest.raises(taskq.InvalidRequest, match="payload_size_max"):
            unserved.enqueue("x" * 4_000_000)
        later = unserved.enqueue()
    assert exists(later)


def test_a_block_that_is_left_open_ends_with_its_run():
    (error,) = finished(tasks.leave_a_block_open.enqueue()).errors
    assert "left an atomic block open" in error.traceback
    assert backend.get_result(finished(tasks.enqueue_another.enqueue()).return_value)


def test_a_task_waits_for_all_commits():
    sent = []
    signals.task_enqueued.connect(lambda task_result, **_: sent.append(task_result), weak=False)
    with transaction.atomic("other"):
        with transaction.atomic():
            kept = unserved.enqueue()
            with transaction.atomic():
                dropped = unserved.enqueue()
                transaction.set_rollback(True)
            with pytest.raises(TypeError):
                unserved.enqueue(object())
        assert not exists(kept)
        assert kept.enqueued_at is None
        assert sent == []
    assert exists(kept)
    assert not exists(dropped)
    assert sent == [kept]
    with transaction.atomic():
        assert exists(tasks.break_the_connection.enqueue())


def test_a_pipeline_takes_the_submits_of_a_commit():
    with backend.client.pipeline(), transaction.atomic():
        results = [unserved.enqueue() for _ in range(20)]
        assert not exists(results[0])
    assert all(map(exists, results))


def test_a_workflow_enqueues_only_inside_a_step():
    @taskq.App().workflow
    def eager():
        taskq.step("once", lambda: unserved.enqueue().id)
        unserved.enqueue()

    with pytest.raises(RuntimeError, match="would submit again in each run"):
        eager()


def test_in_a_test_case_the_callbacks_of_one_database_submit():
    class Case(TestCase):
        databases = frozenset({"default", "other"})

        def runTest(self):  # noqa: N802
            for alias in self.databases:
                with self.captureOnCommitCallbacks(using=alias, execute=True):
                    with transaction.atomic(), transaction.atomic("other"):
                        kept = unserved.enqueue()
                    with transaction.atomic("other"):
                        dropped = unserved.enqueue()
                        transaction.set_rollback(True, "other")
                    assert not exists(kept)
                assert exists(kept)
                assert not exists(dropped)

    unittest.TestSuite([Case()]).debug()


def test_a_coroutine_below_a_plain_decorator():
    result = finished(tasks.count_later.enqueue())
    assert result.return_value == 7
    assert heard(result) == ["RUNNING", "SUCCESSFUL"]


def test_a_coroutine_keeps_its_connection_while_another_ends():
    reading = tasks.read_slowly.enqueue()
    until(Path("reading").exists, within_secs=40)
    heard(finished(tasks.halve.using(queue_name="together").enqueue(1)))
    Path("other-has-ended").touch()
    assert finished(reading).return_value == [[1], [2]]


def test_pool_processes_do_what_manage_py_does():
    assert finished(tasks.read_the_environment.enqueue()).return_value is True


def test_each_run_has_a_working_connection():
    for _ in range(2):
        assert finished(tasks.break_the_connection.enqueue()).status == "SUCCESSFUL"


def test_a_task_can_catch_its_soft_timeout():
    for task in tasks.run_late, tasks.run_late_async:
        assert finished(task.enqueue()).return_value == "saved"
    with pytest.raises(ImproperlyConfigured, match="soft_timeout: must be shorter than timeout"):
        Backend("default", {"OPTIONS": {"soft_timeout": 60, "timeout": 30}})


def test_a_task_in_any_module_of_an_app_is_found():
    assert finished(elsewhere.found.enqueue()).return_value == "found"


def test_other_ids_and_names_have_no_result():
    names = ("this.s", "shop.tasks.write_down", "shop.missing.task", "")
    foreign = [backend.client.submit("unserved", b"", name=name).id for name in names]
    for task_id in ("123", uuid.uuid4(), *foreign):
        with pytest.raises(TaskResultDoesNotExist):
            backend.get_result(task_id)
    assert "this" not in sys.modules


def test_output_and_kept_logs():
    for task in tasks.talk, tasks.talk_async:
        handle = backend.client.task(task.enqueue().id)
        assert list(handle.stream(timeout=40)) == ["plain"]
        assert handle.logs().lines[0].text.endswith("WARNING shop: low on tea")


def test_mistakes_are_named():
    for name, value in {"retries": 1, "timeout": [], "max_retries": -1, "keep_logs": "?"}.items():
        with pytest.raises(ImproperlyConfigured, match=name):
            Backend("default", {"OPTIONS": {name: value}})
    with pytest.raises(InvalidTask, match="max_retries"):
        tasks.task(max_retries=-1)(tasks.write_down)
    with pytest.raises(InvalidTask, match="tags: the function has no argument"):
        tasks.task(tags=["misspelt"])(tasks.halve.func)
    (problem,) = Backend("default", {"OPTIONS": {"URL": "redis://127.0.0.1"}}).check()
    assert "taskq://" in problem.msg
    for options in ({"backend": "mails"}, {"concurrency": 0}):
        with pytest.raises(CommandError, match=next(iter(options))):
            call_command("taskq_worker", **options)
