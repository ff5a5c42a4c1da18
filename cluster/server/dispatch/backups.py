"""Streams backups of this node's state to clients.

A client sends `BeginBackup`, then one `ReadBackup` for each piece, and finally `EndBackup`. Because
the client requests each piece, it is never sent more than it can handle.

A backup belongs to the connection that began it. It is closed if that connection is lost, or if the
client reads nothing for 30 seconds.
"""

import asyncio
from functools import partial

import structlog
from zlib_ng.zlib_ng import crc32

from cluster.server.requests.replica import Export, ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import DEADLINE_MS_DEFAULT, MIB
from taskq.machine.records import keys
from taskq.results import BackupBegun, BackupChunk, Done

log = structlog.get_logger(__name__)

# The maximum number of open backups. Each uses CPU time, and keeps obsolete data on disk.
COUNT_MAX = 2
# A backup is closed if its client reads nothing for this long.
IDLE_SECS = 30.0
# The disk is read in chunks of whole records, so a chunk can be very large. Each chunk is sent in
# pieces of this size, which keeps a reply within the 4 MiB that gRPC clients accept by default.
PIECE_SIZE = 3 * MIB
RETRY_AFTER_MS = 5_000


class _Backup:
    """The progress of an open backup."""

    def __init__(self, number: int, session: Requester, export: Export) -> None:
        self.number = number
        self.session = session
        self.export = export
        self.tag: Tag | None = None  # the request that waits for the disk
        self.rest = b""  # the unsent part of the current chunk
        self.crc = 0  # the CRC-32 of the whole current chunk
        self.size = 0  # the bytes read so far
        self.timer: asyncio.TimerHandle | None = None  # the idle timeout


class Backups:
    """Handles the backup requests, and tracks the node's open backups."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort, server_version: str
    ) -> None:
        self._loop = loop
        self._replica = replica
        self._server_version = server_version
        self._open: dict[int, _Backup] = {}  # by backup number
        self._opening: dict[Requester, Tag] = {}  # `BeginBackup` requests that wait for the disk
        self._number = 0  # the number of the latest backup

    def __len__(self) -> int:
        return len(self._open) + len(self._opening)

    # --- requests ---------------------------------------------------------------------------------

    def begin(self, session: Requester, tag: Tag) -> None:
        """Handles `BeginBackup`.

        The request names a log entry that the backup must include (`least_index`). The answer is
        sent once the state on disk includes that entry.
        """
        if session.remote:  # another node has forwarded the request
            session.answer(
                tag,
                refuse(
                    ErrorCode.WRONG_STATE,
                    "a backup must be read from the node that the client is connected to",
                ),
            )
        elif len(self) >= COUNT_MAX or session in self._opening:
            text = f"{len(self)} backups are already being read from this node"
            session.answer(tag, refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
        else:
            arrival, request = tag
            deadline = arrival + (request.deadline_ms or DEADLINE_MS_DEFAULT) / 1000
            self._opening[session] = tag
            opened = partial(self._opened, session, tag)
            self._replica.exports.begin(request.command.least_index, deadline, opened)

    def _opened(self, session: Requester, tag: Tag, export: Export | Refusal) -> None:
        """Answers `BeginBackup` after the replica has opened a snapshot, or has failed to."""
        del self._opening[session]
        if isinstance(export, Refusal):
            session.answer(tag, export)
        elif not session.wants(tag):  # the client has left meanwhile
            self._replica.exports.end(export)
            session.answer(tag, None)
        else:
            self._number += 1
            backup = _Backup(self._number, session, export)
            self._open[self._number] = backup
            self._reset_timeout(backup)
            log.info("backup started", index=export.index, size=export.size)
            session.answer(tag, self._begun(backup))

    def _begun(self, backup: _Backup) -> BackupBegun:
        replica = self._replica
        export = backup.export
        return BackupBegun(
            backup=backup.number,
            cluster_id=replica.cluster_id,
            node_id=replica.node_id,
            server_version=self._server_version,
            at_index=export.index,
            terms=list(export.terms),
            digest=export.digest,
            record_format=keys.FORMAT,
            member_count=len(replica.members()),
            size=export.size,
        )

    def read(self, session: Requester, tag: Tag) -> None:
        """Handles `ReadBackup` by sending the next piece."""
        backup = self._find(session, tag)
        if backup is None:
            return
        if backup.tag is not None:
            text = "the previous piece has not been answered yet"
            session.answer(tag, refuse(ErrorCode.WRONG_STATE, text))
            return
        self._reset_timeout(backup)
        if backup.rest:
            self._send(backup, tag)
        else:
            backup.tag = tag
            self._replica.exports.read(backup.export, partial(self._on_chunk_read, backup))

    def _on_chunk_read(self, backup: _Backup, data: bytes | Refusal) -> None:
        """Receives a chunk from the disk, and sends its first piece."""
        tag = backup.tag
        backup.tag = None
        assert tag is not None
        if isinstance(data, Refusal):
            self._close(backup)
            backup.session.answer(tag, data)
            return
        backup.rest = data
        backup.crc = crc32(data)
        backup.size += len(data)
        self._send(backup, tag)

    def _send(self, backup: _Backup, tag: Tag) -> None:
        piece = backup.rest[:PIECE_SIZE]
        backup.rest = backup.rest[PIECE_SIZE:]
        chunk_continues = bool(backup.rest)
        backup.session.answer(tag, BackupChunk(piece, chunk_continues, backup.crc))

    def end(self, session: Requester, tag: Tag) -> None:
        """Handles `EndBackup` by closing the backup."""
        backup = self._find(session, tag)
        if backup is not None:
            self._close(backup)
            session.answer(tag, Done())

    def _find(self, session: Requester, tag: Tag) -> _Backup | None:
        """Returns the backup that a request refers to.

        If the session has no such backup, refuses the request and returns None.
        """
        backup = self._open.get(tag.request.command.backup)
        if backup is not None and backup.session is session:
            return backup
        text = "there is no such backup on this connection: it ended, or the connection was lost"
        session.answer(tag, refuse(ErrorCode.NOT_FOUND, text))
        return None

    # --- closing ----------------------------------------------------------------------------------

    def forget(self, session: Requester) -> None:
        """Closes the backups of a session whose connection was lost."""
        backups = [backup for backup in self._open.values() if backup.session is session]
        for backup in backups:
            self._close(backup)

    def _reset_timeout(self, backup: _Backup) -> None:
        """Restarts the idle timeout of a backup."""
        if backup.timer is not None:
            backup.timer.cancel()
        backup.timer = self._loop.call_later(IDLE_SECS, self._abandoned, backup)

    def _abandoned(self, backup: _Backup) -> None:
        if backup.tag is not None:  # the client is waiting for the disk, so it is not idle
            self._reset_timeout(backup)
            return
        log.warning(
            f"backup aborted: the client read nothing for {IDLE_SECS:g} s. Start it again",
            size=backup.size,
        )
        self._close(backup)

    def _close(self, backup: _Backup) -> None:
        if self._open.pop(backup.number, None) is None:
            return
        if backup.timer is not None:
            backup.timer.cancel()
        log.info("backup ended", index=backup.export.index, size=backup.size)
        self._replica.exports.end(backup.export)

    def stop(self) -> None:
        """Closes all backups."""
        for backup in list(self._open.values()):
            self._close(backup)
