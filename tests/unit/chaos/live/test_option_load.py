"""The checks of `at_most_once` and `total_timeout` allow what faults cause, and nothing else."""

import pytest

from chaos.live.option_load import Ending, wrong_notice, wrong_timeout
from chaos.orders.ledger import Request
from taskq import TaskState
from taskq.text.error_text import interrupted_text

INTERRUPTED = Ending(7, TaskState.DEAD, interrupted_text("its lease expired"))
COMPLETED = Ending(7, TaskState.COMPLETED, "")
TIMEOUT_MS = 300
TIMED_OUT = Ending(7, TaskState.DEAD, "total_timeout of 300 ms ran out", TIMEOUT_MS)
ORDER = "order 7 (total_timeout of 300 ms)"


def requests_with_own_keys(actions: list[str]) -> list[Request]:
    return [Request(7, action, key=str(index)) for index, action in enumerate(actions)]


@pytest.mark.parametrize(
    ("notice", "run_count"), [(COMPLETED, 1), (INTERRUPTED, 1), (INTERRUPTED, 0)]
)
def test_a_notice_may_complete_or_be_interrupted(notice: Ending, run_count: int) -> None:
    assert list(wrong_notice(notice, run_count)) == []


@pytest.mark.parametrize(
    ("notice", "run_count", "problem"),
    [
        (COMPLETED, 2, "has begun 2 times"),
        (INTERRUPTED, 2, "has begun 2 times"),
        (COMPLETED, 0, "has completed without a run"),
        (Ending(7, TaskState.DEAD, "ValueError"), 1, "is DEAD: ValueError"),
        (Ending(7, TaskState.CANCELLED, "cancelled"), 1, "is CANCELLED: cancelled"),
    ],
)
def test_a_repeated_or_wrongly_ended_notice_is_reported(
    notice: Ending, run_count: int, problem: str
) -> None:
    assert list(wrong_notice(notice, run_count)) == [f"notice 7 (at_most_once) {problem}"]


@pytest.mark.parametrize(
    "actions",
    [
        [],
        ["release"],
        ["reserve", "release"],
        ["reserve", "refund", "release"],
        ["reserve", "charge", "refund", "release"],
        ["reserve", "refund", "charge", "release"],
    ],
)
def test_a_total_timeout_may_run_out_at_any_point_of_the_work(actions: list[str]) -> None:
    assert list(wrong_timeout(TIMED_OUT, TIMEOUT_MS, requests_with_own_keys(actions))) == []


def test_an_undo_that_is_retried_with_its_key_counts_once() -> None:
    requests = [Request(7, action, key=action) for action in ("reserve", "release", "release")]
    assert list(wrong_timeout(TIMED_OUT, TIMEOUT_MS, requests)) == []


@pytest.mark.parametrize(
    "actions",
    [
        ["reserve"],
        ["reserve", "charge", "release"],
        ["reserve", "charge", "refund"],
        ["reserve", "charge", "release", "refund"],
        ["reserve", "charge", "charge", "refund", "release"],
        ["reserve", "charge", "ship", "refund", "release"],
    ],
)
def test_work_that_is_repeated_or_not_undone_is_reported(actions: list[str]) -> None:
    found = list(wrong_timeout(TIMED_OUT, TIMEOUT_MS, requests_with_own_keys(actions)))
    assert found == [f"{ORDER} has the effects {actions}"]


@pytest.mark.parametrize(
    ("order", "problem"),
    [
        (TIMED_OUT._replace(lifetime_ms=299), "was cancelled within 299 ms"),
        (TIMED_OUT._replace(state=TaskState.CANCELLED), f"is CANCELLED: {TIMED_OUT.reason}"),
        (Ending(7, TaskState.CANCELLED, "cancelled", level=6), "is CANCELLED: cancelled"),
        (Ending(7, TaskState.DEAD, "ValueError"), "is DEAD: ValueError"),
    ],
)
def test_an_order_that_ends_early_or_for_another_reason_is_reported(
    order: Ending, problem: str
) -> None:
    assert list(wrong_timeout(order, TIMEOUT_MS, [])) == [f"{ORDER} {problem}"]
