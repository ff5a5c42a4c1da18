"""The arguments of a task with `hide_args` appear nowhere that taskq sends or shows the task."""

import json
import logging
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pydantic
import pytest
import sentry_sdk
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from taskq.messages.steps import ReadSteps
from taskq.testing import Broker

# Tracebacks and Sentry's events quote source lines, so no line may have the whole text.
CARD = "-".join(["4111", "secret"])
HIDING_HEADERS = {"taskq-hide-args": "yes"}


class Payment(pydantic.BaseModel):
    card: str

    @pydantic.field_validator("card")
    @classmethod
    def refuse(cls, card: str) -> str:
        raise ValueError(f"{card} has expired")


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url, keep_logs=True) as test_app:
        yield test_app


@pytest.fixture
def sentry_events() -> Iterator[list[str]]:
    events: list[str] = []
    client = sentry_sdk.Client(
        "http://key@127.0.0.1:1/1",
        before_send=lambda event, _: events.append(json.dumps(event)),
        default_integrations=False,
        auto_enabling_integrations=False,
    )
    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(client)
        yield events
    client.close()


def everything_shown(broker: Broker) -> str:
    """Returns what the command line and the client show of all tasks, lanes and schedules."""
    client = broker.client()
    lines = ["tasks", "lanes", "schedules list"]
    shown = []
    for task in client.tasks():
        lines.append(f"status {task.id}")
        shown += [repr(task), repr(client.status(task.id))]
        shown.append(repr(client.call(ReadSteps(task.id.bytes))))
    for line in lines:
        outcome = CliRunner().invoke(cli, [*line.split(), "--json", "--url", broker.url])
        assert outcome.exit_code != 2, outcome.stderr
        shown.append(outcome.output)
    shown += [f"found {CARD}" for _ in client.search(text=CARD)]
    return "\n".join(shown)


def decline(card: str) -> None:
    logging.getLogger("bank").warning("declined %s", card)
    raise ConnectionError


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_failed_task_with_a_unique_key(broker: Broker, app: taskq.App, is_hidden: bool) -> None:
    charge = app.task(max_retries=0, unique=True, keep_args=True, hide_args=is_hidden)(decline)
    charge.submit(CARD)
    assert (CARD not in everything_shown(broker)) is is_hidden
    broker.run(app)
    assert (CARD not in everything_shown(broker)) is is_hidden


def test_a_scheduled_task(broker: Broker, app: taskq.App) -> None:
    charge = app.task(max_retries=0, unique=True, hide_args=True)(decline)
    app.schedules.put("monthly", charge.s(CARD), every=3600)
    app.schedules["monthly"].trigger()
    broker.run(app)
    assert CARD not in everything_shown(broker)


def pay(payment: Payment) -> None: ...
def pay_all(payments: list[Payment]) -> None: ...
def add_up(amounts: dict[str, Decimal]) -> None: ...
async def add_up_async(amounts: dict[str, Decimal]) -> None: ...


@pytest.mark.parametrize(
    ("function", "options", "argument"),
    [
        (pay, {}, {"card": CARD}),
        (pay_all, {"batch": 2}, {"card": CARD}),
        (add_up, {}, {CARD: "many"}),
        (add_up_async, {}, {CARD: "many"}),
    ],
)
@pytest.mark.parametrize("hidden_by", ["nothing", "header", "function"])
def test_the_error_of_an_invalid_argument(
    broker: Broker,
    app: taskq.App,
    caplog: pytest.LogCaptureFixture,
    function: Any,
    options: dict[str, Any],
    argument: object,
    hidden_by: str,
) -> None:
    app.task(name="pay", hide_args=hidden_by == "function", **options)(function)
    headers = HIDING_HEADERS if hidden_by == "header" else {}
    payload = json.dumps({"args": [argument]}).encode()
    handle = app.client.submit("default", payload, name="pay", headers=headers)
    broker.run(app)
    with pytest.raises(taskq.TaskFailed, match="TypeError") as failed:
        handle.result(timeout=0)
    assert (CARD in failed.value.message) is (hidden_by == "nothing")
    assert (CARD in caplog.text) is (hidden_by == "nothing")


def test_the_error_of_a_task_that_submits_an_invalid_argument(
    broker: Broker, app: taskq.App
) -> None:
    hidden = app.task(hide_args=True)(add_up)
    parent = app.task(name="parent", max_retries=0)(lambda: hidden.submit({CARD: object()}))
    handle = parent.submit()
    broker.run(app)
    with pytest.raises(taskq.TaskFailed, match="amounts"):
        handle.result(timeout=0)
    assert CARD not in everything_shown(broker)


