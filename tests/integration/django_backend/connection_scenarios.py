"""Tests tasks that use Django's connections. Django's settings require a separate process."""

import asyncio
import os
from unittest import mock
from urllib.parse import urlsplit

import django
import psycopg
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import OperationalError, connection, transaction
from django.test.utils import CaptureQueriesContext

import taskq
from taskq.testing import Broker

URL = os.environ["DATABASE_URL"]
DATABASE = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "postgres",
    "USER": "taskq",
    "HOST": "127.0.0.1",
    "PORT": urlsplit(URL).port,
}
settings.configure(DATABASES={"default": DATABASE})
django.setup()


def session_id():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


session_id_async = sync_to_async(session_id)


def drop_all_sessions():
    """Does to the connections what a restart of the database does."""
    with psycopg.connect(URL) as admin:
        admin.execute(
            "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity"
            " WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )


def keep_connections(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", None)
    monkeypatch.setitem(connection.settings_dict, "CONN_HEALTH_CHECKS", True)


@pytest.fixture
def broker():
    with Broker() as made:
        yield made
    connection.close()


@pytest.fixture
def app(broker):
    with taskq.App(broker.url) as made:
        yield made


def plain(_):
    return session_id()


async def coroutine(_):
    return await session_id_async()


async def in_a_thread(_):
    return await asyncio.to_thread(session_id)


def with_its_own_loop(_):
    return asyncio.run(coroutine(None))


def below_a_plain_decorator(_):
    return coroutine(None)


def batch(values):
    return [session_id() for _ in values]


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize(
    "function", [plain, coroutine, in_a_thread, with_its_own_loop, below_a_plain_decorator, batch]
)
def test_no_run_fails_after_a_restart(broker, app, monkeypatch, function, is_kept):
    if is_kept:
        keep_connections(monkeypatch)
    options = {"batch": 2} if function is batch else {}
    task = app.task(max_retries=0, **options)(function)
    sessions = set()
    for _ in range(3):
        handle = task.submit(1)
        broker.run(app)
        sessions.add(handle.result(timeout=0))
        drop_all_sessions()
    assert len(sessions) == 3


@pytest.mark.parametrize(("is_kept", "count"), [(False, 2), (True, 1)])
def test_the_age_of_a_connection_counts(broker, app, monkeypatch, is_kept, count):
    if is_kept:
        keep_connections(monkeypatch)
    task = app.task(plain)
    handles = [task.submit(1), task.submit(2)]
    broker.run(app)
    assert len({handle.result(timeout=0) for handle in handles}) == count


@pytest.mark.parametrize("hooks_are_async", [False, True])
@pytest.mark.parametrize("task_is_async", [False, True])
def test_hooks_have_working_connections(broker, app, task_is_async, hooks_are_async):
    sessions = []

    def around(run, call_next):
        sessions.append(session_id())
        return call_next()

    async def around_async(run, call_next):
        sessions.append(await session_id_async())
        return await call_next()

    def failed(run, error):
        sessions.append(session_id())

    async def failed_async(run, error):
        sessions.append(await session_id_async())

    def lose_the_database():
        session_id()
        drop_all_sessions()
        session_id()

    async def lose_the_database_async():
        await sync_to_async(lose_the_database)()

    app.around_run(around_async if hooks_are_async else around)
    app.on_failure(failed_async if hooks_are_async else failed)
    function = lose_the_database_async if task_is_async else lose_the_database
    app.task(max_retries=1, backoff=0)(function).submit()
    broker.run(app)
    assert len(set(sessions)) == 4


def plain_workflow():
    session_id()
    taskq.step("restart", drop_all_sessions)
    return taskq.step("query", session_id)


async def async_workflow():
    await taskq.step_async("first", coroutine, None)
    await taskq.step_async("restart", drop_all_sessions)
    return await taskq.step_async("query", coroutine, None)


@pytest.mark.parametrize("function", [plain_workflow, async_workflow])
def test_a_step_does_not_get_a_broken_connection(broker, app, function):
    handle = app.workflow(max_retries=0)(function).submit()
    broker.run(app)
    assert handle.result(timeout=0) > 0


def test_a_step_leaves_the_cursor_of_its_workflow_open(broker, app):
    @app.workflow(max_retries=0)
    def each_row():
        with connection.chunked_cursor() as rows:
            rows.execute("SELECT generate_series(1, 2)")
            taskq.step("first", session_id)
            return [number for (number,) in rows]

    handle = each_row.submit()
    broker.run(app)
    assert handle.result(timeout=0) == [1, 2]


def test_the_transaction_of_a_test_is_left_alone(broker, app):
    @app.workflow
    def workflow():
        return taskq.step("query", session_id)

    handles = [app.task(plain).submit(1), workflow.submit()]
    with transaction.atomic(), CaptureQueriesContext(connection) as queries:
        own = session_id()
        broker.run(app)
        assert [handle.result(timeout=0) for handle in handles] == [own, own]
        assert session_id() == own
    assert len(queries) == 4


def test_the_connection_of_a_test_stays_open_without_a_transaction(broker, app):
    own = session_id()
    handle = app.task(plain).submit(1)
    broker.run(app)
    assert handle.result(timeout=0) == session_id() == own


def test_a_block_that_is_left_open_is_rolled_back(broker, app, caplog):
    @app.task
    def careless():
        transaction.atomic().__enter__()
        connection.cursor().execute("CREATE TABLE half_done ()")

    @app.task(max_retries=0)
    def tables():
        return connection.introspection.table_names()

    careless.submit()
    handle = tables.submit()
    broker.run(app)
    assert "half_done" not in handle.result(timeout=0)
    assert "left an atomic block open on the database 'default'" in caplog.text


def test_a_test_that_forbids_the_database_can_run_tasks(broker, app):
    @app.task(max_retries=0)
    def add():
        return 1 + 1

    session_id()
    handle = add.submit()
    with mock.patch.object(connection, "ensure_connection", side_effect=OperationalError):
        broker.run(app)
    assert handle.result(timeout=0) == 2
