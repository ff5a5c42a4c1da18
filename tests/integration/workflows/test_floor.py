"""A worker postpones workflows while its cluster is below the lowest served feature level."""

import pytest

import taskq
from taskq.levels import LEVEL_FLOOR, LEVEL_MAX
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.workflows.runs.persistence.reader import StepReader
from taskq.workflows.runs.run import POSTPONE_MS
from tests.integration.workflows.conftest import state_of

POSTPONE_SECS = POSTPONE_MS / 1000
go = taskq.Signal("go")


class ReportedLevel:
    """Replaces the feature level in the broker's replies to reads of steps, and counts them."""

    def __init__(self, monkeypatch):
        self.level = LEVEL_FLOOR - 1
        self.read_count = 0
        add_page = StepReader.add_page

        def add_page_with_level(reader, page):
            self.read_count += 1
            add_page(reader, page._replace(level=self.level))

        monkeypatch.setattr(StepReader, "add_page", add_page_with_level)


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr("taskq.warning._warned", set())
    return ReportedLevel(monkeypatch)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_workflow_waits_for_the_upgrade_without_using_a_retry(
    app, broker, cluster, caplog, is_async
):
    attempts = []

    def order():
        attempts.append(taskq.current_task().attempt)

    async def order_async():
        order()

    handle = app.workflow(max_retries=0)(order_async if is_async else order).submit()
    for _ in range(UNKNOWN_RELEASES_MAX + 1):
        assert broker.run(app) == 1
        assert broker.run(app) == 0
        broker.advance(POSTPONE_SECS)
    assert attempts == []
    assert caplog.text.count("taskq cluster upgrade") == 1

    cluster.level = LEVEL_FLOOR
    broker.run(app)
    assert state_of(handle) == "COMPLETED"
    assert attempts == [1]


def test_a_postponed_workflow_keeps_its_steps_and_its_cancellation(app, broker, cluster):
    effects = []
    refund = app.task(name="refund")(lambda: effects.append("refund"))

    @app.workflow(max_retries=0)
    def order():
        taskq.undo(refund.spec())
        taskq.step("charge", effects.append, "charge")
        go.wait()

    cluster.level = LEVEL_FLOOR
    handle = order.submit()
    broker.run(app)

    cluster.level = LEVEL_FLOOR - 1
    handle.cancel()
    broker.run(app)
    assert effects == ["charge"]

    cluster.level = LEVEL_FLOOR
    broker.advance(POSTPONE_SECS)
    broker.run(app)
    assert state_of(handle) == "CANCELLED"
    assert effects == ["charge", "refund"]


def test_only_the_first_new_workflow_of_a_process_reads_the_level(app, broker, cluster):
    @app.workflow
    def order():
        taskq.step("charge", int)

    cluster.level = LEVEL_MAX
    handles = [order.submit() for _ in range(3)]
    broker.run(app)
    assert {state_of(handle) for handle in handles} == {"COMPLETED"}
    assert cluster.read_count == 1
