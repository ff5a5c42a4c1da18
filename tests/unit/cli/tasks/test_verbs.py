"""cancel, redrive, delete and purge under each of their names."""

import json
from typing import Any

import pytest

from taskq.client import Client
from taskq.results import TaskState
from taskq.testing import Broker
from tests.unit.cli.tasks.made import ID, dead, running


def test_cancel_says_what_follows(client: Client, taskq: Any) -> None:
    task_id = running(client)
    assert taskq("cancel", task_id).stdout == f"{task_id} leased; its worker was asked to stop\n"
    assert taskq("cancel", task_id, "--force").stdout == f"{task_id} cancelled\n"


def test_cancel_of_several_goes_on_after_a_refusal(client: Client, taskq: Any) -> None:
    other = str(client.submit("mails").id)
    outcome = taskq("cancel", str(ID), other, "--json")
    assert outcome.exit_code == 1
    assert json.loads(outcome.stdout) == {
        "tasks": [{"id": other, "state": "cancelled", "requested": False}],
        "errors": {str(ID): f"there is no task {ID} [NOT_FOUND]"},
    }


def test_redrive_of_a_whole_queue(client: Client, taskq: Any) -> None:
    wanted, other = dead(client), dead(client, queue="other")
    outcome = taskq("dead", "redrive", "--queue", "mails")
    assert (outcome.exit_code, outcome.stdout) == (0, "1 task redriven.\n")
    assert [one.state.name for one in client.statuses([wanted, other])] == ["READY", "DEAD"]


@pytest.mark.parametrize(
    ("verb", "done"), [(["redrive"], "redriven"), (["delete", "--yes"], "deleted")]
)
def test_taskq_dead_takes_only_dead_tasks(
    verb: list[str], done: str, client: Client, taskq: Any
) -> None:
    cancelled = client.submit("other", keep_args=True)
    cancelled.cancel()
    outcome = taskq("dead", *verb, dead(client), str(cancelled.id), "--json")
    document = json.loads(outcome.stdout)
    assert (outcome.exit_code, [*document], document[done]) == (1, [done, "errors"], 1)
    assert document["errors"] == {str(cancelled.id): f"task {cancelled.id} is not dead"}
    assert outcome.stderr == f"Task {cancelled.id} is not dead.\n"
    assert taskq(*verb, str(cancelled.id)).stdout == f"1 task {done}.\n"


@pytest.mark.parametrize(("word", "state"), [("waiting", "ready"), ("running", "leased")])
def test_a_state_can_be_given_as_the_web_ui_names_it(
    word: str, state: str, client: Client, taskq: Any
) -> None:
    running(client)
    client.submit("mails")

    listed = json.loads(taskq("tasks", "--state", word, "--json").stdout)["tasks"]
    cancelled = json.loads(taskq("cancel", "--state", word, "--yes", "--json").stdout)

    assert [task["state"] for task in listed] == [state]
    assert cancelled["done"] == 1


@pytest.mark.parametrize("arguments", [[], [str(ID), "--all"], ["--all", "--queue", "x"]])
def test_redrive_needs_exactly_one_choice(arguments: list[str], broker: Broker, taskq: Any) -> None:
    outcome = taskq("dead", "redrive", *arguments)
    assert outcome.exit_code == 2
    assert "task ids, --queue NAME or --all" in outcome.stderr


def test_delete_asks_first(client: Client, taskq: Any) -> None:
    task_id = dead(client)
    outcome = taskq("dead", "delete", "--all", stdin="y\n")  # not a terminal: nobody is there
    assert outcome.exit_code == 1
    assert "Pass --yes to delete" in outcome.stderr
    assert client.status(task_id).state is TaskState.DEAD
    assert taskq("dead", "delete", "--all", "--yes").stdout == "1 task deleted.\n"
    assert client.statuses([task_id]) == [None]


def test_purge_asks_first(client: Client, taskq: Any) -> None:
    client.submit_many([{"queue": "mails", "delay": delay} for delay in (None, None, 60)])
    outcome = taskq("queues", "purge", "mails")
    assert outcome.exit_code == 1
    assert "Pass --yes to purge" in outcome.stderr
    purged = taskq("queues", "purge", "mails", "--yes").stdout
    assert purged == "Queue mails purged, 3 tasks cancelled.\n"
