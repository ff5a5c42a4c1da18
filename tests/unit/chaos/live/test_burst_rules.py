"""The checks of the tasks in the soak's bursts."""

from chaos.history import Kill
from chaos.live.burst_app import TaskRun
from chaos.live.burst_rules import BurstRuns, BurstTask
from chaos.live.repeats import Repeat

IMMEDIATE = BurstTask(sent_at=100.0, delay_secs=0.0, is_acknowledged=True)
DELAYED = BurstTask(sent_at=100.0, delay_secs=10.0, is_acknowledged=True)


def run(number: int, started_at: float) -> TaskRun:
    return TaskRun(number, started_at, is_intact=True)


def test_tasks_that_run_once_and_on_time_break_no_rule() -> None:
    runs = BurstRuns([IMMEDIATE, DELAYED], [run(0, 100.1), run(1, 110.0)], [])
    assert runs.violations() == []
    assert runs.repeats() == []


def test_only_an_acknowledged_task_has_to_run() -> None:
    unacknowledged = BurstTask(sent_at=100.0, delay_secs=0.0)
    runs = BurstRuns([unacknowledged, IMMEDIATE], [], [])
    assert runs.violations() == [
        "bursts: 1 tasks were acknowledged and never ran; the first is task 1"
    ]


def test_a_run_before_the_delay_has_passed_is_a_violation() -> None:
    crash = Kill(102.0, "kill@leader", {}, served=True, over=108.0)
    runs = BurstRuns([DELAYED], [run(0, 109.5)], [crash])
    assert runs.violations() == [
        "bursts: 1 tasks ran before their delay had passed; the first is task 0"
    ]


def test_a_fast_monotonic_clock_shortens_a_delay_only_by_what_it_gains() -> None:
    fast_clock = Kill(102.0, "fast", {}, served=True, over=108.0, clock=[1.0, 1.1, 0.0])
    assert BurstRuns([DELAYED], [run(0, 109.5)], [fast_clock]).violations() == []
    assert BurstRuns([DELAYED], [run(0, 109.3)], [fast_clock]).violations() != []


def test_a_damaged_payload_is_a_violation() -> None:
    runs = BurstRuns([IMMEDIATE], [TaskRun(0, 101.0, is_intact=False)], [])
    assert runs.violations() == ["bursts: 1 tasks ran with a damaged payload; the first is task 0"]


def test_each_further_run_is_a_repeat_from_the_earliest_time_of_the_claim_before() -> None:
    runs = BurstRuns([IMMEDIATE], [run(0, 130.0), run(0, 101.0), run(0, 115.0)], [])
    assert runs.repeats() == [Repeat(0, 100.0, 115.0), Repeat(0, 101.0, 130.0)]
