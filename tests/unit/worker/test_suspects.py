"""The rule by which a worker keeps apart the tasks that have lost several leases."""

import pytest

from taskq.limits import LIMITS_HEADER
from taskq.results import ClaimedTask
from taskq.worker.suspects import Suspects, in_turn_order, is_suspect


def claimed(token: int, losses: int | None = 2, attempt: int = 3) -> ClaimedTask:
    task_id = token.to_bytes(16, "big")
    task = ClaimedTask(task_id, token, "work", "mail", b"", {}, 150, attempt, 30_000, None, 0)
    return task._replace(lost_runs=losses)


@pytest.fixture
def suspects() -> Suspects:
    return Suspects(lambda token, task_id: False)


@pytest.mark.parametrize(("losses", "expected"), [(None, False), (0, False), (1, False), (2, True)])
def test_only_lost_runs_make_a_suspect(losses: int | None, expected: bool) -> None:
    assert is_suspect(claimed(1, losses, attempt=9)) == expected


def test_a_second_suspect_starts_when_the_first_has_left(suspects: Suspects) -> None:
    assert suspects.admit(claimed(1), now=0)
    assert not suspects.admit(claimed(2), now=0)
    assert 0.5 <= suspects.delay_secs(claimed(2), now=0) <= 1.5
    suspects.left(1)
    assert suspects.admit(claimed(2), now=1)


@pytest.mark.parametrize(("losses", "minutes"), [(2, 1), (3, 4), (5, 64), (900, 64)])
def test_a_hold_ends_although_the_other_suspect_still_runs(
    suspects: Suspects, losses: int, minutes: int
) -> None:
    assert suspects.admit(claimed(1), now=0)
    assert not suspects.admit(claimed(2, losses), now=0)
    assert not suspects.admit(claimed(2, losses), now=minutes * 30 - 1)
    assert suspects.admit(claimed(2, losses), now=minutes * 60)


def test_a_further_loss_begins_a_new_hold(suspects: Suspects) -> None:
    assert suspects.admit(claimed(1), now=0)
    assert not suspects.admit(claimed(2, losses=2), now=0)
    assert not suspects.admit(claimed(2, losses=3), now=100)


def test_a_suspect_gives_way_to_one_with_fewer_losses_until_that_is_overdue(
    suspects: Suspects,
) -> None:
    assert suspects.admit(claimed(1), now=0)
    assert not suspects.admit(claimed(2), now=0)
    suspects.delay_secs(claimed(2), now=0)
    suspects.left(1)
    assert not suspects.admit(claimed(3, losses=3), now=1)
    assert suspects.admit(claimed(3, losses=3), now=4)


def test_the_order_of_equal_suspects_changes_with_each_loss() -> None:
    tasks = [claimed(1, losses=3), claimed(2, losses=3), claimed(3), claimed(4)]
    assert [task.token for task in in_turn_order(tasks)] == [3, 4, 2, 1]


def test_a_suspect_starts_if_the_running_suspect_waits_for_it() -> None:
    child = claimed(2)
    suspects = Suspects(lambda token, task_id: token == 1 and task_id == child.task_id)
    assert suspects.admit(claimed(1), now=0)
    assert not suspects.admit(claimed(3), now=0)
    assert suspects.admit(child, now=0)


def test_a_suspect_with_a_limit_is_released_only_once(suspects: Suspects) -> None:
    limited = claimed(2)._replace(headers={LIMITS_HEADER: "smtp"})
    assert suspects.admit(claimed(1), now=0)
    assert not suspects.admit(limited, now=0)
    delay_secs = suspects.delay_secs(limited, now=0)
    assert suspects.admit(limited, now=delay_secs)


def test_many_suspects_return_less_often(suspects: Suspects) -> None:
    for token in range(1, 402):
        suspects.admit(claimed(token), now=0)
    assert suspects.delay_secs(claimed(401), now=0) >= 10
