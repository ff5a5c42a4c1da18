"""Asks the other nodes of `raft.peers` whether a cluster exists, before this node has started.

An empty folder belongs to a new cluster, or to a member that lost its disk. As at the founding
(A9), only the answers of all other nodes can tell. The handshake of the Raft port proves the
cluster id of each.

An old answer of a name server may lead to a node of another cluster, with the same id and secret.
So a node that was found by name is believed when a second node names the same cluster, or when the
name has led to that cluster for longer than such answers are kept.
"""

from __future__ import annotations

import asyncio
import itertools
import secrets
import time
from collections.abc import Callable

from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.peers.dial import dial
from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.handshake import Dialling, judge
from cluster.replication.peers.introduction import INCARNATION_SIZE, Introduction
from cluster.replication.peers.names import Names, may_move
from cluster.replication.peers.sending import SendingLink
from cluster.replication.peers.timings import Timings

TIMINGS = Timings()
# Seconds: between two questions, until the first report, and between two reports.
PAUSE_SECS = 0.5
QUIET_SECS = 5.0
REPORT_SECS = 10.0


async def existing_cluster(
    group: GroupSettings, report: Callable[[str], None]
) -> Introduction | None:
    """A node that belongs to a cluster; None when all have answered that they do not. Waits for as
    long as that takes, and calls `report` with the reason."""
    incarnation, names = secrets.token_bytes(INCARNATION_SIZE), Names()
    named: dict[str, str] = {}  # node -> the cluster in its last answer

    async def answer_of(peer_id: str) -> Introduction:
        address, turns = group.members[peer_id], itertools.count(1)
        since, due = 0.0, time.monotonic() + QUIET_SECS

        def introduce() -> Introduction:
            return Introduction(group.node_id, "", "", incarnation, next(turns))

        while True:
            try:
                peer = await _ask(group, introduce, peer_id, names)
            except (OSError, FrameError) as error:
                named.pop(peer_id, None)
                reason = str(error) or "no answer"
            else:
                if named.get(peer_id) != peer.cluster_id:
                    named[peer_id], since = peer.cluster_id, time.monotonic()
                is_seconded = [*named.values()].count(peer.cluster_id) > 1
                has_lasted = time.monotonic() - since >= TIMINGS.stale_secs
                if not peer.cluster_id or not may_move(address) or is_seconded or has_lasted:
                    return peer
                reason = (
                    f"only this node names cluster {peer.cluster_id}, and its name may have an old"
                    f" address for up to {TIMINGS.stale_secs:g} s"
                )
            if time.monotonic() >= due:
                due = time.monotonic() + REPORT_SECS
                report(
                    f"Waiting for {peer_id} at {address} to tell whether a cluster exists: {reason}"
                )
            await asyncio.sleep(PAUSE_SECS)

    asking = [asyncio.create_task(answer_of(one)) for one in group.members if one != group.node_id]
    try:
        for answer in asyncio.as_completed(asking):
            if (peer := await answer).cluster_id:
                return peer
        return None
    finally:
        for task in asking:
            task.cancel()
        names.stop()


async def _ask(
    group: GroupSettings, introduce: Callable[[], Introduction], peer_id: str, names: Names
) -> Introduction:
    """One handshake. Raises OSError and FrameError."""
    trust, links = group.trust, list[SendingLink]()

    def check(link: SendingLink, peer: Introduction) -> None:
        judge(link.own, peer, wanted=peer_id, reached=peer.node_id)

    def make() -> SendingLink:
        own = introduce()
        key = trust.keys[own.generation % len(trust.keys)]
        dialling = Dialling(own, peer_id, key, secrets.token_bytes)
        hang_up = SendingLink.abort
        links.append(SendingLink(dialling, peer_id, trust, TIMINGS, check, hang_up, hang_up))
        return links[-1]

    await dial(group.members[peer_id], make, names, trust, TIMINGS)
    assert links[-1].peer is not None
    return links[-1].peer
