"""Health is counted in members: the metrics, and whether one can be spared."""

import pytest

from cluster.server.monitoring.health import Health
from cluster.server.monitoring.node_metrics import MemberMetrics
from taskq.results import ClusterStatus, MemberView
from tests.unit.server.rig import Rig


def seen(nodes: str, leader: str = "n0") -> ClusterStatus:
    """What n0 says. `nodes`: ROLE or ROLE:CONDITION of n0, n1 and so on."""
    rows = [one.partition(":") for one in nodes.split()]
    members = [
        MemberView(f"n{number}", "", role, 5, 5, 0, 0, None, None, "", condition=condition)
        for number, (role, _, condition) in enumerate(rows)
    ]
    return ClusterStatus("n0", leader, 1, 5, 5, "c", 0, members)


def samples(status: ClusterStatus) -> dict[str, float]:
    return {
        " ".join([one.name, *one.labels.values()]): one.value
        for family in MemberMetrics(lambda: status).collect()
        for one in family.samples
    }


def obstacle(status: ClusterStatus) -> str:
    rig = Rig()
    rig.replica.cluster_status = lambda: status
    health = Health(rig.replica, 30.0)
    health.started = True
    return health.spare()


@pytest.mark.parametrize(
    ("nodes", "counts"),
    [
        ("leader", (1, 1, 1, 0)),
        ("leader follower", (2, 2, 2, 0)),
        ("leader follower follower", (3, 3, 3, 1)),
        ("leader follower unreachable learner learner", (3, 2, 2, 0)),
        ("leader follower non-voting", (3, 2, 2, 0)),
        ("leader follower follower:disk_full", (3, 3, 2, 0)),
        ("leader follower follower follower unreachable", (5, 4, 4, 1)),
        ("leader follower follower unreachable unreachable", (5, 3, 3, 0)),
        ("leader follower follower follower:stopping follower:stopping", (5, 5, 3, 0)),
        ("leader unreachable unreachable", (3, 1, 1, 0)),
    ],
)
async def test_members_are_counted(nodes: str, counts: tuple[int, ...]) -> None:
    found = samples(seen(nodes))
    kinds = ("", "_voting", "_healthy", "_spare")
    assert tuple(found[f"tq_members{kind}"] for kind in kinds) == counts
    each = [value for name, value in found.items() if name.startswith("tq_member_healthy ")]
    assert (len(each), sum(each)) == (counts[0], counts[2])
    assert (obstacle(seen(nodes)) == "") == (counts[3] > 0)


@pytest.mark.parametrize("role", ["learner", "removed", "founding"])
def test_a_node_that_is_no_member_counts_nothing(role: str) -> None:
    assert samples(seen(f"{role} leader follower", "n1")) == {"tq_is_member": 0}


def test_only_the_leader_tells_of_single_members() -> None:
    assert samples(seen("leader follower unreachable"))["tq_member_healthy n2"] == 0
    assert "tq_member_healthy n2" not in samples(seen("follower leader unreachable", "n1"))


async def test_the_reason_why_no_member_can_be_spared() -> None:
    text = "healthy members: 2 of 3, needed: 2; n2: unreachable"
    assert obstacle(seen("leader follower unreachable")) == text
    assert obstacle(seen("follower follower follower", "")) == "no leader is known"


def test_the_leader_exports_the_lag_of_each_reachable_member() -> None:
    status = seen("leader follower:behind unreachable")
    members = [member._replace(behind_ms=42_500) for member in status.members]
    found = samples(status._replace(members=members))
    assert found["tq_member_behind_seconds n1"] == 42.5
    assert "tq_member_behind_seconds n2" not in found
