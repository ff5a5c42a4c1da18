"""Random workflows end as a plain interpreter says, and each broken build of them is caught."""

import pytest

from chaos.sim.seed import WORKFLOWS, run_seed
from chaos.sim.workflows.bare import run_bare
from chaos.sim.workflows.broken import BUILDS, is_caught

SEEDS_MAX = 24
SLOW = [pytest.mark.slow, pytest.mark.timeout(300)]
THOROUGH = [*SLOW, pytest.mark.thorough]
# These show only in some seeds.
RARE = ("after a restart", "retries used up", "what preceded it", "beats an earlier")
OPTION_BUILDS = (
    "a lost child that runs again despite at_most_once",
    "a total timeout that runs out after half of its time",
)


def test_workflows_agree_with_the_interpreter() -> None:
    world = run_bare(0)
    assert world.violation is None, "python -m chaos.sim.workflows.bare 0:1"
    assert world.counts["workflows completed"] > 5
    assert world.counts["workflow runs lost"] > 5
    assert world.counts["total timeouts"] > 0


@pytest.mark.parametrize("seed", [pytest.param(5, marks=SLOW), pytest.param(11, marks=THOROUGH)])
def test_they_do_so_on_a_cluster_with_faults(seed: int) -> None:
    one = run_seed(seed)
    assert not one.broken, f"python -m chaos.sim --replay {seed} --trace"
    assert one.counts["workflow runs"] > 50
    assert one.counts["output compared"] > 10
    assert one.counts["carts compared"] > 5


@pytest.mark.pure
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=THOROUGH if any(one in name for one in RARE) else SLOW)
        for name in BUILDS
    ],
)
def test_a_broken_build_is_caught(name: str) -> None:
    first = 24 if "what preceded it" in name else 0  # one seed in fifty shows it

    def run(seed: int) -> str:
        return str(run_bare(seed, has_options=name in OPTION_BUILDS).violation)

    assert is_caught(name, range(first, first + SEEDS_MAX), run)


@pytest.mark.pure
@pytest.mark.slow
def test_a_cluster_is_watched_for_lost_wakes() -> None:
    def run(seed: int) -> str:
        return run_seed(seed, [], load=WORKFLOWS).broken

    assert is_caught("a signal that wakes nobody", range(3), run)
