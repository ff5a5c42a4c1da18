"""An operator's repairs of single tasks: a longer timeout, and a place ahead of a backlog."""

from datetime import timedelta

import pytest
from click.testing import CliRunner

import taskq
from taskq.app.publishing import publication
from taskq.cli.main import cli
from taskq.messages.schedules import DeclareRelease


@pytest.mark.parametrize("timeout", [600, 600.0, timedelta(minutes=10)])
def test_a_redrive_takes_the_timeout_that_an_app_publishes(broker, timeout):
    with taskq.App(broker.url) as app:
        export = app.task(name="export", run_timeout=timeout)(print)
        app.client.call(publication([export], DeclareRelease("shop", [])))
        handle = export.options(run_timeout=1, total_timeout=1).submit()
        broker.advance(1)
        app.client.redrive([handle.id])
        (task,) = app.client.worker().claim([export.queue])
    assert task.timeout_ms == 600_000


def test_run_now_with_an_id_moves_a_task_ahead_of_a_backlog(broker):
    with taskq.Client(broker.url) as client:
        client.submit("exports", b"routine")
        urgent = client.submit("exports", b"urgent")
        result = CliRunner(env={"TASKQ_URL": broker.url}).invoke(cli, ["run-now", str(urgent.id)])
        assert result.exit_code == 0
        assert "moved ahead" in result.stdout
        (first,) = client.worker().claim(["exports"])
    assert first.payload == b"urgent"


def test_the_rows_of_dead_letters_name_a_total_timeout_as_the_reason(broker):
    with taskq.Client(broker.url) as client:
        client.submit("exports", total_timeout=5, backoff=60)
        session = client.worker()
        (task,) = session.claim(["exports"])
        session.fail(task, "ConnectionError: 503")
        broker.advance(5)
    result = CliRunner(env={"TASKQ_URL": broker.url, "COLUMNS": None}).invoke(cli, ["dead", "list"])
    assert "total_timeout" in result.stdout
    assert "ConnectionError: 503" in result.stdout


def test_a_bulk_redrive_runs_the_newest_debounced_task_and_advises_deleting_the_older(broker):
    with taskq.Client(broker.url) as client:
        for version in b"old", b"new":
            client.submit("index", version, unique="ann", debounce=1, total_timeout=1)
            broker.advance(1)
            broker.advance(1)
        result = CliRunner(env={"TASKQ_URL": broker.url}).invoke(cli, ["redrive", "--all", "--yes"])
        (task,) = client.worker().claim(["index"])
    assert task.payload == b"new"
    assert "delete the dead letter" in " ".join(result.stderr.split())
