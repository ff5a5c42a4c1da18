"""Which gateway is frozen, and which is only slow."""

import pytest

from cluster.gateway.process import Watchdog


def secs_until_frozen(ticks_at, *, started=True, beats=False):
    watchdog = Watchdog(5, 0)
    if started:
        watchdog.beat()
    for now in range(1, 300):
        watchdog.check(now, ticks_at(now))
        if watchdog.is_frozen:
            return now
        if beats and now % 4 == 0:
            watchdog.beat()
    return None


@pytest.mark.parametrize("started", [True, False])
def test_a_process_that_stands_still_has_the_limit(started):
    assert secs_until_frozen(lambda _: 0, started=started) == 5


@pytest.mark.parametrize("ticks_at", [lambda now: now, lambda _: None])
def test_one_that_works_has_longer(ticks_at):
    assert secs_until_frozen(ticks_at) == 15
    assert secs_until_frozen(ticks_at, started=False) == 120


def test_one_whose_beats_are_late_lives():
    assert secs_until_frozen(lambda _: 0, beats=True) is None


def test_a_suspended_machine_has_not_stood_still():
    watchdog = Watchdog(5, 0)
    assert watchdog.trouble() == "the gateway is starting"
    watchdog.beat()
    watchdog.check(3_600, 0)
    assert (watchdog.is_frozen, watchdog.trouble()) == (False, "")
    for now in (3_601, 3_602):
        watchdog.check(now, 0)
    assert watchdog.trouble() == "the gateway has not responded for 3 s"
