"""The outbox in a Django project with PostgreSQL and SQLite. Run by `test_libraries.py`."""

import asyncio
import contextlib
import os
import unittest
from urllib.parse import urlsplit

import django
import psycopg
import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import Error, connection, connections, transaction
from django.test import TestCase

import taskq
from taskq import outbox
from taskq.client.network.dial import Dialer
from taskq.outbox import after_commit
from taskq.testing import Broker

broker = Broker()
server = urlsplit(os.environ["SHOP_DB"])
settings.configure(
    INSTALLED_APPS=["taskq.contrib.django"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": server.path[1:],
            "USER": server.username,
            "HOST": server.hostname,
            "PORT": server.port,
        },
        "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": "other.sqlite3"},
        "none": {},
    },
    TASKS={
        "default": {
            "BACKEND": "taskq.contrib.django.Backend",
            "OPTIONS": {"url": broker.url, "outbox": ["default", "other"]},
        }
    },
)
ALIASES = ["default", "other"]
django.setup()
for alias in ALIASES:
    call_command("migrate", database=alias, verbosity=0)

if django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task

from taskq.contrib.django import Backend  # noqa: E402
from taskq.contrib.django.framework import TaskResultDoesNotExist, signals  # noqa: E402
from taskq.contrib.django.models import OutboxRow  # noqa: E402

app = taskq.App(broker.url)
ship = app.by_name("ship")
both = pytest.mark.parametrize("alias", ALIASES)


@task()
def mail(to):
    pass


def arrived(*ids):
    after_commit._finish()
    return [status is not None for status in app.client.statuses(ids)]


@pytest.fixture(autouse=True)
def _empty():
    for alias in ALIASES:
        OutboxRow.objects.using(alias).all().delete()


def test_the_migration_is_that_of_the_model_and_the_plain_sql():
    call_command("makemigrations", check=True, dry_run=True)
    call_command("check", fail_level="WARNING")
    described = "SELECT indexname, indexdef FROM pg_indexes WHERE tablename = 'taskq_outbox'"
    columns = "SELECT attname, atttypid, attnotnull FROM pg_attribute WHERE attnum > 0 AND attrelid"
    with transaction.atomic(), connection.cursor() as cursor:
        found = []
        for _ in range(2):
            for sql in (f"{described} ORDER BY 1", f"{columns} = 'taskq_outbox'::regclass"):
                cursor.execute(sql)
                found.append(sorted(cursor.fetchall()))
            cursor.execute("DROP TABLE taskq_outbox")
            outbox.create_table(connection)
    assert found[:2] == found[2:]


@both
def test_a_commit_sends_only_the_rows_that_exist(alias):
    own = connections[alias]
    at_once = outbox.add(own, ship.spec(0))
    with transaction.atomic(alias):
        kept = outbox.add(own, ship.spec(1))
        with contextlib.suppress(KeyError), transaction.atomic(alias):
            undone = outbox.add(own, ship.spec(2))
            raise KeyError
        point = transaction.savepoint(alias)  # `on_commit` does not follow these
        by_hand = outbox.add(own, ship.spec(3))
        transaction.savepoint_rollback(point, alias)
        assert arrived(at_once.id, kept.id) == [True, False]
    assert arrived(kept.id, undone.id, by_hand.id) == [True, False, False]
    call_command("taskq_outbox", "relay", "--once")
    assert not OutboxRow.objects.using(alias).exists()


def test_a_commit_that_postgresql_turns_into_a_rollback():
    with transaction.atomic():
        handle = outbox.add(connection, ship.spec(1))
        with contextlib.suppress(Error), connection.cursor() as cursor:
            cursor.execute("SELECT 1 / 0")
    assert arrived(handle.id) == [False]


@both
def test_enqueue_writes_to_the_database_whose_transaction_is_open(alias, monkeypatch, capsys):
    monkeypatch.setattr(after_commit, "_begin", lambda *_: None)  # as if the process was killed
    told = []
    signals.task_enqueued.connect(receiver := lambda task_result, **_: told.append(task_result.id))
    with contextlib.suppress(KeyError), transaction.atomic(alias):
        dropped = mail.enqueue("never")
        raise KeyError
    with transaction.atomic(alias):
        result = mail.enqueue("ann")
        assert OutboxRow.objects.using(alias).count() == 1
        assert told == []
    signals.task_enqueued.disconnect(receiver)
    unsent = mail.get_result(result.id)
    assert (told, unsent.status, unsent.args) == ([result.id], "READY", ["ann"])
    call_command("taskq_outbox", "list", "--database", alias)
    assert "0 refused, 0 waiting, 1 new." in capsys.readouterr().out
    call_command("taskq_outbox", "relay", "--once")
    assert arrived(result.id, dropped.id) == [True, False]


def test_in_a_pipeline():
    with transaction.atomic(), connection.connection.pipeline():
        handle = outbox.add(connection, ship.spec(1))
    assert arrived(handle.id) == [True]


def test_where_serializable_is_the_default_a_commit_leaves_no_read_locks():
    with contextlib.closing(connection), psycopg.connect(os.environ["SHOP_DB"]) as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SELECT 1")
        connection.cursor().execute("SET default_transaction_isolation = serializable")
        with transaction.atomic():
            result = mail.enqueue("ann")
        assert arrived(result.id) == [True]
        assert not other.execute("SELECT 1 FROM pg_locks WHERE mode = 'SIReadLock'").fetchall()


def test_in_a_test_case():
    class Case(TestCase):
        def runTest(self):  # noqa: N802
            with self.captureOnCommitCallbacks(execute=True):
                result = mail.enqueue("ann")
            assert app.client.status(result.id)
            handle = outbox.add(connection, ship.spec(1))
            sent_count = outbox.flush(connection, app=app)
            assert sent_count == 1
            assert handle.status().name == "ship"

    outcome = unittest.TestSuite([Case()]).run(unittest.TestResult())
    assert outcome.wasSuccessful(), outcome.errors + outcome.failures


def test_arguments_that_are_too_large_fail_the_transaction(monkeypatch):
    async def answer_before_the_adoption(*given, dial=Dialer.round):
        found = await dial(*given)
        await asyncio.sleep(0.05)
        return found

    monkeypatch.setattr(Dialer, "round", answer_before_the_adoption)
    options = {"url": broker.url, "outbox": True, "request_timeout": 29}  # for a new connection
    with pytest.raises(taskq.InvalidRequest, match="payload_size_max"), transaction.atomic():
        Backend("default", {"OPTIONS": options}).enqueue(mail, ["x" * 2**22], {})
    assert not OutboxRow.objects.exists()


def test_the_result_of_a_refused_row_tells_why(monkeypatch):
    monkeypatch.setattr(after_commit, "_begin", lambda *_: None)
    result = mail.enqueue("ann")
    OutboxRow.objects.update(added_ms=0)
    with pytest.raises(SystemExit, match="1"):
        call_command("taskq_outbox", "relay", "--once")
    with pytest.raises(TaskResultDoesNotExist, match="outbox was refused: the row is older"):
        result.refresh()


@pytest.mark.parametrize(
    ("alias", "reason"),
    [("missing", "has no 'missing'"), ("none", "must be PostgreSQL or SQLite, not django.db")],
)
def test_a_database_that_cannot_have_an_outbox_is_named(alias, reason):
    with pytest.raises(ImproperlyConfigured, match=f"outbox: DATABASES.*{reason}"):
        Backend("default", {"OPTIONS": {"outbox": alias}})
    with pytest.raises(ValueError, match=reason):
        outbox.Relay(f"django:{alias}")
