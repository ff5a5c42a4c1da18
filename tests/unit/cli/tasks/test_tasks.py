"""submit, status, result, tasks, dead, queues and workers: what they do, and what they show."""

import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from taskq.cli.terminal.quantity import size_text
from taskq.client import Client
from taskq.client.submitting.marks import without_mark
from taskq.client.submitting.options import PRIORITIES
from taskq.client.views import (
    TaskStatus,
)
from taskq.errors import (
    ConnectionFailed,
    TaskFailed,
)
from taskq.results import TaskState
from taskq.testing import Broker
from tests.unit.cli.conftest import NOW
from tests.unit.cli.tasks.made import ID, completed, dead, running

# --- submit ---------------------------------------------------------------------------------------


def submitted(client: Client, outcome: Any) -> TaskStatus:
    """The task whose id a command has printed."""
    assert outcome.exit_code == 0, outcome.stderr
    return client.status(outcome.stdout.strip())


def test_submit_prints_the_id(client: Client, taskq: Any) -> None:
    assert taskq("submit", "mails", "--id", str(ID)).stdout == f"{ID}\n"
    document = json.loads(taskq("submit", "other", "--json").stdout)
    assert document == {"id": str(next(client.tasks(queue="other")).id)}


def test_submit_passes_on_what_was_said(broker: Broker, client: Client, taskq: Any) -> None:
    taskq(
        "submit", "mails", "send", "--json-args", '["ann"]', "--priority", "high", "--delay", "5m",
        "--ttl", "1d", "--run-timeout", "30s", "--max-retries", "0", "--header", "trace=a=b",
        "--id", str(ID),
    )  # fmt: skip
    task = client.status(ID)
    assert (task.queue, task.name, task.payload) == ("mails", "send", b'{"args": ["ann"]}')
    assert (task.priority, task.max_retries) == (PRIORITIES["high"], 0)
    assert task.due_at == NOW + timedelta(minutes=5)
    assert without_mark(task.headers) == {"content-type": "application/json", "trace": "a=b"}
    short = submitted(client, taskq("submit", "other", "--ttl", "1m"))
    broker.advance(300)
    assert client.status(short.id).state is TaskState.EXPIRED
    assert client.worker().claim(["mails"])[0].timeout_ms == 30_000


def test_json_object_is_named_arguments(client: Client, taskq: Any) -> None:
    outcome = taskq("submit", "mails", "--json-args", '{"to": "ann"}', "--priority", "17")
    task = submitted(client, outcome)
    assert (json.loads(task.payload), task.priority) == ({"kwargs": {"to": "ann"}}, 17)


def test_payload_from_standard_input_is_bytes(client: Client, taskq: Any) -> None:
    task = submitted(client, taskq("submit", "mails", "--file", "-", stdin="raw"))
    assert (task.payload, task.headers) == (b"raw", {"content-type": "application/octet-stream"})


def test_run_at_takes_a_time_zone(client: Client, taskq: Any) -> None:
    task = submitted(client, taskq("submit", "mails", "--run-at", "2027-01-31T08:00:00+01:00"))
    assert task.due_at == datetime(2027, 1, 31, 7, tzinfo=UTC)


