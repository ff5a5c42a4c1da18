"""Every build that is broken on purpose is caught; the unbroken one keeps its promises under the
very same faults."""

import pytest

from chaos.sim import broken_disks, broken_members  # noqa: F401  # their builds are among all
from chaos.sim.broken import BUILDS, first_caught
from chaos.sim.capacity import broken as broken_capacity  # noqa: F401  # these, too
from chaos.sim.flow import broken  # noqa: F401  # and so are these

# The weakest is caught by about every second seed (chaos/sim/README.md).
SEEDS_MAX = 24

# A seed takes two to four seconds of a processor, which the test shares with others.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(SEEDS_MAX * 15)]

# Builds that run under the same faults share one run of the unbroken build.
UNDER = {
    repr((build.faults(0) or build.weights, build.nodes, build.founders)): name
    for name, build in BUILDS.items()
}


@pytest.mark.parametrize("name", BUILDS)
def test_a_broken_build_is_caught(name: str) -> None:
    caught = first_caught(name, range(SEEDS_MAX))
    assert caught is not None, f"{name}: {SEEDS_MAX} seeds, and nobody noticed"


@pytest.mark.parametrize("name", UNDER.values())
def test_the_unbroken_build_passes_under_the_same_faults(name: str) -> None:
    outcome = BUILDS[name].run(0)
    assert outcome.broken == "", f"seed 0 under the faults of {name!r}"
