"""Asks the other nodes of `raft.peers` whether a cluster exists, before this node has started.

An empty folder belongs to a new cluster, or to a member that lost its disk. As at the founding
(A9), only the answers of all other nodes can tell. The handshake of the Raft port proves the
cluster id of each.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable

from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.frames import GREETING_SIZE_MAX, FrameReader
from cluster.replication.peers.handshake import Dialling
from cluster.replication.peers.introduction import INCARNATION_SIZE, Introduction
from cluster.replication.peers.names import parse_address

# Seconds: for one question, between two questions, and between two reports.
ANSWER_SECS = 5.0
PAUSE_SECS = 0.5
REPORT_SECS = 10.0


async def existing_cluster(
    group: GroupSettings, report: Callable[[str], None]
) -> Introduction | None:
    """The first node that belongs to a cluster; None when all have answered that they do not.
    Waits for as long as that takes, and calls `report` with the reason."""
    incarnation = secrets.token_bytes(INCARNATION_SIZE)

    async def answer_of(peer_id: str) -> Introduction:
        turn, due = 0, time.monotonic() + ANSWER_SECS
        while True:
            turn += 1
            own = Introduction(group.node_id, "", "", incarnation, turn)
            try:
                async with asyncio.timeout(ANSWER_SECS):
                    return await _ask(group, own, peer_id)
            except (OSError, FrameError) as error:
                if time.monotonic() >= due:
                    due = time.monotonic() + REPORT_SECS
                    report(
                        f"Waiting for {peer_id} at {group.members[peer_id]} to tell whether a"
                        f" cluster exists: {str(error) or 'no answer'}"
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


async def _ask(group: GroupSettings, own: Introduction, peer_id: str) -> Introduction:
    """One handshake. Raises OSError and FrameError."""
    trust, context = group.trust, group.trust.client_context
    key = trust.keys[own.generation % len(trust.keys)]
    dialling, frames = Dialling(own, peer_id, key, secrets.token_bytes), FrameReader()
    host, port = parse_address(group.members[peer_id])
    reader, writer = await asyncio.open_connection(
        host, port, ssl=context, server_hostname="" if context else None
    )
    try:
        if not trust.certifies(writer.get_extra_info("ssl_object"), peer_id):
            raise FrameError(f"the certificate at that address is not for {peer_id}")
        writer.write(dialling.hello())
        while dialling.message_key is None:
            if (frame := frames.next()) is not None:
                writer.write(dialling.receive(frame))
            elif data := await reader.read(GREETING_SIZE_MAX):
                frames.feed(data)
            else:
                raise FrameError("it closed the connection: check raft.secret or the certificates")
    finally:
        writer.transport.abort()
    assert dialling.peer is not None
    return dialling.peer
