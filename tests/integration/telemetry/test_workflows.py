"""One trace covers a workflow."""

from collections import Counter
from collections.abc import Iterator

import pytest
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ParentBased
from opentelemetry.trace import StatusCode

import taskq
from taskq.testing import Broker
from tests.integration.gateway.page.orders import approved, orders
from tests.recorded import PROVIDER, Recorded, recording


@pytest.fixture
def recorded() -> Iterator[Recorded]:
    with recording() as found:
        yield found


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url, queue="shop") as made:
        yield made


def names_in(recorded: Recorded, trace_id: int) -> Counter[str]:
    return Counter(span.name for span in recorded.spans() if span.context.trace_id == trace_id)


def test_runs_steps_waits_and_children(recorded: Recorded, broker: Broker, app: taskq.App) -> None:
    handle = orders(app).order.submit(17)
    trace_id = recorded.span("send shop").context.trace_id
    broker.run(app)
    broker.advance(3600)
    approved.send(handle, "Ann")
    broker.run(app)
    assert handle.result(timeout=0) == "parcel-17"
    names = names_in(recorded, trace_id)
    runs = [span for span in recorded.spans() if span.name.startswith("process")]
    assert names["process shop"] + names["process billing"] == len(runs) >= 8
    steps = {name: count for name, count in names.items() if name.startswith("step")}
    assert steps == {"step charge": 1, "step weigh": 1, "step label": 1}
    assert names['wait for the children of "mails"'] == 1
    wait = recorded.span('wait for the signal "approved"')
    assert wait.context.trace_id == trace_id
    assert (wait.end_time - wait.start_time) / 1e9 == pytest.approx(3600, abs=1)
    assert {span.status.status_code for span in recorded.spans()} == {StatusCode.UNSET}
    by_id = {span.context.span_id: span for span in recorded.spans()}
    above, span = [], recorded.span("step weigh")
    while span.parent is not None:
        span = by_id[span.parent.span_id]
        above.append(span.name)
    assert above == ["process shop", "send shop", "process shop", "send shop"]


def test_a_retry_repeats_the_step_and_not_the_wait(
    recorded: Recorded, broker: Broker, app: taskq.App
) -> None:
    errors = [KeyError("once")]

    async def flaky() -> None:
        with PROVIDER.get_tracer("shop").start_as_current_span("own"):
            if errors:
                raise errors.pop()

    @app.workflow(name="flow")
    async def flow() -> None:
        await taskq.sleep_async("nap", 5)
        await taskq.step_async("call", flaky)

    handle = flow.submit()
    for _ in range(3):
        broker.run(app)
        broker.advance(60)
    assert handle.result(timeout=0) is None
    assert recorded.span('wait for the end of the sleep "nap"')
    first, second = recorded.spans("step call")
    assert (first.attributes["error.type"], second.status.is_ok) == ("KeyError", True)
    parents = [span.parent.span_id for span in recorded.spans("own")]
    assert parents == [first.context.span_id, second.context.span_id]


def test_a_run_that_waits_for_the_retry_of_a_step_has_failed(
    recorded: Recorded, broker: Broker, app: taskq.App
) -> None:
    @app.workflow(name="flow")
    def flow() -> None:
        taskq.step.options(backoff=60)("call", {}.pop, "missing")

    flow.submit()
    broker.run(app)
    assert recorded.span("process shop").attributes["error.type"] == "KeyError"


@pytest.mark.parametrize("is_sampled", [True, False])
def test_a_workflow_that_was_submitted_without_a_trace(
    broker: Broker, app: taskq.App, is_sampled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = orders(app).order.submit(17)
    if not is_sampled:
        monkeypatch.setattr(PROVIDER, "sampler", ParentBased(ALWAYS_OFF))
    with recording() as recorded:
        broker.run(app)
        approved.send(handle, "Ann")
        broker.run(app)
        own = [one for one in recorded.spans() if one.name.startswith(("process", "step", "wait"))]
        assert len({span.context.trace_id for span in own}) == is_sampled
