"""Metrics that count members, read at the time of the scrape.

Prometheus sees only the nodes that run. A member whose node is gone shows in these metrics alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from taskq.quorum import headcount, is_member, relied_on, voters
from taskq.results import ClusterStatus


class MemberMetrics:
    """A collector. `status()`: the cluster as this node knows it."""

    def __init__(self, status: Callable[[], ClusterStatus]) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """All families. A node that is not a member counts nothing: its list may be out of date."""
        status = self._status()
        belongs = is_member(status)
        yield GaugeMetricFamily("tq_is_member", "1 if this node is a member.", value=int(belongs))
        if not belongs:
            return
        count = headcount(status.members)
        rows = (
            ("tq_members", "Members of the cluster, running or not.", count.members),
            ("tq_members_voting", "Members that this node reaches and that vote.", count.voting),
            ("tq_members_healthy", "Voting members that have no problem.", count.healthy),
            ("tq_members_spare", "How many more members may fail.", count.spare),
        )
        for name, about, value in rows:
            yield GaugeMetricFamily(name, about, value=value)
        if status.leader == status.node_id:
            about = "1 if the member votes and has no problem, as the leader sees it."
            each = GaugeMetricFamily("tq_member_healthy", about, labels=["member"])
            for member in voters(status.members):
                each.add_metric([member.node_id], int(relied_on(member)))
            yield each
