"""A redrive from a step, under both names of the command."""

import json
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from taskq import App, TaskFailed, step
from taskq.testing import Broker
from tests.unit.cli.documented import check
from tests.unit.cli.tasks.made import dead


@pytest.fixture
def order(broker: Broker) -> Any:
    """A dead workflow. `runs()` lets it run, and returns the steps that it has carried out."""
    steps: list[str] = []
    with App(broker.url) as app:

        @app.workflow(name="order", max_retries=0)
        def workflow() -> None:
            for name in ("charge", "pack"):
                step(name, steps.append, name)
            raise ValueError("no paper")

        def runs() -> list[str]:
            steps.clear()
            broker.run(app)
            return steps

        task_id = str(workflow.submit().id)
        assert runs() == ["charge", "pack"]
        yield SimpleNamespace(id=task_id, runs=runs)


@pytest.mark.parametrize("name", ["redrive ID", "dead redrive ID", "redrive --name order --yes"])
def test_every_redrive_goes_back_to_a_step(name: str, order: Any, taskq: Any) -> None:
    words = name.replace("ID", order.id).split()
    again = {"": [], "--from pack": ["pack"], "--from-start": ["charge", "pack"]}
    for flags, steps in again.items():
        assert taskq(*words, *flags.split()).stdout == "1 task redriven.\n"
        assert order.runs() == steps
    refused = taskq(*words, "--from", "pak")
    assert (refused.exit_code, 'has no step "pak"' in refused.stderr) == (1, True)
    assert taskq(*words, "--from", "").exit_code == 2
    assert taskq(*words, "--from", "pack", "--from-start").exit_code == 2


def test_a_redrive_from_a_step_asks_about_a_filter(order: Any, broker: Broker, taskq: Any) -> None:
    plain = dead(broker.client())
    assert "Pass --yes" in taskq("redrive", "--all", "--from", "pack").stderr
    assert order.runs() == []
    outcome = taskq("redrive", "--all", "--from", "pack", "--yes", "--json")
    document = check("redrive", json.loads(outcome.stdout))
    assert (outcome.exit_code, document["selected"], document["done"]) == (1, 2, 1)
    assert (document["skipped"], [*document["errors"]]) == ({"not_found": 1}, [plain])


def test_a_task_that_changes_during_the_question_is_left_alone(
    order: Any, broker: Broker, taskq: Any, person: Any
) -> None:
    def die_again() -> None:
        broker.advance(1)
        broker.client().redrive([order.id])
        order.runs()

    person.meanwhile = die_again
    outcome = taskq("redrive", "--name", "order", "--from-start", "--json")
    assert json.loads(outcome.stdout)["skipped"] == {"changed": 1}
    assert order.runs() == []


def test_a_child_is_left_to_its_parent_if_the_filter_has_both(broker: Broker, taskq: Any) -> None:
    with App(broker.url) as app:
        charge = app.task(name="charge", max_retries=0)(lambda: 1 / 0)
        app.workflow(name="order", max_retries=0)(lambda: charge.submit().result()).submit()
        broker.run(app)
        outcome = taskq("redrive", "--all", "--yes", "--from-start", "--json")
    said = json.loads(outcome.stdout)
    assert (outcome.exit_code, said["skipped"]) == (0, {"left_to_parent": 1})


@pytest.fixture
def shipment(broker: Broker) -> str:
    """The id of a dead child, whose order was refunded."""
    with App(broker.url) as app:
        ship = app.task(name="ship", max_retries=0)(lambda: 1 / 0)

        @app.workflow
        def order() -> None:
            try:
                ship.submit().result()
            except TaskFailed:
                step("refund", list)

        order.submit()
        broker.run(app)
        return str(next(app.client.dead()).id)


