"""`taskq tasks` shows the arguments and terms that `taskq status` shows, with few requests."""

import json
from typing import Any

import pytest

from taskq.cli.tasks import listed_arguments
from taskq.client import Client
from taskq.commands import ListTasks
from taskq.errors import ErrorCode, InvalidRequest
from taskq.messages.search import ARGUMENTS_COUNT_MAX
from taskq.testing import Broker

COMPARED = ("args", "args_hidden", "terms", "tags")


@pytest.fixture
def client(broker: Broker) -> Client:
    """Provides a client whose cluster has tasks of several kinds, and more than one batch."""
    client = broker.client()
    client.submit("q", b"private", unique="ann@example.org", headers={"taskq-hide-args": "1"})
    client.submit("q", b'{"args": [4711]}', tags=["order:4711"], lane="ann")
    client.submit("q", b"x" * 5_000)
    client.submit("q", b"dropped").cancel()
    client.submit("q", b"kept", keep_args=True).cancel()
    client.submit_many([{"queue": "q", "payload": b"%d" % n} for n in range(ARGUMENTS_COUNT_MAX)])
    return client


def listed(taskq: Any, *options: str) -> list[dict[str, Any]]:
    documents: list[dict[str, Any]] = json.loads(taskq("tasks", "--json", *options).stdout)["tasks"]
    return documents


@pytest.mark.parametrize("options", [[], ["--no-args"]])
def test_a_listing_agrees_with_the_statuses(
    client: Client, taskq: Any, options: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(Client, "statuses")
    documents = listed(taskq, *options)
    assert len(documents) == 5 + ARGUMENTS_COUNT_MAX
    for document in documents:
        status = client.status(document["id"], args=not options)
        expected = [status.args, status.payload_hidden, status.terms, list(status.tags)]
        assert [document[name] for name in COMPARED] == expected
    assert "ann@example.org" not in json.dumps(documents)


@pytest.mark.usefixtures("client")
def test_an_older_cluster_gives_the_same_listing(
    taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise InvalidRequest(ErrorCode.UNKNOWN_MESSAGE.value, "too old")

    expected = listed(taskq)
    monkeypatch.setattr(listed_arguments, "ask_together", refuse)
    assert listed(taskq) == expected


def test_a_task_that_was_deleted_meanwhile_shifts_no_arguments(client: Client) -> None:
    views = listed_arguments.list_views(client, ListTasks(), limit=10)
    client.actions.delete([views[3].task_id])
    completed = listed_arguments.with_arguments(client, views, args=True)
    assert [task.payload for task in completed[3:6]] == [None, b"kept", b"0"]


@pytest.mark.parametrize("options", [[], ["--json"]])
def test_control_characters_do_not_reach_the_terminal(broker, taskq, options):
    broker.client().submit("q", "clear\x1b[2J\x9b2J".encode())

    output = taskq("tasks", *options).stdout

    assert "clear" in output
    assert "\x1b" not in output
    assert "\x9b" not in output
