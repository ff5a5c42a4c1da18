"""Why a task waits, what failed, which arguments: what the commands show of it, at 80 columns."""

import json
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import pytest

from taskq.client import Client
from taskq.client.views import Failure, Failures
from taskq.limits import HIDE_ARGS_HEADER
from taskq.results import TaskState
from taskq.testing import Broker
from tests.unit.cli.conftest import NOW
from tests.unit.cli.tasks.made import ID, dead, running


@pytest.fixture(autouse=True)
def _narrow(taskq: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")


def test_status_says_why_and_shows_the_call(client: Client, taskq: Any) -> None:
    for _ in range(2):
        running(client)
    client.submit_many([{"queue": "mails"}] * 4)
    task_id = str(client.submit("mails", b'{"args": ["Ann"], "kwargs": {"times": 2}}').id)
    shown = taskq("status", task_id).stdout
    assert "4 tasks are ahead of it; all 2 workers are busy." in shown
    assert "'Ann', times=2" in shown
    document = json.loads(taskq("status", task_id, "--json").stdout)
    assert (document["waits"]["code"], document["waits"]["ahead"]) == ("queued", 4)
    assert (document["args"], document["args_hidden"]) == ("'Ann', times=2", False)
    assert "payload" not in document


def test_arguments_can_stay_out(client: Client, taskq: Any) -> None:
    payload = b'{"args": ["Ann"]}'
    plain = client.submit("mails", payload)
    assert "Ann" not in taskq("status", str(plain.id), "--no-args").stdout
    hidden = client.submit("mails", payload, headers={HIDE_ARGS_HEADER: "1"})
    assert "hidden" in taskq("status", str(hidden.id)).stdout


@pytest.mark.parametrize("command", ["status", "result"])
def test_ids_may_be_shortened(command: str, client: Client, taskq: Any) -> None:
    client.submit("mails", task_id=ID)
    assert f"Task {ID}" in taskq(command, "01a1ff6f-bb").output


def test_nothing_is_cancelled_while_an_id_is_not_clear(client: Client, taskq: Any) -> None:
    for task_id in (ID, UUID(int=ID.int + 1)):
        client.submit("mails", task_id=task_id)
    outcome = taskq("cancel", str(ID), "01a1")
    assert outcome.exit_code == 1
    assert "Several ids begin with 01a1" in outcome.stderr
    assert client.status(ID).state is TaskState.READY
    assert "or a prefix of one" in taskq("status", "task-1").stderr


def test_queues_say_why_their_tasks_wait(client: Client, taskq: Any) -> None:
    client.submit("mails")
    client.create_queue("idle")
    assert "no worker" in taskq("queues", "list").stdout
    idle, mails = json.loads(taskq("queues", "list", "--json").stdout)["queues"]
    assert (mails["waits"]["code"], idle["waits"]) == ("no_worker", None)


def test_equal_errors_are_counted(broker: Broker, client: Client, taskq: Any) -> None:
    dead(client, "OSError: long ago", name="shop.send")
    broker.advance(datetime.now(UTC) - NOW)  # --since goes by the clock of this machine
    dead(client, "KeyError: elsewhere", queue="other")
    for number in (7, 12):
        dead(client, f"ValueError: no order {number}", name="shop.send")
    shown = taskq("dead", "list", "--group", "--since", "1h", "--queue", "mails").stdout
    assert shown.startswith("shop.send: 2 dead\nValueError: no order 12\n")
    assert "--message 'no order #'" in shown
    assert ("OSError" in shown, "KeyError" in shown) == (False, False)
    document = json.loads(taskq("dead", "list", "--group", "--json").stdout)
    assert document["groups"][0]["dead"] == 2
    assert (document["complete"], document["more"]) == (True, False)
    assert taskq("dead", "list", "--since", "1h").exit_code == 2


def test_a_group_lists_its_different_messages(client: Client, taskq: Any) -> None:
    rare_messages = ["killed", *(f"exit status {status}" for status in range(10))]
    for message in [*rare_messages, "exit status 137", "exit status 137"]:
        dead(client, f"OSError: {message} (shop.py, line 3, in send)")
    dead(client, "OSError: no paper (shop.py, line 8, in send)")

    varied, uniform = taskq("dead", "list", "--group").stdout.strip().split("\n\n")

    assert "2 tasks: exit status 137" in varied
    assert "2 tasks: 2 other messages" in varied
    assert "--message '* (shop.py, line 3, in send)'" in varied
    assert "differ" not in uniform


def test_more_failures_than_are_examined(fake: Any, taskq: Any) -> None:
    """A broker would need 100,000 tasks for this."""
    group = Failure("shop.send", "ValueError", "no order #", 12_000, 3, NOW, NOW, ID)
    fake.answers["failures"] = Failures((group,), False, 100_000)
    outcome = taskq("dead", "list", "--group")
    assert "at least 12,000 dead, at least 3 retrying" in outcome.stdout
    assert "latest 100,000 failures" in outcome.stderr
    assert not json.loads(taskq("dead", "list", "--group", "--json").stdout)["complete"]


def test_dead_tasks_with_equal_errors_stand_together(client: Client, taskq: Any) -> None:
    errors = ("KeyError: 'a'", "ValueError: no order 7", "ValueError: no order 12")
    ids = [dead(client, error, name="shop.send") for error in errors]
    first, second = taskq("dead", "list").stdout.strip().split("\n\n")
    assert first.startswith("shop.send: 2 dead\nValueError: no order 12\n")
    assert [(one in first, one in second) for one in ids] == [(False, True), *[(True, False)] * 2]


def test_a_part_is_not_shown_as_the_whole(client: Client, taskq: Any) -> None:
    for error in ("OSError", "OSError", "KeyError", "ValueError"):
        dead(client, error, name="send")
    assert "send: at least 2 dead" in taskq("dead", "list", "--limit", "2").stdout
    assert "2 smaller groups" in taskq("dead", "list", "--group", "--limit", "1").stderr
    client.submit_many([{"queue": "mails", "name": "send"}] * 9)
    client.worker(concurrency=9).claim(["mails"], max_tasks=9)
    listed = max(len(one.tasks) for one in client.workers())
    assert f"send and {9 - listed} more" in taskq("workers").stdout


@pytest.mark.parametrize("command", [["dead", "list"], ["tasks"]])
def test_a_task_keeps_its_name_at_80_columns(
    command: list[str], client: Client, taskq: Any
) -> None:
    name = "billing.tasks.validate_customer"
    dead(client, name=name)
    assert name in taskq(*command).stdout


def test_queues_alone_lists_them(client: Client, taskq: Any) -> None:
    client.submit("mails", name="new")
    worker = client.worker()
    worker.release(*worker.claim(["mails"]), unknown_task=True)
    assert "unknown name" in taskq("queues").stdout
    assert taskq("queues", "--json").stdout == taskq("queues", "list", "--json").stdout
    assert "purge" in taskq("queues", "--help").stdout


def test_workers_show_their_queues_and_tasks(client: Client, taskq: Any) -> None:
    client.submit("a", name="shop.send", task_id=ID)
    worker = client.worker(name="laptop-1")
    worker.register()
    worker.claim(list("abcdefghijkl"))
    shown = " ".join(taskq("workers").stdout.split())
    for text in ("a, b, c and 9 more", "shop.send", "laptop-1"):
        assert text in shown
    document = json.loads(taskq("workers", "--json").stdout)["workers"][0]
    assert document["tasks"][0]["id"] == str(ID)


APP = """
import taskq

app = taskq.App("taskq://shop:1", queue="shop")

@app.task(priority="high", max_retries=7, timeout=9)
def greet(name, times=1):
    return name
"""


@pytest.fixture
def shop(tmp_path: Any, monkeypatch: pytest.MonkeyPatch, request: Any) -> str:
    module = f"shop_{abs(hash(request.node.name))}"
    (tmp_path / f"{module}.py").write_text(APP)
    monkeypatch.syspath_prepend(tmp_path)
    return module


def test_submit_takes_the_options_of_the_app(
    shop: str, client: Client, urls: list[str], taskq: Any
) -> None:
    submit = ("submit", "--app", f"{shop}:app")
    outcome = taskq(*submit, f"{shop}.greet", "--json-args", '["Ann"]', "--priority", "3")
    task = client.status(outcome.stdout.strip())
    assert (task.queue, task.name, task.priority) == ("shop", f"{shop}.greet", 3)
    assert (task.max_retries, task.payload) == (7, b'{"args":["Ann"]}')
    assert client.worker().claim(["shop"])[0].timeout_ms == 9_000
    flags = ("--json-args", '{"name": "Ann"}', "--url", "taskq://x")
    outcome = taskq(*submit, "other", f"{shop}.greet", *flags)
    assert client.status(outcome.stdout.strip()).queue == "other"
    assert urls == ["taskq://shop:1", "taskq://x"]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["{}:app", "nothing"], "has no task 'nothing'. Its tasks: {}.greet."),
        (["{}:greet", "x"], "is not an app"),
        (["{}:other", "x"], "has no 'other'"),
        (["{}:app", "{}.greet"], "missing a required argument: 'name'"),
        (["{}:app", "{}.greet", "--file", "-"], "not --file"),
    ],
)
def test_what_the_app_does_not_take_is_said(
    arguments: list[str], text: str, shop: str, client: Client, taskq: Any
) -> None:
    outcome = taskq("submit", "--app", *(one.replace("{}", shop) for one in arguments))
    assert outcome.exit_code == 2
    assert text.replace("{}", shop) in outcome.stderr
    assert list(client.tasks()) == []
