"""A project's tests, with `DjangoBroker` and `periodic`. `manage.py test in_tests` runs them."""

import base64
import json
import os
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

import pytest
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from django.utils import timezone, translation
from shop.tasks import order, task

import taskq
from taskq.contrib.django import periodic
from taskq.contrib.django.framework import signals
from taskq.contrib.django.options import TaskTags
from taskq.contrib.django.testing import DjangoBroker

if TYPE_CHECKING:
    from collections.abc import Sequence

KEY = base64.urlsafe_b64encode(os.urandom(32)).decode()


def sql(text, *values):
    with connection.cursor() as cursor:
        cursor.execute(text, values)
        return [row[0] for row in cursor.fetchall()]


def notes():
    return sql("select text from notes")


def with_options(**options):
    entry = {"BACKEND": "taskq.contrib.django.Backend", "QUEUES": [], "OPTIONS": options}
    return override_settings(TASKS={"default": entry, "second": entry})


@task
def note(text):
    sql("insert into notes values (%s)", text)


@task
async def count():
    return len(await sync_to_async(notes)())


@task
def pass_on(text):
    transaction.on_commit(partial(note.enqueue, text))


@task(takes_context=True)
def flaky(context, text):
    if context.attempt == 1:
        raise ConnectionError
    return [text, context.task_result.task.priority]


@task
def bad_query():
    with transaction.atomic(savepoint=False):  # as in Model.save()
        sql("select * from missing")


@task
def surroundings():
    return [translation.get_language(), timezone.get_current_timezone_name()]


@task
def answer(words):
    return {"words": words, "own": translation.gettext_lazy("No")}


class Runs:
    def setUp(self):
        sql("create table notes (text)")
        self.addCleanup(sql, "drop table notes")
        self.broker = self.enterContext(DjangoBroker())

    def test_a_task_has_the_language_and_the_zone_of_a_worker(self):
        with translation.override("de"), timezone.override("Asia/Tokyo"):
            result = surroundings.enqueue()
            self.broker.run()
            assert translation.get_language() == "de"
        result.refresh()
        assert result.return_value == ["en-us", timezone.get_default_timezone_name()]

    def test_lazy_text_is_accepted_as_an_argument_and_as_a_result(self):
        with translation.override("de"):
            result = answer.enqueue([translation.gettext_lazy("Yes")])
        self.broker.run()
        result.refresh()
        assert result.return_value == {"words": ["Ja"], "own": "No"}

    def test_lazy_text_is_accepted_as_a_tag(self):
        tagged = task(tags=[translation.gettext_lazy("kind:answer")])(answer.func)
        assert TaskTags(tagged).of_call(["Yes"], {}) == ["kind:answer"]

    def test_tasks_of_tasks_run_but_not_after_a_rollback(self):
        with transaction.atomic():
            pass_on.enqueue("kept")
        with transaction.atomic():
            note.enqueue("dropped")
            self.broker.advance(1)  # no commit inside the program's own block
            transaction.set_rollback(True)
        run_count = self.broker.run()
        assert run_count == 2
        assert notes() == ["kept"]

    async def test_an_async_task_sees_the_rows_of_the_test(self):
        await note.acall("one")
        result = await count.aenqueue()
        assert await sync_to_async(self.broker.run)() == 1
        await result.arefresh()
        assert result.return_value == 1

    def test_a_failure_is_signalled_before_run_returns(self):
        def heard(task_result, **_):
            note.call(str(task_result.status))

        signals.task_finished.connect(heard)
        self.addCleanup(signals.task_finished.disconnect, heard)
        flaky.enqueue("")
        self.broker.run()
        assert notes() == ["FAILED"]

    def test_a_failed_query_spares_the_test(self):
        note.call("before")
        bad_query.enqueue()
        run_count = self.broker.run()
        assert run_count == 1
        assert notes() == ["before"]

    def test_run_after_waits_for_the_clock(self):
        self.broker.advance(86400)
        note.using(run_after=datetime.now(UTC) + timedelta(hours=1)).enqueue("late")
        assert self.broker.run() == 0
        self.broker.advance(3600)
        run_count = self.broker.run()
        assert run_count == 1
        assert notes() == ["late"]


