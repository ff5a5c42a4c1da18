"""A member that is slow at applying entries neither stops the cluster nor loses entries."""

import itertools

import pytest

from chaos.sim.plan import Fault
from chaos.sim.seed import TASKS, run_seed
from chaos.sim.small_log_bound import has_small_bound
from chaos.sim.world import World

pytestmark = pytest.mark.slow

A_SECOND_PER_ENTRY = 2  # the fault's number, which selects from `APPLY_SECS`
FOLLOWER = 1


def test_a_slow_follower_falls_behind_without_causing_an_election() -> None:
    faults = [Fault(10.0, "slow applying", FOLLOWER, 10.0, A_SECOND_PER_ENTRY)]
    outcome = run_seed(0, faults, nodes=3, founders=0, load=TASKS)
    assert outcome.broken == ""
    assert 5 <= outcome.counts["entries applied slowly"] <= 10
    assert outcome.counts["terms led"] == 1


def test_a_follower_that_exceeds_the_log_bound_installs_a_requested_snapshot() -> None:
    seed = next(seed for seed in itertools.count() if has_small_bound(World(seed)))
    faults = [Fault(10.0, "slow applying", FOLLOWER, 45.0, A_SECOND_PER_ENTRY)]
    outcome = run_seed(seed, faults, nodes=3, founders=0, load=TASKS)
    assert outcome.broken == ""
    assert outcome.counts["log bound passed"] > 0
    assert outcome.counts["requested snapshot installed"] > 0
    assert outcome.counts["snapshot below acknowledged entries"] > 0
