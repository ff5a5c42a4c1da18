"""Plans that other programs write: the format, and what is refused by REST and by a worker."""

import json

import pytest

import taskq
from cluster.gateway.rest.documents import read_command
from taskq.messages.flow import NewTask
from taskq.testing import Broker
from tests.integration.workflows.conftest import error_of

PART = {"name": "add"}
INVALID = [
    ({}, 'kwargs: must be an object with the array "parts"'),
    ({"parts": [], "output": 1}, "kwargs.output: unknown field"),
    ({"parts": [7]}, "parts[0]: must be an object"),
    ({"parts": [{}]}, "parts[0].name: must be the name of a task"),
    ({"parts": [PART | {"retries": 1}]}, "parts[0].retries: unknown field"),
    ({"parts": [PART | {"queue": "a b"}]}, "parts[0].queue: "),
    ({"parts": [PART | {"priority": 999}]}, "parts[0].priority: "),
    ({"parts": [PART | {"delay": "soon"}]}, "parts[0].delay: "),
    ({"parts": [PART | {"run_at": "2027-01-31"}]}, "has no time zone"),
    ({"parts": [PART | {"headers": []}]}, "parts[0].headers: must be an object"),
    ({"parts": [PART | {"headers": {"content-type": 1}}]}, "parts[0].headers"),
    ({"parts": [PART | {"args": {}}]}, "parts[0].args: must be an array"),
    ({"parts": [PART | {"args": [], "payload": 1}]}, "payload: cannot be combined with args"),
    ({"parts": [PART | {"payload_base64": "?"}]}, "payload_base64: must be Base64"),
    (
        {"parts": [PART | {"after": [0]}]},
        "parts[0].after: 0 is not the step or index of an earlier",
    ),
    (
        {"parts": [PART, PART | {"args": [{"$result": "ad"}]}]},
        "parts[1].args: 'ad' is not the step",
    ),
    ({"parts": [PART | {"step": "a"}] * 2}, "parts[1].step: the name 'a' is used twice"),
    ({"parts": [PART], "result": {"$result": 1}}, "result: 1 is not the step or index"),
    ({"parts": [PART] * 20_000}, "the plan has 20,000 parts, and may have 19,997"),
]


def submit(app: taskq.App, plan: object) -> taskq.Handle:
    payload = json.dumps({"kwargs": plan}).encode()
    return app.handle(app.client.submit("default", payload, name="taskq.graph").id)


def test_a_plan_written_by_hand(app: taskq.App, broker: Broker) -> None:
    @app.task(name="add")
    def add(a, b=1):
        return a + b

    inner = {"parts": [PART | {"args": [5]}, PART | {"args": [{"$result": 0}]}]}
    parts = [
        PART | {"args": [1], "timeout": "10s", "delay": "1m", "queue": None, "after": None},
        PART | {"kwargs": {"a": {"$result": "add"}, "b": {"$result": 0}}, "step": "twice"},
        {"name": "taskq.graph", "kwargs": inner, "after": ["twice"]},
    ]
    result = {"twice": {"$result": "twice"}, "inner": {"$result": 2}, "plain": {"$$result": 0}}
    handles = submit(app, {"parts": parts, "result": result}), submit(app, {"parts": parts})
    broker.run(app)
    broker.advance(60)
    broker.run(app)
    assert handles[0].result(0) == {"twice": 4, "inner": 7, "plain": {"$result": 0}}
    assert handles[1].result(0) == 7


def test_an_invalid_plan_is_refused_and_runs_no_part(app: taskq.App, broker: Broker) -> None:
    app.task(name="add")(lambda: None)
    for plan, text in INVALID:
        request = {"name": "taskq.graph", "kwargs": plan}
        with pytest.raises(ValueError, match=r".") as refused:
            read_command(NewTask, request, {"queue": "default"})
        assert text in str(refused.value)
        handle = submit(app, plan)
        assert broker.run(app) == 1
        assert error_of(handle).startswith("The graph is invalid: ")
        assert text in error_of(handle)


@pytest.mark.parametrize("options", [{"delay": "1M"}, {"lane": "a", "lane_rate": "5/M"}])
def test_a_capital_m_is_refused_unless_the_plan_is_stored(
    app: taskq.App, broker: Broker, options: dict[str, str]
) -> None:
    app.task(name="add")(lambda: 7)
    plan = {"parts": [PART | options]}
    with pytest.raises(ValueError, match="minutes or months"):
        read_command(NewTask, {"name": "taskq.graph", "kwargs": plan}, {"queue": "default"})
    handle = submit(app, plan)
    broker.run(app)
    broker.advance(60)
    broker.run(app)
    assert handle.result(0) == 7


def test_rest_hides_a_plan_with_hidden_arguments() -> None:
    hidden = {"parts": [PART | {"args": ["secret"], "headers": {"taskq-hide-args": "yes"}}]}
    nested = {"parts": [{"name": "taskq.graph", "kwargs": hidden}]}
    for plan, expected in (({"parts": [PART]}, False), (hidden, True), (nested, True)):
        task = read_command(NewTask, {"name": "taskq.graph", "kwargs": plan}, {"queue": "default"})
        assert ("taskq-hide-args" in task.headers) is expected
