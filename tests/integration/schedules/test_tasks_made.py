"""Backfill, trigger and submit say how many tasks they really made."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from taskq.testing import Broker

START = datetime(2027, 1, 4, tzinfo=UTC)
BACKFILL = "schedules backfill s --since 2026-12-31"


@pytest.fixture
def broker():
    with Broker(start=START) as made:
        yield made


def put(broker, **terms):
    spec = taskq.TaskSpec(queue="q", name="tick", **terms)
    return broker.client().schedules.put("s", spec, cron="@daily")


def typed(broker, line):
    return CliRunner().invoke(cli, [*line.split(), "--url", broker.url], env={"COLUMNS": "300"})


def test_due_times_whose_tasks_are_kept(broker):
    put(broker).backfill(START - timedelta(days=1))
    said = typed(broker, BACKFILL)
    assert said.stdout == "Schedule s: 5 due times, 3 tasks created.\n"
    assert "2 due times already had a task" in said.stderr
    again = json.loads(typed(broker, f"{BACKFILL} --json").stdout)
    assert (len(set(again["ids"])), again["made"], again["replaced"]) == (5, 0, 0)


@pytest.mark.parametrize("terms", [{}, {"debounce": 5}, {"unique_for": 60}])
def test_due_times_that_share_a_key(broker, terms):
    put(broker, unique="k", **terms)
    said = typed(broker, BACKFILL)
    assert len(list(broker.client().tasks())) == 1
    assert said.stdout == "Schedule s: 5 due times, 1 task created.\n"
    assert "same unique key, and so share 1 task" in said.stderr


def test_due_times_that_replace_each_other(broker):
    put(broker, unique="k", on_conflict="replace")
    found = json.loads(typed(broker, f"{BACKFILL} --json").stdout)
    assert (found["made"], found["replaced"]) == (5, 4)
    assert len(list(broker.client().tasks(state="ready"))) == 1
    said = typed(broker, "schedules backfill s --since 2026-12-28 --until 2026-12-30")
    assert "2 tasks replaced by the next one" in said.stderr


def test_a_refused_backfill_says_how_far_it_came(broker):
    put(broker, unique="k", on_conflict="refuse")
    said = typed(broker, BACKFILL)
    assert said.exit_code != 0
    assert "Tasks were created for 1 of 5 due times." in said.stderr


def test_handles_say_whether_they_joined(broker):
    put(broker, unique="k")
    with taskq.App(broker.url) as app:
        first, *others = app.schedules["s"].backfill(START - timedelta(days=2))
        others += [app.schedules["s"].trigger(), broker.client().schedules["s"].trigger()]
        assert not first.joined
        assert [(one.id, one.joined) for one in others] == [(first.id, True)] * 4
        first.cancel()
        assert not app.schedules["s"].trigger().joined


def test_a_trigger_that_joined(broker):
    put(broker, unique="k")
    first = json.loads(typed(broker, "schedules trigger s --json").stdout)
    assert "joined" not in first
    assert json.loads(typed(broker, "schedules trigger s --json").stdout) == first | {
        "joined": True
    }
    assert "No new task was created" in typed(broker, "schedules trigger s").stderr


def test_a_submit_that_joined_and_waits(broker):
    client = broker.client()
    client.submit("q", unique="k", unique_for=60)
    (task,) = client.call(taskq.commands.ClaimTask(b"w" * 16, 1, 1, ["q"])).tasks
    client.call(taskq.commands.TaskResult(task.task_id, task.token, True, b"earlier"))
    found = json.loads(typed(broker, "submit q --unique k --wait --json").stdout)
    assert (found["result"], found["joined"]) == ("earlier", True)