def report_and_decline(card: str) -> None:
    try:
        decline(card)
    except ConnectionError:
        sentry_sdk.capture_exception()
    raise TimeoutError


@pytest.mark.parametrize("is_hidden", [False, True])
@pytest.mark.parametrize("in_step", [False, True])
def test_sentry_gets_no_variables(
    broker: Broker, app: taskq.App, sentry_events: list[str], is_hidden: bool, in_step: bool
) -> None:
    options: dict[str, Any] = {"name": "charge", "max_retries": 0, "hide_args": is_hidden}
    if in_step:
        charge = app.workflow(**options)(lambda card: taskq.step("a", report_and_decline, card))
    else:
        charge = app.task(**options)(report_and_decline)
    charge.submit(CARD)
    broker.run(app)
    assert [CARD in event for event in sentry_events] == [not is_hidden] * 2


def test_a_tag_cannot_name_a_hidden_argument(app: taskq.App) -> None:
    advice = "tags=lambda card"
    with pytest.raises(ValueError, match=advice):
        app.task(name="hidden", hide_args=True, tags="card")(decline)
    visible = app.task(name="visible", tags="card")(decline)
    with pytest.raises(ValueError, match=advice):
        visible.options(hide_args=True)
    with pytest.raises(ValueError, match=advice):
        visible.options(headers=HIDING_HEADERS)


@pytest.mark.parametrize("is_by_name", [False, True])
def test_a_lane_shows_only_the_argument_that_it_names(
    broker: Broker, app: taskq.App, is_by_name: bool
) -> None:
    app.task(name="charge", hide_args=True, lane="shop")(lambda shop, card: None)
    broker.run(app)
    with taskq.App(broker.url) as caller:
        (caller if is_by_name else app).submit("charge", "north", CARD)
    shown = everything_shown(broker)
    assert "north" in shown
    assert CARD not in shown


def test_a_hidden_child_and_undo_of_a_visible_workflow(broker: Broker, app: taskq.App) -> None:
    charge = app.task(name="charge", hide_args=True, unique=True)(lambda card: None)
    refund = app.task(name="refund", hide_args=True, max_retries=0)(decline)

    @app.workflow(max_retries=0)
    def order() -> None:
        taskq.undo(refund.spec(CARD))
        charge.submit(CARD).result()
        raise taskq.NoRetry("sold out")

    handle = order.submit()
    broker.run(app)
    assert CARD not in everything_shown(broker)
    steps = broker.client().call(ReadSteps(handle.id.bytes)).steps
    assert [step.digest for step in steps if step.child_id] == [0, 0]


@pytest.mark.parametrize("has_hidden_part", [False, True])
def test_a_hidden_graph_hides_all_its_parts(
    broker: Broker, app: taskq.App, has_hidden_part: bool
) -> None:
    check = app.task(name="check", hide_args=has_hidden_part)(lambda card: None)
    charge = app.task(name="charge", max_retries=0)(decline)
    taskq.group(check.spec(CARD), charge.spec(CARD)).options(hide_args=True).submit()
    broker.run(app)
    assert len(list(broker.client().tasks())) == 3
    assert CARD not in everything_shown(broker)


@pytest.mark.parametrize("is_published", [False, True])
@pytest.mark.parametrize("way", ["flat", "nested", "plan"])
def test_a_graph_that_names_a_hidden_function(
    broker: Broker, app: taskq.App, is_published: bool, way: str
) -> None:
    app.task(name="charge", hide_args=True, max_retries=0)(decline)
    if is_published:
        broker.run(app)
    with taskq.App(broker.url) as caller:
        graph = caller.graph(max_retries=0)
        graph.add(caller.by_name("charge").spec(CARD))
        if way == "flat":
            graph.submit()
        elif way == "nested":
            caller.graph().submit(graph)
        else:
            caller.submit("taskq.graph", parts=[{"name": "charge", "args": [CARD]}])
    assert CARD not in everything_shown(broker)
    broker.run(app)
    assert "charge" in {task.name for task in broker.client().dead()}
    assert CARD not in everything_shown(broker)


def test_a_hidden_part_leaves_the_other_parts_visible(broker: Broker, app: taskq.App) -> None:
    check = app.task(name="check", hide_args=True)(lambda card: None)
    mail = app.task(name="mail", keep_args=True)(lambda address: None)
    taskq.group(check.spec(CARD), mail.spec("ann@example.org")).submit()
    broker.run(app)
    shown = everything_shown(broker)
    assert "ann@example.org" in shown
    assert CARD not in shown
