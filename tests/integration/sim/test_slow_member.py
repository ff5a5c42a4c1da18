"""A member that is slow at applying entries neither stops the cluster nor loses entries."""

from __future__ import annotations

import pytest

from chaos.sim.plan import Fault
from chaos.sim.seed import TASKS, run_seed

pytestmark = pytest.mark.slow

A_SECOND_PER_ENTRY = 2  # the fault's number, which selects from `APPLY_SECS`
FOLLOWER = 1


def test_a_slow_follower_falls_behind_without_causing_an_election() -> None:
    faults = [Fault(10.0, "slow applying", FOLLOWER, 10.0, A_SECOND_PER_ENTRY)]
    outcome = run_seed(0, faults, nodes=3, founders=0, load=TASKS)
    assert outcome.broken == ""
    assert 5 <= outcome.counts["entries applied slowly"] <= 10
    assert outcome.counts["terms led"] == 1
