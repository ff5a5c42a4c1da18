"""The broker that `taskq dev` serves on Windows follows the system's clock."""

from collections.abc import Iterator
from types import SimpleNamespace

import pytest

import taskq
from taskq.testing import real_time


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The system's clock as the broker sees it. It moves when the test changes `secs`."""
    clock = SimpleNamespace(secs=0.0, monotonic=lambda: clock.secs)
    monkeypatch.setattr(real_time, "time", clock)
    return clock


@pytest.fixture
def broker(clock: SimpleNamespace) -> Iterator[real_time.RealTimeBroker]:
    with real_time.RealTimeBroker(port=0) as broker:
        yield broker


def test_a_delay_counts_from_the_submit(broker, clock) -> None:
    client = broker.client()
    worker = client.worker()
    clock.secs = 100
    handle = client.submit("mails", b"", delay=10)
    clock.secs = 109
    assert worker.claim(["mails"]) == []
    clock.secs = 110
    [task] = worker.claim(["mails"])
    assert task.task_id == handle.id.bytes


def test_a_schedule_does_not_repeat_the_runs_of_a_night_asleep(broker, clock) -> None:
    client = broker.client()
    schedule = client.schedules.put(
        "report", taskq.TaskSpec(queue="reports", payload=b""), every=60
    )
    clock.secs = 8 * 3600
    status = schedule.status()
    assert status.runs == 1
    assert status.missed > 0