class InTransaction(Runs, TestCase):
    def test_a_captured_callback_is_not_called_again(self):
        callback = partial(note.enqueue, "once")
        with self.captureOnCommitCallbacks(execute=True) as callbacks:
            transaction.on_commit(callback)
        assert callbacks[0] == callback
        run_count = self.broker.run()
        assert run_count == 1
        assert notes() == ["once"]

    def test_only_a_robust_callback_may_fail(self):
        transaction.on_commit(lambda: 1 / 0, robust=True)
        assert self.broker.run() == 0
        transaction.on_commit(lambda: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            self.broker.run()


class WithCommits(Runs, TransactionTestCase):
    pass


@with_options(outbox=True)
class WithOutbox(InTransaction):
    pass


@task
def report(recipients: Sequence[str] = ()):
    pass


class Schedules(SimpleTestCase):
    @with_options(max_retries=1, codec=taskq.Encrypted([KEY]))
    def test_a_schedule_has_the_options_and_the_time_zone_of_the_project(self):
        urgent = flaky.using(backend="second", priority=9)
        for _ in range(2):  # other bytes would be refused
            periodic(urgent, kwargs={"text": "secret"}, cron="0 10 * * *")
        before = dict(os.environ)
        with DjangoBroker(backend="second", start=datetime(2040, 1, 1, tzinfo=UTC)) as broker:
            broker.sync_schedules()
            broker.advance(3600)  # 10:00 in Tokyo
            [made] = broker.client().tasks()
            assert b"secret" not in broker.client().status(made.id).payload
            assert broker.run() == 1
            broker.advance(2)
            assert broker.run() == 1
            assert urgent.get_result(str(made.id)).return_value == ["secret", 9]
        assert os.environ == before

    def test_an_annotation_may_have_a_name_for_type_checkers(self):
        assert periodic(report, cron="0 7 * * *") is report

    def test_a_schedule_that_is_put_at_run_time_has_the_retries_of_the_project(self):
        with DjangoBroker() as broker:
            schedules = broker.client().schedules
            spec = taskq.TaskSpec(queue="default", name=order.module_path, payload=b'{"args":[7]}')
            schedules.put("nightly", spec, every="1d")
            schedules["nightly"].trigger()
            assert broker.run() == 1
            [made] = broker.client().tasks()
            assert made.state is taskq.TaskState.DEAD

    def test_mistakes_are_refused_at_the_import(self):
        for given, options, text in [
            (notes, {}, "above Django's @task"),
            ("@daily", {}, "cron="),
            (note, {"every": 5}, "missing a required argument: 'text'"),
            (note, {"every": 5, "args": "x"}, "args must be a list"),
            (note, {"every": 5, "args": [object()]}, "in_tests.note"),
            (count, {"crontab": "@daily"}, "unknown option"),
            (count, {}, "cron"),
        ]:
            with pytest.raises((TypeError, ValueError), match=text):
                periodic(given, **options)


class HiddenArguments(SimpleTestCase):
    def test_the_result_does_not_repeat_them(self):
        with DjangoBroker() as broker:
            handle = broker.client().submit(
                "default",
                b'{"args": [["secret"]]}',
                name=report.module_path,
                headers={"taskq-hide-args": "yes"},
            )
            broker.run()
            assert handle.result(timeout=0) == b'{"return_value":null}'


class Commits(TransactionTestCase):
    def setUp(self):
        self.enterContext(DjangoBroker())
        self.cluster = note.get_backend().client
        self.cluster.create_queue("unserved", max_waiting=1)

    @transaction.atomic
    def enqueue_too_many(self, then):
        for _ in range(3):
            note.using(queue_name="unserved").enqueue("")
        then()
        with transaction.atomic():
            note.enqueue("dropped")
            transaction.set_rollback(True)

    def test_a_full_queue_does_not_drop_the_other_tasks_of_a_commit(self):
        with pytest.raises(taskq.QueueFull) as raised:
            self.enqueue_too_many(then=partial(note.enqueue, "kept"))
        assert [task.queue for task in self.cluster.tasks()] == ["unserved", "default"]
        assert raised.value.__notes__[0].startswith("1 more")

    def test_the_error_of_another_callback_names_the_refusals(self):
        with pytest.raises(KeyError) as raised:
            self.enqueue_too_many(then=partial(transaction.on_commit, {}.popitem))
        assert raised.value.__notes__[0].startswith("2 more")

    def stored_texts(self):
        """Returns the arguments of the waiting tasks, in the order of their queue."""
        worker = self.cluster.worker()
        claimed = []
        while claims := worker.claim(["default"], max_tasks=10):
            claimed += claims
        return [json.loads(claim.payload)["args"][0] for claim in claimed]

    def on_enqueued(self, receive):
        def receiver(task_result, **_):
            receive(task_result.args[0])

        signals.task_enqueued.connect(receiver, weak=False)
        self.addCleanup(signals.task_enqueued.disconnect, receiver)

    def test_consecutive_tasks_are_stored_in_order_before_the_first_signal(self):
        texts = [str(number) for number in range(50)]
        seen = []
        self.on_enqueued(lambda text: seen.append((text, self.cluster.count().count)))
        with transaction.atomic():
            for text in texts:
                note.enqueue(text)
        assert seen == [(text, 50) for text in texts]
        assert self.stored_texts() == texts

    def test_another_callback_runs_between_the_tasks_around_it(self):
        events = []
        self.on_enqueued(events.append)
        with transaction.atomic():
            note.enqueue("a")
            note.enqueue("b")
            transaction.on_commit(lambda: events.append(self.cluster.count().count))
            transaction.on_commit(lambda: events.append(note.enqueue("c").enqueued_at is not None))
            note.enqueue("d")
        assert events == ["a", "b", 2, "c", True, "d"]

    def test_a_failing_callback_skips_only_the_later_tasks(self):
        with pytest.raises(KeyError), transaction.atomic():  # noqa: PT012
            note.enqueue("a")
            note.enqueue("b")
            transaction.on_commit({}.popitem)
            note.enqueue("skipped")
        assert self.stored_texts() == ["a", "b"]

    def test_only_stored_tasks_are_announced(self):
        announced = []
        self.on_enqueued(announced.append)
        with pytest.raises(taskq.QueueFull):
            self.enqueue_too_many(then=partial(note.enqueue, "kept"))
        assert announced == ["", "kept"]

    def test_a_failing_receiver_does_not_silence_the_other_tasks_of_its_batch(self):
        announced = []
        self.on_enqueued(lambda text: announced.append(text) or int(text))
        with pytest.raises(ValueError, match="first"), transaction.atomic():  # noqa: PT012
            note.enqueue("first")
            note.enqueue("2")
        assert announced == ["first", "2"]

    def test_an_outage_raises_its_own_error_and_announces_nothing(self):
        announced = []
        self.on_enqueued(announced.append)
        with pytest.raises(taskq.ConnectionFailed), transaction.atomic():  # noqa: PT012
            note.enqueue("a")
            note.enqueue("b")
            transaction.on_commit(partial(announced.append, "skipped"), robust=True)
            self.cluster.close()
        assert announced == []

    def test_the_pipeline_of_the_program_reports_the_refusals(self):
        with pytest.raises(taskq.PipelineFailed) as raised, self.cluster.pipeline():
            self.enqueue_too_many(then=partial(note.enqueue, "kept"))
        assert [failure.position for failure in raised.value.failures] == [1, 2]
