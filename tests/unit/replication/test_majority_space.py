"""A leader with free space does not fill the disks of its majority (rule L6)."""

from structlog.testing import capture_logs

from cluster.replication.majority_space import MajoritySpace
from taskq.errors import ErrorCode

RESERVE = 1_000
HALF = RESERVE // 2


def test_followers_may_use_half_of_their_reserve() -> None:
    space = MajoritySpace(RESERVE)
    space.look({"n2": HALF, "n3": HALF}, dispensable_count=1)
    assert space.refusal is None


def test_a_member_that_no_majority_needs_may_run_out() -> None:
    space = MajoritySpace(RESERVE)
    space.look({"n2": 0, "n3": HALF}, dispensable_count=1)
    assert space.refusal is None


def test_growth_is_refused_while_the_majority_needs_an_exhausted_member() -> None:
    space = MajoritySpace(RESERVE)
    with capture_logs() as lines:
        space.look({"n2": HALF - 1}, dispensable_count=0)
        space.look({"n2": HALF}, dispensable_count=0)
    assert len(lines) == 1
    assert space.refusal is not None
    assert space.refusal.code == ErrorCode.DISK_FULL
    assert "n2" in space.refusal.message
    space.look({"n2": RESERVE - 1}, dispensable_count=0)
    assert space.refusal is None


def test_a_leader_without_a_majority_blames_no_disk() -> None:
    space = MajoritySpace(RESERVE)
    space.look({}, dispensable_count=-1)
    assert space.refusal is None
