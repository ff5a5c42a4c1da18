"""Which answers of other nodes show that a cluster exists."""

from dataclasses import replace
from typing import Any

import pytest

from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.offline import existing
from cluster.replication.peers.introduction import Introduction
from cluster.replication.peers.trust import trust_loopback


@pytest.mark.parametrize(
    ("answers", "stale_secs", "found"),
    [
        ({"n2": ["other", "other", ""], "n3": [""]}, 60, None),
        ({"n2": ["other", ""], "n3": ["third", ""]}, 60, None),
        ({"n2": ["other", "ours"], "n3": ["ours"]}, 60, "ours"),
        ({"n2": ["ours"], "n3": [""]}, 0.01, "ours"),
    ],
)
async def test_an_old_address_of_a_name_proves_no_cluster(
    monkeypatch: pytest.MonkeyPatch,
    answers: dict[str, list[str]],
    stale_secs: float,
    found: str | None,
) -> None:
    """`answers`: the cluster id that each name leads to, in turn. The last one stays."""

    async def ask(_group: Any, _introduce: Any, peer_id: str, _names: Any) -> Introduction:
        left = answers[peer_id]
        return Introduction(peer_id, left.pop(0) if left[1:] else left[0], "", b"", 0)

    monkeypatch.setattr(existing, "_ask", ask)
    monkeypatch.setattr(existing, "PAUSE_SECS", 0)
    monkeypatch.setattr(existing, "TIMINGS", replace(existing.TIMINGS, stale_secs=stale_secs))
    members = {one: f"{one}.test:6380" for one in ("n1", "n2", "n3")}
    group = GroupSettings("n1", members, "127.0.0.1", 0, trust_loopback())
    peer = await existing.existing_cluster(group, print)
    assert (peer and peer.cluster_id) == found
