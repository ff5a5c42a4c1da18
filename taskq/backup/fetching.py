"""Downloads a backup from one node of a cluster, for the command `taskq backup`.

The node reads a snapshot of its state from its own disk, and sends it in chunks over one
connection. A change of leader does not affect the transfer. If the node stops, the backup fails.
"""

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
from taskq.errors import ConnectionFailed, ErrorCode, PermissionDenied, ProtocolError, TaskqError
from taskq.membership.quorum import OUTSIDE
from taskq.results import BackupBegun, BackupChunk, ClusterStatus, MemberRole

# The timeout for opening a backup and for each read. Opening takes about a second, and longer under
# load, because the node first waits for the latest changes to reach its disk.
TIMEOUT_SECS = 15.0
# The timeout for closing a backup that was not read to its end.
_ABORT_SECS = 1.0


class BackupInterrupted(TaskqError):
    """The node stopped, or can no longer read its state. The backup has to begin again."""


class BackupSource:
    """A backup that is open on a node. Read its `chunks` inside an `async with` block."""

    def __init__(self, channel: Channel, begun: BackupBegun, *, stale: bool) -> None:
        self._channel = channel
        # The number by which the node identifies this backup on this connection.
        self._number = begun.backup
        self._done = False
        # The approximate size of the backup in bytes.
        self.size = begun.size
        # The description that is stored at the beginning of the backup file.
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
                await self._channel.send(EndBackup(self._number), _ABORT_SECS)
        except TaskqError:
            pass  # The node also closes the backup when the connection ends.
        finally:
            await self._channel.close()

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yields all chunks in order, after verifying their checksums. Raises BackupInterrupted."""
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
        """Reads the next chunk, which may span several replies. An empty chunk marks the end."""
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
    """Opens a backup on one node, and returns the source to read it from.

    - `url`: the cluster's URL. The default is the environment variable `TASKQ_URL`.
    - `node`: the id or address of the node. By default a follower is preferred, to keep the load
      off the leader.
    - `stale`: take whatever is on the node's disk now. By default, the backup includes everything
      that the cluster has acknowledged before this call.
    - `timeout`: the time limit for reaching the cluster, in seconds.

    Raises ValueError if the node's address is unknown, or if a different node answers there. Raises
    TaskqError if no node can provide a backup.
    """
    async with AsyncClient(url, timeout=timeout, name="taskq backup") as client:
        # The index of the last log entry that the backup must include.
        required_index = 0
        if not stale:
            stats = await client.stats()
            required_index = stats.applied_index
        status: ClusterStatus = await client.call(GetCluster(stale=True))
        cluster_url = parse_url(url or os.environ.get(URL_VARIABLE) or URL_DEFAULT)
        addresses = _addresses_to_try(status, node, cluster_url)
        is_node_id = any(member.node_id == node for member in status.members)
        failure: TaskqError | None = None
        for address in addresses:
            channel = Channel(url, timeout, "taskq backup", None, only=address)
            try:
                # Give each node only a share of the timeout, so that all nodes can be tried.
                await channel.send(Ping(), timeout / len(addresses))
                begun = await channel.send(BeginBackup(required_index), TIMEOUT_SECS)
                if is_node_id and begun.node_id != node:
                    raise ValueError(
                        f"{node} advertises {address}, but {begun.node_id} answers there: correct"
                        f" broker.advertise of {node}, or specify its host:port"
                    )
                return BackupSource(channel, begun, stale=stale)
            except BaseException as error:
                await channel.close()
                if (
                    isinstance(error, PermissionDenied)
                    and error.code == ErrorCode.PERMISSION_DENIED
                ):
                    raise  # The key lacks the role, so the other nodes would refuse, too.
                if not isinstance(error, TaskqError):
                    raise
                failure = error  # Try the next node.
    raise failure or ConnectionFailed("no node has a known address")


def _addresses_to_try(status: ClusterStatus, node: str, target: ClusterUrl) -> list[Address]:
    """Returns the addresses to try, in order.

    If `node` is set, only its address is returned. Otherwise the followers come first, then the
    leader, and then the addresses in the URL `target`.
    """
    members = status.members
    address_by_id = {member.node_id: member.address for member in members if member.address}
    if node:
        if node not in address_by_id and ":" not in node:
            names = ", ".join(member.node_id for member in members)
            raise ValueError(f"the address of {node} is not known; the members are {names}")
        return [parse_address(address_by_id.get(node, node))]
    # `OUTSIDE` has the roles of nodes that are not yet, or no longer, members.
    unsuitable_roles = (MemberRole.NON_VOTING, MemberRole.UNREACHABLE, *OUTSIDE)
    node_ids = [
        member.node_id
        for member in members
        if member.role not in unsuitable_roles and member.node_id in address_by_id
    ]
    node_ids.sort(key=lambda node_id: node_id == status.leader)  # Move the leader to the end.
    addresses = [parse_address(address_by_id[node_id]) for node_id in node_ids]
    # Remove duplicates, keeping the order.
    return list(dict.fromkeys([*addresses, *target.addresses]))
