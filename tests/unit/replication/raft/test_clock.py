"""P8: cluster time and the log's wall time, whatever the machine's clocks do."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from cluster.replication.raft.clock import HOLD_MS, NEAR_MS, ROUND_MAX_MS, ClusterClock

START = 1_000_000.0
UP = 50.0


class Machine:
    """The clocks of a machine, in seconds."""

    def __init__(self) -> None:
        self.up = UP
        self.wall = START

    def clock(self) -> ClusterClock:
        return ClusterClock(lambda: self.up, lambda: self.wall)

    def passes(self, secs: float) -> None:
        self.up += secs
        self.wall += secs


def led(machine: Machine, elapsed_ms: int = 0, wall_ms: int = 0) -> ClusterClock:
    clock = machine.clock()
    clock.lead(elapsed_ms, wall_ms)
    clock.resume(elapsed_ms, wall_ms)
    return clock


def test_cluster_time_follows_the_monotonic_clock() -> None:
    machine = Machine()
    clock = led(machine, 7_000)
    for _ in range(1_000):
        machine.passes(0.0333)
        clock.advance()
    assert abs(clock.elapsed_ms - (7_000 + 33_300)) <= 1


def test_a_suspended_machine_counts_half_a_second() -> None:
    machine = Machine()
    clock = led(machine)
    machine.passes(3600)
    clock.advance()
    assert clock.elapsed_ms == ROUND_MAX_MS
    assert clock.wall_ms == int(machine.wall * 1000), "the wall time moves forward at once"


def test_a_new_leader_goes_on_from_the_log_and_forgets_what_it_counted() -> None:
    machine = Machine()
    clock = machine.clock()
    for _ in range(10):
        machine.passes(0.25)
        clock.advance()
    clock.lead(1_000, 0)
    clock.resume(1_000, 0)
    assert clock.elapsed_ms == 1_000
    clock.advance()
    assert clock.elapsed_ms == 1_000
    assert clock.wall_ms == int(machine.wall * 1000)


def test_the_wall_time_waits_for_a_clock_that_was_set_back_an_hour() -> None:
    machine = Machine()
    clock = led(machine)
    before = clock.wall_ms
    machine.wall -= 3600
    for _ in range(4 * 3600 - 1):
        machine.passes(0.25)
        clock.advance()
        assert clock.wall_ms == before
    assert clock.elapsed_ms == (4 * 3600 - 1) * 250, "cluster time does not care"
    for _ in range(8):
        machine.passes(0.25)
        clock.advance()
    assert 0 < clock.wall_ms - before <= 2_000


def test_a_wall_time_ahead_of_the_own_clock_waits_for_it() -> None:
    machine = Machine()
    ahead = int(START * 1000) + 60_000
    clock = led(machine, 0, ahead)
    for _ in range(4 * 59):
        machine.passes(0.25)
        clock.advance()
    assert clock.wall_ms == ahead


def test_a_small_step_forward_is_approached_by_a_tenth() -> None:
    machine = Machine()
    clock = led(machine)
    machine.wall += 4
    before = clock.wall_ms
    run(machine, clock, 10)
    assert clock.wall_ms - before == 11_000


# --- all clocks were wrong, and are corrected -----------------------------------------------------

YEAR_SECS = 365 * 86_400.0


def run(machine: Machine, clock: ClusterClock, secs: float) -> None:
    """An even run of rounds."""
    for _ in range(int(secs * 4)):
        machine.passes(0.25)
        clock.advance()


def off(machine: Machine, clock: ClusterClock) -> int:
    """How far the log's wall time is ahead of the machine's clock, in seconds."""
    return round(clock.wall_ms / 1000 - machine.wall)


@pytest.mark.parametrize("secs", [61.0, 3_600.0, YEAR_SECS])
def test_a_far_jump_forward_is_followed_when_the_clocks_have_run_evenly(secs: float) -> None:
    machine = Machine()
    clock = led(machine)
    machine.wall += secs
    run(machine, clock, HOLD_MS / 1000)
    assert off(machine, clock) == -secs, "nothing happens on the word of a clock that just jumped"
    assert clock.jump is not None
    run(machine, clock, 1)
    assert off(machine, clock) == 0
    assert clock.jump is None


def test_clocks_that_jump_to_and_fro_are_not_followed() -> None:
    machine = Machine()
    clock = led(machine)
    clock.may_go_back = True
    for secs in (YEAR_SECS, 3_600, YEAR_SECS, -YEAR_SECS, -3_600, -YEAR_SECS) * 5:
        machine.wall += secs
        run(machine, clock, 20)
        assert clock.wall_ms / 1000 <= START + machine.up - UP


def test_the_hold_is_counted_in_time_awake() -> None:
    machine = Machine()
    clock = led(machine)
    machine.wall += YEAR_SECS
    for _ in range(2 * HOLD_MS // 1000 - 2):  # half a second of each hour is awake
        machine.passes(3_600)
        clock.advance()
    assert clock.jump is not None


@pytest.mark.parametrize("secs", [6.0, 3_600.0, YEAR_SECS])
def test_the_wall_time_goes_back_at_once_from_level_2_on(secs: float) -> None:
    machine = Machine()
    machine.wall += secs
    clock = led(machine)
    run(machine, clock, 1)
    machine.wall -= secs
    clock.advance()
    assert off(machine, clock) == secs, "at level 1 it waits"
    clock.may_go_back = True
    assert off(machine, clock) == 0, "when the level is raised it is right at once"
    run(machine, clock, 60)
    assert off(machine, clock) == 0


def test_a_log_or_backup_of_next_year_heals() -> None:
    machine = Machine()
    clock = machine.clock()
    clock.may_go_back = True
    ahead = round((START + YEAR_SECS) * 1000)
    clock.lead(5, ahead)
    clock.resume(5, ahead)
    assert off(machine, clock) == 0


def test_a_new_cluster_has_nothing_but_the_clocks_to_go_by() -> None:
    machine = Machine()
    clock = led(machine)
    assert off(machine, clock) == 0


def test_a_new_cluster_whose_clocks_began_in_1970_follows_them_within_a_minute() -> None:
    machine = Machine()
    machine.wall = 12.0
    clock = led(machine)
    run(machine, clock, 10)
    machine.wall = START
    run(machine, clock, 31)
    assert off(machine, clock) == 0


def test_a_restart_makes_up_for_a_minute_at_once_and_for_more_when_the_clocks_ran_evenly() -> None:
    machine = Machine()
    clock = led(machine, 9, int((START - 50) * 1000))
    assert off(machine, clock) == 0
    clock = led(machine, 9, int((START - 3_600) * 1000))
    assert off(machine, clock) == -3_600
    run(machine, clock, 31)
    assert off(machine, clock) == 0


def test_a_follower_counts_the_time_in_which_nobody_led() -> None:
    """It takes over an hour after the last entry, and no clock has jumped."""
    machine = Machine()
    clock = machine.clock()
    clock.advance()
    clock.applied(700)
    stamp = int(machine.wall * 1000)
    for _ in range(14_400):
        machine.passes(0.25)
        clock.advance()
        clock.applied(700)
    clock.lead(700, stamp)
    clock.resume(700, stamp)
    assert off(machine, clock) == 0
    assert clock.jump is None


def test_what_was_heard_of_the_last_leaders_time_counts_too() -> None:
    """A node that was started a moment ago takes over an idle cluster."""
    machine = Machine()
    clock = machine.clock()
    clock.applied(700)
    stamp = int((machine.wall - 3_600) * 1000)
    clock.lead(700 + 3_600_000, stamp)
    clock.resume(700, stamp)
    assert off(machine, clock) == 0
    assert clock.jump is None


def test_without_a_majority_of_clocks_the_wall_time_waits_and_loses_nothing() -> None:
    machine = Machine()
    clock = machine.clock()
    clock.reached = lambda own_ms: -inf
    stamp = int(machine.wall * 1000)
    clock.lead(5, stamp)
    clock.resume(5, stamp)
    run(machine, clock, 100)
    assert clock.wall_ms == stamp
    clock.reached = lambda own_ms: own_ms
    run(machine, clock, 1)
    assert off(machine, clock) == 0


def test_a_small_difference_ends_and_does_not_overshoot() -> None:
    machine = Machine()
    clock = led(machine)
    machine.wall += 0.1
    for _ in range(100):
        machine.passes(0.25)
        clock.advance()
        assert clock.wall_ms <= machine.wall * 1000
    assert clock.wall_ms == int(machine.wall * 1000)


JUMP = st.floats(-1e5, 1e5) | st.floats(-1, 1) | st.just(0.0)


@given(
    steps=st.lists(
        st.tuples(st.floats(0, 2), JUMP, st.sampled_from(["advance", "advance", "lead"])),
        max_size=60,
    ),
    wall_ms=st.integers(0, int(START * 2000)),
)
def test_neither_time_goes_back_and_none_runs_ahead(
    steps: list[tuple[float, float, str]], wall_ms: int
) -> None:
    machine = Machine()
    clock = led(machine, 5, wall_ms)
    for passed, jump, what in steps:
        elapsed, wall = clock.elapsed_ms, clock.wall_ms
        machine.passes(passed)
        machine.wall += jump
        if what == "lead":
            clock.lead(elapsed, wall)
            clock.resume(elapsed, wall)
            assert clock.elapsed_ms == elapsed
        else:
            clock.advance()
            counted = min(passed * 1000, ROUND_MAX_MS)
            assert elapsed <= clock.elapsed_ms <= elapsed + counted + 1
            if passed * 1000 <= ROUND_MAX_MS:
                slewed = clock.wall_ms <= wall + counted * 1.1 + 1
                assert slewed or clock.wall_ms - wall > NEAR_MS, "by more than a tenth"
        assert clock.wall_ms >= wall
        assert clock.wall_ms <= max(wall, machine.wall * 1000), "past the own clock"


@given(steps=st.lists(st.floats(-1e6, 1e6), max_size=30))
def test_even_a_broken_monotonic_clock_cannot_move_time_back(steps: list[float]) -> None:
    machine = Machine()
    clock = led(machine, 5)
    for step in steps:
        elapsed, wall = clock.elapsed_ms, clock.wall_ms
        machine.up += step
        clock.advance()
        assert elapsed <= clock.elapsed_ms <= elapsed + ROUND_MAX_MS
        assert clock.wall_ms >= wall


def test_an_old_log_is_no_warning_but_a_jump_under_a_leader_is() -> None:
    machine = Machine()
    with capture_logs() as said:
        clock = led(machine, wall_ms=int(START - 3600) * 1000)
        for _ in range(HOLD_MS // ROUND_MAX_MS + 1):
            machine.passes(ROUND_MAX_MS / 1000)
            clock.advance()
        machine.wall += 3600
        clock.advance()
    assert [line["log_level"] for line in said] == ["info", "info", "warning"]


@pytest.mark.parametrize("may_go_back", [False, True])
@pytest.mark.parametrize(("set_back_secs", "warnings"), [(0, 0), (3600, 1)])
def test_a_frozen_leader_warns_only_of_clocks_that_went_back(
    may_go_back: bool, set_back_secs: int, warnings: int
) -> None:
    machine = Machine()
    clock = led(machine)
    clock.may_go_back = may_go_back
    last_heard_ms = (machine.wall - set_back_secs) * 1000
    clock.reached = lambda own_ms: last_heard_ms
    machine.passes(20)
    with capture_logs() as said:
        clock.advance()
    assert len(said) == warnings
    assert clock.wall_ms == (last_heard_ms if may_go_back else START * 1000)
