"""A cluster on hosts of its own keeps its promises: partitions, bad links, clocks that jump."""

import asyncio
import os

import pytest

from chaos.live.campaign import Round, carry_out
from chaos.live.namespaces import Namespaces
from chaos.live.nemeses import Aim

pytestmark = [pytest.mark.thorough, pytest.mark.root, pytest.mark.timeout(150)]

PLAN = [
    "partition@leader",
    "mute@leader",
    "delay 100 ± 50 ms, loss 5 %@all",
    "wall clock jumps@leader",
]
# A machine that does ten other things; what a quiet one needs is in chaos/RESULTS.md.
GAP_SECS_MAX = 8.0


@pytest.fixture(scope="module")
def struck(tmp_path_factory: pytest.TempPathFactory) -> tuple[Round, Namespaces]:
    if os.geteuid():
        pytest.skip("network namespaces need root")
    ground, plan = Namespaces(20261122), map(Aim.parse, PLAN)
    home = tmp_path_factory.mktemp("struck")
    round_ = Round(20261122, plan, home, ground, calm_secs=0.3, settle_secs=0.3, pace_secs=0.05)
    asyncio.run(carry_out(round_))
    return round_, ground


def test_no_promise_is_broken(struck: tuple[Round, Namespaces]) -> None:
    assert struck[0].verdict.violations == []
    assert len(struck[0].strikes) == len(PLAN)


def test_service_comes_back_while_the_leader_is_still_cut_off(
    struck: tuple[Round, Namespaces],
) -> None:
    """Clients reach it, and it holds what they ask: they have to leave it."""
    gaps = {strike.fault: strike.gap(struck[0].acks) for strike in struck[0].strikes}
    assert max(gaps.values()) < GAP_SECS_MAX, gaps
    for strike in struck[0].strikes[:2]:
        assert strike.without, strike
        assert gaps[strike.fault] > 0.5, "an election time-out has to pass: was it cut off?"


def test_the_links_were_bad_and_clocks_were_put_on(struck: tuple[Round, Namespaces]) -> None:
    round_, ground = struck
    # Heartbeats every 0.1 s, and the load, for three seconds at least.
    assert ground.links.passed > 300
    assert ground.links.lost > 10
    assert [kill.phase for kill in round_.history.kills].count("made ready") == 1
