"""When a worker with hanging runs counts as stuck, and when it gives up."""

import pytest

from taskq.worker import WorkerError
from taskq.worker.executors.in_process.hangs import Hang
from taskq.worker.life_cycle import LifeCycle
from taskq.worker.watchdog import Watchdog

HANG = Hang("runs hang", identity=1, culprits=[])
HANG_BESIDE_WORK = HANG._replace(has_working_runs=True)


@pytest.fixture
def life_cycle() -> LifeCycle:
    return LifeCycle()


@pytest.fixture
def watchdog(life_cycle: LifeCycle) -> Watchdog:
    """A watchdog with the default options, which first saw `HANG` at the time 0."""
    watchdog = Watchdog(life_cycle, cancel_grace_secs=5, shutdown_secs=60)
    watchdog.check(HANG, now=0)
    return watchdog


def test_a_lasting_hang_fails_the_probes_and_then_ends_the_worker(
    watchdog: Watchdog, life_cycle: LifeCycle
) -> None:
    watchdog.check(HANG, now=4.9)
    assert life_cycle.why_not_alive() == ""
    watchdog.check(HANG, now=14.9)
    assert life_cycle.why_not_alive() == "the worker is stuck: runs hang"
    assert life_cycle.why_not_ready() == "the worker is stuck: runs hang"
    assert not life_cycle.ending.is_set()
    watchdog.check(HANG, now=15)
    assert isinstance(life_cycle.error, WorkerError)
    assert life_cycle.is_hurried


@pytest.mark.parametrize("next_hang", [None, HANG._replace(identity=2)])
def test_the_worker_recovers_when_the_hang_ends(
    watchdog: Watchdog, life_cycle: LifeCycle, next_hang: Hang | None
) -> None:
    watchdog.check(HANG, now=14)
    watchdog.check(next_hang, now=16)
    assert life_cycle.why_not_alive() == ""
    assert not life_cycle.ending.is_set()


def test_a_worker_that_makes_progress_is_not_stuck_and_warns_once(
    watchdog: Watchdog, life_cycle: LifeCycle, caplog: pytest.LogCaptureFixture
) -> None:
    for now in range(1, 100):
        watchdog.check(HANG._replace(progress=now // 4), now)
        assert not life_cycle.why_stuck
    assert caplog.text.count("Some tasks are held up: runs hang.") == 1


def test_the_grace_period_begins_when_the_last_working_run_ends(watchdog: Watchdog) -> None:
    watchdog.check(HANG_BESIDE_WORK, now=30)
    watchdog.check(HANG, now=39)
    assert not watchdog.has_given_up
    watchdog.check(HANG, now=40)
    assert watchdog.has_given_up


def test_working_runs_delay_the_end_by_at_most_the_shutdown_timeout(watchdog: Watchdog) -> None:
    watchdog.check(HANG_BESIDE_WORK, now=74)
    assert not watchdog.has_given_up
    watchdog.check(HANG_BESIDE_WORK, now=75)
    assert watchdog.has_given_up


def test_a_worker_that_was_told_to_stop_ends_without_an_error(
    watchdog: Watchdog, life_cycle: LifeCycle
) -> None:
    life_cycle.request_stop()
    watchdog.check(HANG, now=15)
    assert life_cycle.is_hurried
    assert life_cycle.error is None
