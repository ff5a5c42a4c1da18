"""Why a task waits, what failed, which arguments: what the commands show of it, at 80 columns."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from taskq.client.views import Failure, Failures, RunningTask, WorkerStatus, wait_reason
from taskq.errors import ErrorCode, InvalidRequest
from taskq.results import Cause, TaskState
from tests.unit.cli.tasks.test_tasks import ID, NOW, queue, status

REASON = wait_reason(Cause("queued", "mails", ready=5, ahead=4, workers=2, busy=2), 1)
WAITING = status(
    state=TaskState.READY,
    attempts=(),
    waits=REASON,
    payload=b'{"args": ["Ann"], "kwargs": {"times": 2}}',
    size=41,
    headers={},
)


@pytest.fixture(autouse=True)
def _narrow(taskq: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")


def test_status_says_why_and_shows_the_call(fake: Any, taskq: Any) -> None:
    fake.answers["status"] = WAITING
    shown = taskq("status", str(ID)).stdout
    assert "4 tasks are ahead of it; all 2 workers are busy." in shown
    assert "'Ann', times=2" in shown
    document = json.loads(taskq("status", str(ID), "--json").stdout)
    assert (document["waits"]["code"], document["waits"]["ahead"]) == ("queued", 4)
    assert (document["args"], document["args_hidden"]) == ("'Ann', times=2", False)
    assert "payload" not in document


def test_arguments_can_stay_out(fake: Any, taskq: Any) -> None:
    fake.answers["status"] = status(payload_hidden=True)
    assert "hidden" in taskq("status", str(ID), "--no-args").stdout
    assert fake.calls == [("status", (ID,), {"args": False})]


@pytest.mark.parametrize(
    ("command", "answer"),
    [("status", {"status": WAITING}), ("result", {"call": InvalidRequest("X", "no")})],
)
def test_ids_may_be_shortened(command: str, answer: dict[str, Any], fake: Any, taskq: Any) -> None:
    fake.answers |= {"find": ID, **answer}
    taskq(command, "01a1ff6f-bb")
    assert fake.calls[0] == ("find", ("01a1ff6f-bb",), {})
    assert len(fake.calls) == 2


def test_nothing_is_cancelled_while_an_id_is_not_clear(fake: Any, taskq: Any) -> None:
    fake.answers["find"] = ValueError("several ids begin with 01a1: use a longer prefix")
    outcome = taskq("cancel", str(ID), "01a1")
    assert outcome.exit_code == 1
    assert "Several ids begin with 01a1" in outcome.stderr
    assert [name for name, *_ in fake.calls] == ["find"]
    assert "or a prefix of one" in taskq("status", "task-1").stderr


def test_queues_say_why_their_tasks_wait(fake: Any, taskq: Any) -> None:
    fake.answers["queues"] = [
        replace(queue("mails", ready_normal=5), paused=False),
        replace(queue("idle"), paused=False),
    ]
    fake.answers["explain_queues"] = [wait_reason(Cause("no_worker", "mails"), 1)]
    shown = taskq("queues", "list").stdout
    assert "no worker" in shown
    assert fake.calls[-1] == ("explain_queues", (["mails"],), {})
    mails, idle = json.loads(taskq("queues", "list", "--json").stdout)["queues"]
    assert (mails["waits"]["code"], idle["waits"]) == ("no_worker", None)
    fake.answers["explain_queues"] = InvalidRequest(ErrorCode.UNKNOWN_MESSAGE.value, "older")
    assert "mails" in taskq("queues", "list").stdout


def test_equal_errors_are_counted(fake: Any, taskq: Any) -> None:
    group = Failure("shop.send", "ValueError", "no order #", 12_000, 3, NOW, NOW, ID)
    fake.answers["failures"] = Failures((group,), False, 100_000)
    outcome = taskq("dead", "list", "--group", "--since", "1h", "--queue", "mails")
    for text in (
        "at least 12,000 dead, at least 3 retrying",
        "shop.send",
        "ValueError: no order #",
    ):
        assert text in " ".join(outcome.stdout.split())
    assert "latest 100,000 failures" in outcome.stderr
    name, _, asked = fake.calls[0]
    assert (name, asked["queue"]) == ("failures", "mails")
    assert asked["since"] is not None
    document = json.loads(taskq("dead", "list", "--group", "--json").stdout)
    assert document["groups"][0]["dead"] == 12_000
    assert (document["complete"], document["more"]) == (False, False)
    assert taskq("dead", "list", "--since", "1h").exit_code == 2


def test_dead_tasks_with_equal_errors_stand_together(fake: Any, taskq: Any) -> None:
    reasons = ("KeyError: 'a'", "ValueError: no order 7", "ValueError: no order 12")
    fake.answers["dead"] = [status(name="shop.send", reason=one, attempts=()) for one in reasons]
    first, second = taskq("dead", "list").stdout.strip().split("\n\n")
    assert first.startswith("shop.send: 2 dead\nValueError: no order 12\n")
    assert (first.count(str(ID)), second.count(str(ID))) == (2, 1)


def test_a_part_is_not_shown_as_the_whole(fake: Any, taskq: Any) -> None:
    fake.answers["dead"] = [status(name="send")] * 3
    assert "send: at least 2 dead" in taskq("dead", "list", "--limit", "2").stdout
    group = Failure("send", "ValueError", "no", 1, 0, NOW, NOW, ID)
    fake.answers["failures"] = Failures((group,) * 3, True, 3)
    assert "2 smaller groups" in taskq("dead", "list", "--group", "--limit", "1").stderr
    task = RunningTask(ID, "send", "mails", NOW)
    fake.answers["workers"] = [WorkerStatus("ab", "w", 9, 0, 9, 0, 0, NOW, (), 0, (task,) * 3)]
    assert "send and 6 more" in taskq("workers").stdout


@pytest.mark.parametrize("command", [["dead", "list"], ["tasks"]])
def test_a_task_keeps_its_name_at_80_columns(command: list[str], fake: Any, taskq: Any) -> None:
    name = "billing.tasks.validate_customer"
    fake.answers[command[0]] = [status(name=name)]
    assert name in taskq(*command).stdout


def test_queues_alone_lists_them(fake: Any, taskq: Any) -> None:
    fake.answers["queues"] = [replace(queue("mails"), paused=False, scheduled=1)]
    fake.answers["explain_queues"] = [wait_reason(Cause("unknown_name", "mails"), 1)]
    assert "unknown name" in taskq("queues").stdout
    assert taskq("queues", "--json").stdout == taskq("queues", "list", "--json").stdout
    assert "purge" in taskq("queues", "--help").stdout


def test_workers_show_their_queues_and_tasks(fake: Any, taskq: Any) -> None:
    task = RunningTask(ID, "shop.send", "mails", NOW - timedelta(seconds=3))
    worker = WorkerStatus(
        "ab" * 16, "laptop-1", 4, 0.5, 1, 0.0, 0, NOW, tuple("abcdefghij"), 12, (task,)
    )
    fake.answers["workers"] = [worker]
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


def test_submit_takes_the_options_of_the_app(shop: str, fake: Any, taskq: Any) -> None:
    fake.answers["submit_spec"] = SimpleNamespace(id=ID, joined=False)
    submit = ("submit", "--app", f"{shop}:app")
    outcome = taskq(*submit, f"{shop}.greet", "--json-args", '["Ann"]', "--priority", "3")
    assert outcome.stdout == f"{ID}\n", outcome.stderr
    assert fake.made[0][0] == "taskq://shop:1"
    (spec,) = fake.calls[0][1]
    assert (spec.queue, spec.name, spec.priority) == ("shop", f"{shop}.greet", 3)
    assert (spec.max_retries, spec.run_timeout, spec.payload) == (7, 9, b'{"args":["Ann"]}')
    taskq(*submit, "other", f"{shop}.greet", "--json-args", '{"name": "Ann"}', "--url", "taskq://x")
    assert (fake.made[1][0], fake.calls[1][1][0].queue) == ("taskq://x", "other")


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
    arguments: list[str], text: str, shop: str, fake: Any, taskq: Any
) -> None:
    outcome = taskq("submit", "--app", *(one.replace("{}", shop) for one in arguments))
    assert outcome.exit_code == 2
    assert text.replace("{}", shop) in outcome.stderr
    assert not fake.calls
