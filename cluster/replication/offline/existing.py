"""Asks the other nodes in `raft.peers` whether a cluster exists, before this node starts.

An empty data folder can mean a new cluster, or a member that has lost its disk. Only the other
nodes know which. Each of them reveals its cluster id in the handshake on its Raft port.

A stale DNS record may lead to a different cluster's node, which has the same node id and secret. So
a cluster id that was found through a host name needs confirmation. Either a second node must report
it too, or the answer must stay the same for longer than DNS records are cached.
"""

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
# The pause between two attempts to ask a node.
PAUSE_SECS = 0.5
# The time before the first progress report.
QUIET_SECS = 5.0
# The interval between further progress reports.
REPORT_SECS = 10.0


async def existing_cluster(
    group: GroupSettings, report: Callable[[str], None]
) -> Introduction | None:
    """Returns the ids of a peer that belongs to a cluster, or None if no peer does.

    It waits indefinitely for the answers, and regularly calls `report` with the reason for the
    wait.
    """
    incarnation = secrets.token_bytes(INCARNATION_SIZE)  # identifies this process to the peers
    names = Names()
    cluster_ids: dict[str, str] = {}  # node id -> the cluster id in its last answer

    async def answer_of(peer_id: str) -> Introduction:
        address = group.members[peer_id]
        generations = itertools.count(1)  # numbers the connection attempts
        unchanged_since = 0.0
        report_at = time.monotonic() + QUIET_SECS

        def introduce() -> Introduction:
            return Introduction(
                group.node_id,
                cluster_id="",
                disk_id="",
                incarnation=incarnation,
                generation=next(generations),
            )

        while True:
            try:
                peer = await _ask(group, introduce, peer_id, names)
            except (OSError, FrameError) as error:
                cluster_ids.pop(peer_id, None)
                reason = str(error) or "no answer"
            else:
                if cluster_ids.get(peer_id) != peer.cluster_id:
                    cluster_ids[peer_id] = peer.cluster_id
                    unchanged_since = time.monotonic()
                is_confirmed = [*cluster_ids.values()].count(peer.cluster_id) > 1
                has_lasted = time.monotonic() - unchanged_since >= TIMINGS.stale_secs
                if not peer.cluster_id:
                    return peer  # there is no cluster id to confirm
                if not may_move(address):
                    return peer  # no stale DNS record can affect this address
                if is_confirmed or has_lasted:
                    return peer
                reason = (
                    f"only this node names cluster {peer.cluster_id}, and its name may have an old"
                    f" address for up to {TIMINGS.stale_secs:g} s"
                )
            if time.monotonic() >= report_at:
                report_at = time.monotonic() + REPORT_SECS
                report(
                    f"Waiting for {peer_id} at {address} to tell whether a cluster exists: {reason}"
                )
            await asyncio.sleep(PAUSE_SECS)

    queries = [
        asyncio.create_task(answer_of(peer_id))
        for peer_id in group.members
        if peer_id != group.node_id
    ]
    try:
        for answer in asyncio.as_completed(queries):
            peer = await answer
            if peer.cluster_id:
                return peer
        return None
    finally:
        for task in queries:
            task.cancel()
        names.stop()


async def _ask(
    group: GroupSettings, introduce: Callable[[], Introduction], peer_id: str, names: Names
) -> Introduction:
    """Performs one handshake, and returns the peer's ids. Raises `OSError` or `FrameError`."""
    trust = group.trust
    links: list[SendingLink] = []

    def check(link: SendingLink, peer: Introduction) -> None:
        judge(link.own, peer, wanted=peer_id, reached=peer.node_id)

    def make_link() -> SendingLink:
        own = introduce()
        # If this node has several secrets, each attempt tries the next one.
        key = trust.keys[own.generation % len(trust.keys)]
        dialling = Dialling(own, peer_id, key, secrets.token_bytes)
        hang_up = SendingLink.abort  # only the handshake is needed
        links.append(
            SendingLink(
                dialling,
                peer_id,
                trust,
                TIMINGS,
                on_answer=check,
                on_ready=hang_up,
                on_lost=hang_up,
            )
        )
        return links[-1]

    await dial(group.members[peer_id], make_link, names, trust, TIMINGS)
    # `dial` makes one link per attempt, and the last attempt is the successful one.
    assert links[-1].peer is not None
    return links[-1].peer