@pytest.mark.parametrize("text", ["\ufeff[1, 2]\r\n", "'[1, 2]'", "\u00a0[1,2] "])
def test_arguments_with_what_shells_and_files_add(text: str, client: Client, taskq: Any) -> None:
    flags = ("--json-args", text, "--priority", " High", "--delay", "5 minutes")
    task = submitted(client, taskq("submit", "mails", *flags))
    assert json.loads(task.payload) == {"args": [1, 2]}
    assert (task.priority, task.due_at) == (PRIORITIES["high"], NOW + timedelta(minutes=5))


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--json-args", "{"], "--json-args: not JSON"),
        (["--json-args", "1"], "--json-args: must be a list"),
        (["--json-args", "['ann']"], "strings need double quotes"),
        (["--json-args", "[“ann”]"], "U+201C LEFT DOUBLE QUOTATION MARK is not a JSON quote"),
        (["--json-args", '{"a": 1, "a": 2}'], "'a' appears twice"),
        (["--json-args", "[NaN]"], "the value[0] is nan, which json cannot carry"),
        (["--json-args", "[1e999]"], "the value[0] is inf, which json cannot carry"),
        (["--json-args", '["caf\udce9"]'], "--json-args: is not UTF-8 text"),
        (["--json-args", "[" * 100_000], "nested too deeply"),
        (["—wait"], "begins with U+2014 EM DASH: write --wait"),
        (["––priority=high"], "begins with U+2013 EN DASH: write --priority=high"),
        (["--json-args", "[]", "--file", "-"], "cannot be used together"),
        (["--priority", "256"], "--priority: must be high, normal, low or 0 to 255"),
        (["--priority", "urgent"], "--priority: must be high, normal, low or 0 to 255"),
        (["--delay", "soon"], "'soon' is not a duration"),
        (["--run-at", "2027-01-31T08:00:00"], "has no time zone"),
        (["--run-at", "tomorrow"], "--run-at: TOMORROW is not a date with a time"),
        (["--header", "x"], "'x' is not name=value"),
        (["--id", "x"], "'x' is not a valid UUID"),
        (["--timeout", "5s"], "--timeout requires --wait"),
    ],
)
def test_wrong_submit_names_the_option(
    arguments: list[str], text: str, client: Client, taskq: Any
) -> None:
    outcome = taskq("submit", "mails", *arguments)
    assert outcome.exit_code == 2
    assert text in outcome.stderr
    assert list(client.tasks()) == []


def test_submit_and_wait_writes_the_result(client: Client, taskq: Any) -> None:
    again = ("--id", completed(client, b"\xff\x00"))  # a repeat, so that the result is there
    outcome = taskq("submit", "mails", *again, "--wait", "--no-output", "--timeout", "3s")
    assert outcome.stdout_bytes == b"\xff\x00"


# --- one task -------------------------------------------------------------------------------------


def test_status_for_people_shows_markup_as_text(broker: Broker, client: Client, taskq: Any) -> None:
    options = {"name": "[red]send", "priority": 255, "headers": {"a": "b"}, "max_retries": 0}
    handle = client.submit("mails", bytes(1536), **options)
    worker = client.worker()
    [task] = worker.claim(["mails"])
    broker.advance(2)
    worker.fail(task, "Traceback\nValueError: [bold]no")
    shown = taskq("status", str(handle.id)).stdout
    for text in ("dead", "[red]send", "255 (high)", "1.5 KiB", handle.status().reason, "a=b",
                 "ValueError: [bold]no", "2 s", worker.worker_id.hex()):  # fmt: skip
        assert text in shown


def test_status_for_programs(client: Client, taskq: Any) -> None:
    task_id = dead(client)
    document = json.loads(taskq("status", task_id, "--json").stdout)
    assert (document["id"], document["state"]) == (task_id, "dead")
    assert document["submitted_at"] == "2026-11-21T12:00:00.123Z"
    assert document["attempts"][0]["outcome"] == "failed"


def test_result_of_a_task_that_has_not_ended_is_5(client: Client, taskq: Any) -> None:
    outcome = taskq("result", running(client))
    assert (outcome.exit_code, outcome.stdout) == (5, "")
    assert "it is leased. Pass --wait to wait for it" in outcome.stderr


def test_result_is_written_as_it_is(client: Client, taskq: Any) -> None:
    task_id = completed(client, b"\xfe\n")
    assert taskq("result", task_id).stdout_bytes == b"\xfe\n"
    document = json.loads(taskq("result", task_id, "--json").stdout)
    assert document == {
        "id": task_id, "state": "completed", "result": None, "result_base64": "/go=",
    }  # fmt: skip


def test_waiting_too_short_is_5(client: Client, taskq: Any) -> None:
    task_id = running(client)
    # With a prefix, the command has connected before its 5 ms begin.
    outcome = taskq("result", str(task_id)[:-2], "--timeout", "5ms")
    assert outcome.exit_code == 5
    assert f"Task {task_id} did not finish within 0.005 s." in outcome.stderr


def test_result_of_a_cancelled_task_is_1(client: Client, taskq: Any) -> None:
    task_id = running(client)
    client.cancel(task_id, force=True)
    outcome = taskq("result", task_id, "--wait")
    assert (outcome.exit_code, outcome.stdout) == (1, "")
    assert outcome.stderr == f"{client.status(task_id).reason}\n"


