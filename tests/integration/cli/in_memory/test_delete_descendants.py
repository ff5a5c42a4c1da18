"""Deleting workflows together with their children."""

from contextlib import suppress
from typing import Any

import pytest

from taskq import App, TaskFailed, chain
from taskq.client.features import acting
from taskq.testing import Broker


@pytest.fixture
def app(broker: Broker) -> Any:
    """An app with a dead workflow for each of the customers 7 and 8, each with two children."""
    with App(broker.url) as app:

        @app.task(name="label")
        def label(address: str) -> str:
            return address

        @app.task(name="mail", max_retries=0)
        def mail(address: str) -> None:
            raise ConnectionError("503")

        @app.workflow(name="order", tags=["customer"], max_retries=0)
        def order(customer: int) -> None:
            chain(label.spec("Main Street"), label).submit().result()
            with suppress(TaskFailed):
                mail.submit("Main Street").result()
            raise ValueError("no paper")

        order.submit(7)
        order.submit(8)
        broker.run(app)
        yield app


def names_of_tasks(app: App) -> list[str]:
    return sorted(task.name for task in app.client.tasks())


def test_a_deletion_by_tag_takes_the_children_and_graphs_of_that_customer(
    app: App, taskq: Any
) -> None:
    before = names_of_tasks(app)

    assert taskq("delete", "--tag", "customer:7", "--yes").exit_code == 0

    assert sorted(names_of_tasks(app) * 2) == before


@pytest.mark.parametrize("command", ["dead delete", "delete"])
def test_a_named_child_that_goes_with_its_workflow_counts_as_deleted(
    app: App, taskq: Any, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acting, "ACT_COUNT_MAX", 1)
    parents_first = sorted(app.client.dead(), key=lambda task: task.parent is not None)

    result = taskq(*command.split(), *(str(task.id) for task in parents_first), "--yes")

    assert result.exit_code == 0
    assert "4 tasks deleted" in result.stdout
    assert names_of_tasks(app) == []


def test_a_deletion_of_all_dead_tasks_takes_their_descendants(app: App, taskq: Any) -> None:
    result = taskq("dead", "delete", "--all", "--yes")

    assert result.exit_code == 0
    assert "4 tasks deleted" in result.stdout
    assert names_of_tasks(app) == []


@pytest.mark.parametrize(
    ("command", "mentions_children"),
    [
        ("delete ORDER", True),
        ("delete --tag customer:7", True),
        ("dead delete --all", True),
        ("delete MAIL", False),
    ],
)
def test_the_confirmation_says_that_children_are_deleted_too(
    app: App, taskq: Any, person: Any, command: str, mentions_children: bool
) -> None:
    ids = {task.name.upper(): str(task.id) for task in app.client.tasks()}

    result = taskq(*(ids.get(word, word) for word in command.split()))

    assert len(person.questions) == 1
    assert ("children" in result.stderr) == mentions_children
