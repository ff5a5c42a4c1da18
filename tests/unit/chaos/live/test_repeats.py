"""The soak's rule that only a fault explains a second run of a task."""

from math import inf

import pytest

from chaos.history import Kill
from chaos.live.repeats import ClaimWatch, Repeat, disruptive, repeat_violations, unexplained

REPEAT = Repeat(number=7, claimed_at=100.0, repeated_at=110.0)


def fault(at: float, over: float) -> Kill:
    return Kill(at, "kill@leader", {}, served=True, over=over)


@pytest.mark.parametrize(
    ("at", "over"), [(95.0, 101.0), (103.0, 104.0), (109.0, 120.0), (90.0, inf), (105.0, 0.0)]
)
def test_a_fault_between_the_claim_and_the_second_run_explains_it(at: float, over: float) -> None:
    assert unexplained([REPEAT], [fault(at, over)]) == []


def test_faults_before_the_claim_or_after_the_second_run_explain_nothing() -> None:
    faults = [fault(90.0, 99.0), fault(111.0, inf)]
    assert unexplained([REPEAT], faults) == [REPEAT]


def test_all_unexplained_repeats_make_one_violation() -> None:
    repeats = [Repeat(9, 200.0, 210.0), REPEAT, Repeat(8, 150.0, 160.0)]
    assert repeat_violations("bursts", repeats, [fault(155.0, 156.0)]) == [
        "bursts: 2 runs were repeated without a fault; the first is of task 7,"
        " at most 10.0 s after its claim"
    ]


def test_a_repeat_counts_from_the_earlier_claim_if_that_was_seen() -> None:
    watch = ClaimWatch()
    watch.note_submits(0, now=1.0)
    watch.note_unfinished(3, claimed_at=5.0)
    watch.note_repeat(3, now=15.0)
    assert watch.repeats == [Repeat(3, 5.0, 15.0)]


def test_a_repeat_counts_from_the_submit_if_the_earlier_claim_was_not_seen() -> None:
    watch = ClaimWatch()
    watch.note_submits(0, now=1.0)
    watch.note_submits(10, now=2.0)
    watch.note_submits(10, now=3.0)
    watch.note_submits(20, now=4.0)
    watch.note_repeat(9, now=15.0)
    watch.note_repeat(10, now=16.0)
    assert watch.repeats == [Repeat(9, 1.0, 15.0), Repeat(10, 3.0, 16.0)]


def test_a_fault_that_neither_interrupts_the_service_nor_changes_a_clock_explains_nothing():
    acks = [tenths / 10 for tenths in range(400) if not 110 < tenths < 130]
    harmless = Kill(2.0, "pause@follower", {}, served=True, over=8.0)
    outage = Kill(11.0, "pause@leader", {}, served=True, over=18.0)
    skew = Kill(22.0, "fast clock", {}, served=True, over=28.0, clock=[1.0, 2.0, 0.0])
    assert disruptive([harmless, outage, skew], acks) == [outage, skew]