def test_to_wait_without_end_somebody_must_be_there(fake: Any, taskq: Any) -> None:
    fake.answers["ping"] = ConnectionFailed("nobody there")
    assert taskq("result", str(ID), "--wait").exit_code == 3
    assert [name for name, *_ in fake.calls] == ["ping"]


@pytest.mark.parametrize(
    ("error", "code"),
    [(TimeoutError("x"), 5), (TaskFailed(str(ID), "no"), 1), (ConnectionFailed("gone"), 3)],
)
def test_an_error_names_the_task_that_it_is_about(
    error: Exception, code: int, fake: Any, taskq: Any
) -> None:
    fake.answers |= {"submit": SimpleNamespace(id=ID, joined=False), "result": error}
    for arguments in (["submit", "mails", "--wait", "--no-output"], ["result", str(ID)]):
        outcome = taskq(*arguments, "--timeout", "1s", "--json")
        document = json.loads(outcome.stdout)["error"]
        assert (document["id"], document["exit"], outcome.exit_code) == (str(ID), code, code)
    waited = taskq("submit", "mails", "--wait", "--no-output")
    assert waited.stderr.startswith(f"Task {ID}: waiting for it to end.\n")


# --- lists ----------------------------------------------------------------------------------------


def test_tasks_says_when_there_are_more(client: Client, taskq: Any) -> None:
    ids = [dead(client, queue="other"), *(dead(client) for _ in range(3)), running(client)]
    outcome = taskq("tasks", "--limit", "2", "--state", "dead", "--queue", "mails")
    assert [one for one in ids if one in outcome.stdout] == ids[1:3]
    assert "There are more" in outcome.stderr
    document = json.loads(taskq("tasks", "--limit", "2", "--json").stdout)
    assert (len(document["tasks"]), document["more"]) == (2, True)


def test_dead_tasks_are_shown_with_the_last_line_of_their_error(client: Client, taskq: Any) -> None:
    dead(client, 'Traceback (most recent call last):\n  File "a.py"\nValueError: [bold]no')
    shown = taskq("dead", "list").stdout
    assert "ValueError: [bold]no" in shown
    assert "Traceback" not in shown


def test_queues_are_shown_by_tier(client: Client, taskq: Any) -> None:
    client.submit_many([{"queue": "mails", "priority": "high"}] * 1001)
    client.pause_queue("mails")
    row = next(line for line in taskq("queues", "list").stdout.splitlines() if "mails" in line)
    assert row.split()[:5] == ["mails", "paused", "1,001", "0", "0"]


def test_queues_are_deleted_one_after_the_other(client: Client, taskq: Any) -> None:
    dead(client, queue="b")
    client.submit_many([{"queue": "b", "delay": 60}] * 2)

    def delete(*arguments: str) -> Any:
        client.create_queue("a")
        client.create_queue("c")
        return taskq("queues", "delete", *arguments)

    assert delete("a").stdout == "Queue a deleted.\n"
    outcome = delete("a", "b", "c")
    assert outcome.exit_code == 1
    assert outcome.stdout == "Queue a deleted.\nQueue c deleted.\n"
    assert outcome.stderr == (
        "Queue b is not empty: 2 scheduled, 1 dead [WRONG_STATE]. Cancel the waiting tasks with"
        " `taskq queues purge b`. Suspended workflows count as scheduled; to let them undo their"
        " steps, use `taskq cancel --queue b` instead. Delete the dead tasks"
        " with `taskq dead delete --queue b`.\n"
    )
    error = "queue b is not empty: 2 scheduled, 1 dead [WRONG_STATE]"
    assert json.loads(delete("b", "c", "--json").stdout) == {
        "deleted": ["c"],
        "errors": {"b": error},
    }
    assert delete("b").exit_code == 1


@pytest.mark.parametrize(
    ("state", "command"),
    [
        ("ready", "taskq queues purge dead"),
        ("retrying", "taskq queues purge dead"),
        ("leased", "taskq cancel --queue dead"),
        ("dead", "taskq dead delete --queue dead"),
    ],
)
def test_a_refused_deletion_names_only_the_command_that_helps(
    client: Client, taskq: Any, state: str, command: str
) -> None:
    client.submit("dead", max_retries=int(state == "retrying"))
    worker = client.worker()
    claimed = [] if state == "ready" else worker.claim(["dead"])
    if state in ("retrying", "dead"):
        worker.fail(*claimed, "no")
    assert taskq("queues", "delete", "dead").stderr.split("`")[1::2] == [command]


