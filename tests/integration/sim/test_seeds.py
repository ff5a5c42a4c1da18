"""Seeds of the whole simulation: kept promises, the same run twice, and what a run consists of."""

import os
import subprocess
import sys

import pytest

from chaos.sim.plan import LAST_SECS, WEIGHTS, Fault, draw
from chaos.sim.seed import run_seed
from chaos.sim.world import World


# `make sim` tells if something never happened in many seeds.
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_promises_are_kept_through_a_minute_of_calls_and_faults(seed: int) -> None:
    one = run_seed(seed)
    assert not one.broken, f"python -m chaos.sim --replay {seed} --trace"
    assert one.virtual_secs >= 60
    assert one.counts["calls"] >= 300
    assert len(one.faults) >= 10


@pytest.mark.slow
def test_large_values_on_narrow_wires_cost_no_leader() -> None:
    faults = [Fault(at, "narrow wires", 0, 3.0, 2) for at in (10.0, 30.0)]
    outcome = run_seed(0, faults, nodes=3, founders=0)
    assert not outcome.broken
    assert outcome.counts["large tasks"] == len(faults)
    assert outcome.counts["parts of messages"] > 0
    assert outcome.counts["terms led"] == 1


@pytest.mark.slow
def test_a_seed_is_the_same_in_every_process() -> None:
    script = "from chaos.sim.seed import run_seed; print(run_seed(2).fingerprint)"
    prints = set()
    for hash_seed in ("0", "1"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-c", script]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, check=True, timeout=60
        )
        prints.add(done.stdout.strip())
    assert len(prints) == 1


def test_faults_are_drawn_from_all_kinds() -> None:
    drawn = [fault for seed in range(100) for fault in draw(World(seed).generator("faults"))]
    assert {fault.kind for fault in drawn} == set(WEIGHTS)
    assert max(fault.at for fault in drawn) <= LAST_SECS