@pytest.mark.parametrize(
    "command",
    [
        "dead redrive --all",
        "dead redrive --queue default --from-start",
        "redrive --all --yes",
        "redrive --name ship --from-start --yes",
    ],
)
def test_a_bulk_redrive_skips_the_child_of_a_refunded_order(
    command: str, shipment: str, broker: Broker, taskq: Any
) -> None:
    outcome = taskq(*command.split(), "--json")
    assert outcome.exit_code == 0
    assert json.loads(outcome.stdout)["skipped"] == {"handled": 1}
    assert broker.client().status(shipment).state.name == "DEAD"


@pytest.mark.parametrize("command", ["dead redrive", "redrive"])
def test_the_child_of_a_refunded_order_is_redriven_by_its_id(
    command: str, shipment: str, broker: Broker, taskq: Any
) -> None:
    assert taskq(*command.split(), shipment).exit_code == 0
    assert broker.client().status(shipment).state.name == "READY"


def test_the_dead_children_of_a_skipped_child_are_no_errors(broker: Broker, taskq: Any) -> None:
    with App(broker.url) as app:
        label = app.task(name="label", max_retries=0)(lambda: 1 / 0)
        ship = app.workflow(name="ship")(lambda: label.submit().result())

        @app.workflow
        def order() -> None:
            with suppress(TaskFailed):
                ship.submit().result()

        order.submit()
        broker.run(app)
    outcome = taskq("dead", "redrive", "--all")
    assert outcome.exit_code == 0
    assert outcome.stdout == "0 tasks redriven.\n"
    assert "1 child task whose workflow has handled" in outcome.stderr


@pytest.fixture
def mail(broker: Broker) -> str:
    """The id of a dead child, which its completed workflow has not awaited."""
    with App(broker.url) as app:
        send = app.task(name="mail", max_retries=0)(lambda: 1 / 0)

        @app.workflow
        def order() -> None:
            send.submit()

        order.submit()
        broker.run(app)
        return str(next(app.client.dead()).id)


@pytest.mark.parametrize("command", ["redrive --all", "redrive --name mail --from-start"])
def test_the_question_warns_of_an_unmarked_child_whose_workflow_has_ended(
    command: str, mail: str, broker: Broker, taskq: Any, person: Any
) -> None:
    dead(broker.client())
    person.answer = False
    assert "1 child task whose workflow has ended" in taskq(*command.split()).stderr
    assert broker.client().status(mail).state.name == "DEAD"


@pytest.mark.usefixtures("mail")
def test_a_redrive_that_never_asks_still_runs_that_child(taskq: Any) -> None:
    outcome = taskq("dead", "redrive", "--all")
    assert (outcome.exit_code, outcome.stdout) == (0, "1 task redriven.\n")
    assert "1 child task whose workflow has ended" in outcome.stderr


def test_descendants_that_go_on_with_their_workflow_are_no_errors(
    broker: Broker, taskq: Any
) -> None:
    with App(broker.url) as app:
        ship = app.task(name="ship", max_retries=0)(lambda: 1 / 0)
        fulfil = app.workflow(name="fulfil")(lambda: ship.submit().result())
        app.workflow(name="order")(lambda: fulfil.submit().result()).submit()
        broker.run(app)
        outcome = taskq("dead", "redrive", "--all")
    assert outcome.exit_code == 0
    assert outcome.stdout == "1 task redriven.\n"
    assert "2 left to parent" in outcome.stderr


@pytest.mark.parametrize("command", ["dead redrive --queue post", "redrive --queue post --yes"])
def test_a_child_that_needs_an_unselected_parent_is_an_error(
    command: str, broker: Broker, taskq: Any
) -> None:
    with App(broker.url) as app:
        ship = app.task(name="ship", queue="post", max_retries=0)(lambda: 1 / 0)
        order = app.workflow(name="order")(lambda: ship.submit().result()).submit()
        broker.run(app)

        outcome = taskq(*command.split())

    assert outcome.exit_code == 1
    assert str(order.id) in outcome.stderr