def test_create_pause_resume(client: Client, taskq: Any) -> None:
    taskq("queues", "create", "mails", "--ageing", "1m", "--lease", "10s")
    assert taskq("queues", "pause", "mails").stdout == "Queue mails paused.\n"
    [queue] = client.queues()
    assert (queue.ageing, queue.lease, queue.paused) == (60, 10, True)
    assert not queue.max_waiting
    assert not queue.lane_max_waiting
    resumed = taskq("queues", "resume", "mails", "--json").stdout
    assert json.loads(resumed) == {"queue": "mails", "done": "resumed"}
    assert not client.queues()[0].paused


def test_stats(broker: Broker, client: Client, taskq: Any) -> None:
    completed(client, b"")
    broker.advance(61)
    client.submit("mails", bytes(2048))
    stats = client.stats()
    shown = taskq("stats").stdout
    for text in (size_text(stats.waiting_size), "1 min 1 s", "mails", "term 1"):
        assert text in shown
    document = json.loads(taskq("stats", "--json").stdout)
    assert (document["states"]["ready"], document["totals"]["submitted"]) == (1, 2)
    assert document["queues"][0]["name"] == "mails"
    assert document["durations"][0] == {"up_to_secs": 0.005, "count": 1}
    assert document["durations"][-1] == {"up_to_secs": None, "count": 0}


# --- workers and single dead tasks ----------------------------------------------------------------


def test_workers_are_listed_the_busiest_first(broker: Broker, client: Client, taskq: Any) -> None:
    client.submit_many([{"queue": "mails"}] * 3)
    client.worker(name="idle").register()
    worker = client.worker(name="[busy]", concurrency=4)
    worker.register()
    worker.claim(["mails"], max_tasks=3)
    worker.heartbeat([], cpu_permille=500, memory_size=2048)
    broker.advance(1.2)
    busy, idle = (line for line in taskq("workers").stdout.splitlines() if " ago " in line)
    assert busy.split()[:4] == ["[busy]", worker.worker_id.hex(), "4", "3"]
    assert busy.split()[6:11] == ["50", "%", "2.0", "KiB", "1.2"]
    assert "%" not in idle
    document = json.loads(taskq("workers", "--json").stdout)
    assert [one["name"] for one in document["workers"]] == ["[busy]", "idle"]
    assert document["workers"][0]["registered_at"] == "2026-11-21T12:00:00.123Z"


def test_no_workers_says_how_to_start_one(broker: Broker, taskq: Any) -> None:
    outcome = taskq("workers")
    assert (outcome.exit_code, outcome.stdout) == (0, "")
    assert "taskq worker MODULE:FUNCTION" in outcome.stderr


def test_a_dead_task_is_shown_with_the_error_of_each_attempt(
    broker: Broker, client: Client, taskq: Any
) -> None:
    handle, worker = client.submit("mails", max_retries=2), client.worker()
    for error in ("Traceback\nOSError: first", "short", "Traceback\nValueError: last"):
        worker.fail(*worker.claim(["mails"]), error)
        broker.advance(10)
    shown = taskq("dead", "show", str(handle.id)).stdout
    assert shown.index("Last error") < shown.index("Error of attempt 1")
    assert "Error of attempt 2" not in shown  # its one line stands in the table
    for text in (
        handle.status().reason,
        "Traceback\nValueError: last",
        "Traceback\nOSError: first",
    ):
        assert text in shown
    assert json.loads(taskq("dead", "show", str(handle.id), "--json").stdout)["state"] == "dead"


def test_a_task_that_is_not_dead_is_not_shown_as_such(client: Client, taskq: Any) -> None:
    task_id = running(client)
    outcome = taskq("dead", "show", task_id)
    assert (outcome.exit_code, outcome.stdout) == (1, "")
    assert f"{task_id} is not dead. Its state is leased; taskq status {task_id}" in outcome.stderr


def test_tasks_of_one_name(client: Client, taskq: Any) -> None:
    ids = [str(client.submit("mails", name=name).id) for name in ("send", "other")]
    shown = taskq("tasks", "--name", "send").stdout
    assert [one in shown for one in ids] == [True, False]
