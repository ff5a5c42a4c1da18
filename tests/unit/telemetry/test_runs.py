import asyncio
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.trace import SpanKind, StatusCode

from taskq.client.runtime.current_run import current_run
from taskq.functions.function import Ended, run, run_coroutine
from taskq.telemetry.points import run_ended, sending
from tests.recorded import PROVIDER, Recorded, leads_to
from tests.unit.telemetry.made import ID_TEXT, claimed, command, running_task


class OutOfStock(Exception):
    pass


@pytest.fixture
def task(recorded: Recorded) -> Any:
    with sending([command()], "shop") as sent:
        task = running_task(sent.commands[0])
    token = current_run.set(task)
    yield task
    current_run.reset(token)


@pytest.mark.usefixtures("task")
def test_a_run_is_a_trace_of_its_own_linked_to_the_submit(recorded: Recorded) -> None:
    seen = []

    def greet() -> None:
        seen.append(trace.get_current_span().get_span_context())

    with PROVIDER.get_tracer("test").start_as_current_span("left behind"):
        assert run(greet, b"", {}).ok
    span = recorded.span("process mails")
    (link,) = span.links
    assert seen == [span.get_span_context()]
    assert leads_to(link, recorded.span("send mails"))
    assert span.parent is None
    assert span.kind is SpanKind.CONSUMER
    assert dict(span.attributes or {}) == {
        "messaging.system": "taskq",
        "messaging.destination.name": "mails",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.message.id": ID_TEXT,
        "messaging.taskq.task.name": "greet",
        "messaging.taskq.task.attempt": 2,
    }
    assert not trace.get_current_span().get_span_context().is_valid


@pytest.mark.usefixtures("task")
def test_a_failure_has_its_type_and_a_short_text(recorded: Recorded) -> None:
    def greet() -> None:
        raise OutOfStock("no tea " * 10_000)

    ended = run(greet, b"", {})
    assert not ended.ok
    assert len(ended.error) > 10_000
    span = recorded.span("process mails")
    name = f"{OutOfStock.__module__}.OutOfStock"
    assert (span.attributes or {})["error.type"] == name
    assert span.status.status_code is StatusCode.ERROR
    assert len(span.status.description or "") == 250
    (event,) = span.events
    found = {key: str(value) for key, value in (event.attributes or {}).items()}
    assert found["exception.type"] == name
    assert len(found["exception.message"]) == 250
    assert len(found["exception.stacktrace"]) == 4_000
    assert found["exception.stacktrace"].endswith("in greet)")


@pytest.mark.usefixtures("task")
def test_a_cancelled_coroutine_has_a_type(recorded: Recorded) -> None:
    async def greet() -> None:
        raise asyncio.CancelledError

    ended = asyncio.run(run_coroutine(greet, b"", {}, lambda: "the time limit is over"))
    assert not ended.ok
    assert (recorded.span("process mails").attributes or {})["error.type"] == "taskq.RunStopped"


def test_a_function_outside_of_a_worker_has_no_span(recorded: Recorded) -> None:
    assert run(list, b"", {}).ok
    assert recorded.spans() == []


def test_the_worker_measures_runs(recorded: Recorded) -> None:
    task = claimed(command("measured"))
    run_ended(task, Ended(True), 0.5)
    run_ended(task, Ended(False, error="KeyError: 'tea'"), 0.25)
    found = {
        point.attributes.get("error.type"): point.sum
        for point in recorded.metric("messaging.process.duration")
        if point.attributes["messaging.destination.name"] == "measured"
    }
    assert found == {None: 0.5, "KeyError": 0.25}
