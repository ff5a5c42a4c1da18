"""Fetches a backup from one node of a cluster, piece by piece.

The state is read from that node's disk, over one connection. A change of leader does not matter
meanwhile. If the node stops, the backup fails.
"""

from __future__ import annotations

import os
import time
import zlib
from collections.abc import AsyncIterator
from typing import Self

from taskq.backup.file_format import BackupHead
from taskq.client.asynchronous import AsyncClient
from taskq.client.network.address import (
    URL_DEFAULT,
    URL_VARIABLE,
    Address,
    ClusterUrl,
    parse_address,
    parse_url,
)
from taskq.client.network.channel import Channel
from taskq.commands import BeginBackup, EndBackup, GetCluster, Ping, ReadBackup
from taskq.errors import ConnectionFailed, PermissionDenied, ProtocolError, TaskqError
from taskq.membership.quorum import OUTSIDE
from taskq.results import BackupBegun, BackupChunk, ClusterStatus, MemberRole

# Time-out in seconds for the beginning and for each chunk. The node answers when its disk has all
# that was acknowledged before, which takes about a second, and longer under load.
TIMEOUT_SECS = 15.0


class BackupInterrupted(TaskqError):
    """The node stopped, or can no longer read its state. The backup has to begin again."""


class BackupSource:
    """An open state at a node, to be read in chunks; an async context manager. `head` says which
    state it is."""

    def __init__(self, channel: Channel, begun: BackupBegun, *, stale: bool) -> None:
        self._channel = channel
        self._number = begun.backup
        self._done = False
        self.size = begun.size
        self.head = BackupHead(
            cluster_id=begun.cluster_id,
            node_id=begun.node_id,
            server_version=begun.server_version,
            index=begun.at_index,
            terms=(begun.terms[0], begun.terms[1]),
            digest=begun.digest,
            record_format=begun.record_format,
            member_count=begun.member_count,
            stale=stale,
            wall_ms=time.time_ns() // 1_000_000,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            if not self._done:
                await self._channel.send(EndBackup(self._number), 1.0)
        except TaskqError:
            pass  # the node also closes the state when the connection ends
        finally:
            await self._channel.close()

    async def chunks(self) -> AsyncIterator[bytes]:
        """All chunks, each checked against its checksum. Raises BackupInterrupted."""
        while True:
            try:
                chunk = await self._chunk()
                if not chunk:
                    await self._channel.send(EndBackup(self._number), TIMEOUT_SECS)
                    self._done = True
                    return
            except TaskqError as error:
                raise BackupInterrupted(
                    f"{self.head.node_id} stopped sending its state: {error}"
                ) from error
            yield chunk

    async def _chunk(self) -> bytes:
        pieces: list[bytes] = []
        while True:
            reply: BackupChunk = await self._channel.send(ReadBackup(self._number), TIMEOUT_SECS)
            pieces.append(reply.data)
            if not reply.more:
                break
        chunk = b"".join(pieces)
        if zlib.crc32(chunk) != reply.crc:
            raise ProtocolError("a chunk does not match its checksum")
        return chunk


async def open_backup(
    url: str | None,
    *,
    node: str = "",
    stale: bool = False,
    timeout: float = TIMEOUT_SECS,  # noqa: ASYNC109
) -> BackupSource:
    """Opens the state of a node for a backup.

    `node`: its id or address. If it is empty, a follower is asked if one can be reached, to spare
    the leader. The state holds everything that was acknowledged before this call; with `stale` it
    holds what is on the node's disk now. Raises ValueError if the cluster does not name the node
    or another one is at its address, and TaskqError.
    """
    async with AsyncClient(url, timeout=timeout, name="taskq backup") as client:
        least_index = 0 if stale else (await client.stats()).applied_index
        status: ClusterStatus = await client.call(GetCluster(stale=True))
        places = _places(
            status, node, parse_url(url or os.environ.get(URL_VARIABLE) or URL_DEFAULT)
        )
        is_id = any(member[0] == node for member in status.members)
        failure: TaskqError | None = None
        for place in places:
            channel = Channel(url, timeout, "taskq backup", None, only=place)
            try:
                await channel.send(Ping(), timeout / len(places))
                begun = await channel.send(BeginBackup(least_index), TIMEOUT_SECS)
                if is_id and begun.node_id != node:
                    raise ValueError(
                        f"{node} advertises {place}, but {begun.node_id} answers there: correct"
                        f" broker.advertise of {node}, or specify its host:port"
                    )
                return BackupSource(channel, begun, stale=stale)
            except BaseException as error:
                await channel.close()
                if isinstance(error, PermissionDenied) or not isinstance(error, TaskqError):
                    raise
                failure = error
    raise failure or ConnectionFailed("no node has a known address")


def _places(status: ClusterStatus, node: str, target: ClusterUrl) -> list[Address]:
    """The addresses to ask, in order: followers, the leader, the nodes of the url."""
    members = status.members
    known = {one.node_id: one.address for one in members if one.address}
    if node:
        if node not in known and ":" not in node:
            names = ", ".join(member.node_id for member in members)
            raise ValueError(f"the address of {node} is not known; the members are {names}")
        return [parse_address(known.get(node, node))]
    unfit = (MemberRole.NON_VOTING, MemberRole.UNREACHABLE, *OUTSIDE)
    fit = [one.node_id for one in members if one.role not in unfit and one.node_id in known]
    fit.sort(key=lambda node_id: node_id == status.leader)
    return list(dict.fromkeys([*(parse_address(known[one]) for one in fit), *target.addresses]))
