"""Receives a snapshot of the leader's state, verifies it, and writes it to disk.

A follower receives one snapshot at a time. The node installs it by reopening its data folder. Each
message names its transfer by a *stream*: the leader's term and a serial number.

Any failure discards an incomplete snapshot. A complete snapshot contains only committed data, so it
is installed even if the connection is lost or the leader changes. If a second transfer begins
during the installation, it is *deferred*: its chunks are ignored, and it is refused with
`NOT_NEEDED` once the installation has ended.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor
from enum import Enum, auto
from functools import partial
from typing import Any

import structlog
from zlib_ng.zlib_ng import crc32

from cluster.replication.snapshots.faces import IncomingState
from cluster.replication.snapshots.messages import (
    FORMAT,
    Begin,
    Chunk,
    End,
    Installed,
    Message,
    Stop,
    Stream,
    Taken,
    Why,
    encode,
)
from cluster.replication.snapshots.window import Window
from cluster.storage.errors import StorageError

log = structlog.get_logger(__name__)


class SnapshotReceiver:
    """Decides which snapshot to accept, and writes it to disk. Use it on one event loop.

    - `send`: sends bytes to a peer, and returns false if that is not possible.
    - `begin_state`: creates the storage for a snapshot from its (index, terms, digest). It is
      called in the executor.
    - `applied`: returns the index of the last entry that this node has applied.
    - `on_ready`: called with the snapshot's index once it is synced. The owner must then either
      reopen the folder and call `installed`, or call `dismiss`.
    - `on_life`: called whenever a message shows that the leader is alive.
    - `on_failure`: called after a bug, or after an error that leaves the disk's contents unknown.
    """

    def __init__(
        self,
        send: Callable[[str, bytes], bool],
        begin_state: Callable[[int, tuple[int, int], int], IncomingState],
        executor: Executor,
        applied: Callable[[], int],
        *,
        on_ready: Callable[[int], None],
        on_life: Callable[[], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._send = send
        self._begin_state = begin_state
        self._executor = executor
        self._applied = applied
        self._on_ready = on_ready
        self._on_life = on_life
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._current: Incoming | None = None
        # The (peer id, stream) of the deferred transfer, if there is one.
        self._deferred: tuple[str, Stream] | None = None
        self._leftovers: deque[IncomingState] = deque()  # abandoned snapshots to delete
        self._call: asyncio.Future[Any] | None = None  # the call that is running in the executor

    # --- called by the owner ----------------------------------------------------------------------

    @property
    def sender(self) -> str:
        """The id of the node whose snapshot is being received or installed, or ""."""
        return "" if self._current is None else self._current.peer_id

    @property
    def held_index(self) -> int | None:
        """The index of a complete snapshot that may still be installed, or None.

        The log must keep the entries after this index.
        """
        current = self._current
        if current is None or current.phase is IncomingPhase.TAKING:  # still receiving chunks
            return None
        return current.index

    def installed(self) -> None:
        """Tells the leader that the ready snapshot has been installed."""
        current = self._ready_snapshot()
        self._current = None
        log.info(
            "this node installed a snapshot from the leader",
            peer=current.peer_id,
            index=current.index,
        )
        self._send_message(current.peer_id, Installed(current.stream, current.index))
        self._answer_deferred()

    def dismiss(self) -> None:
        """Deletes the ready snapshot, because this node has caught up without it.

        The data folder must not be reopened until `held_index` is None.
        """
        current = self._ready_snapshot()
        current.phase = IncomingPhase.DISMISSED
        self._send_stop(current.peer_id, current.stream, Why.NOT_NEEDED)
        self._answer_deferred()
        self._start_next_step()

    def _ready_snapshot(self) -> Incoming:
        current = self._current
        assert current is not None, "no snapshot is in progress"
        assert current.phase is IncomingPhase.READY, "no snapshot is ready"
        return current

    def new_term(self, term: int) -> None:
        """Aborts incomplete transfers from any term other than `term`."""
        if self._deferred is not None:
            _, deferred_stream = self._deferred
            if deferred_stream.term != term:
                self._deferred = None
        current = self._current
        if current is not None and current.stream.term != term:
            self._refuse(current, Why.OTHER_TERM)

    def peer_lost(self, peer_id: str) -> None:
        """Discards the peer's incomplete transfer, because a connection with it was lost."""
        if self._deferred is not None:
            deferred_peer_id, _ = self._deferred
            if deferred_peer_id == peer_id:
                self._deferred = None
        self._forget(peer_id)

    def on_invalid_message(self, peer_id: str) -> None:
        """Aborts any incomplete transfer from a peer that has sent an invalid message."""
        if self._current is not None and self._current.peer_id == peer_id:
            self._refuse(self._current, Why.MALFORMED)

    async def reset(self) -> None:
        """Abandons the current transfer, and waits until the data folder can safely be closed.

        A snapshot that is already complete stays on disk. It is installed when the folder is next
        opened, without a call of `on_ready`.
        """
        current = self._current
        self._current = None
        self._deferred = None
        if current is not None and current.phase in (IncomingPhase.TAKING, IncomingPhase.DISMISSED):
            self._queue_deletion(current)
        self._start_next_step()
        while self._call is not None:
            await asyncio.wait([self._call])

    # --- messages ---------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Message, term: int) -> None:
        """Handles a message from a leader. `term` is this node's current term."""
        current = self._current
        is_current = (
            current is not None and peer_id == current.peer_id and message.stream == current.stream
        )
        match message:
            case Begin():
                self._begin(peer_id, message, term)
            case Stop():
                if (peer_id, message.stream) == self._deferred:
                    self._deferred = None
                if is_current:
                    self._forget(peer_id)
            case Chunk() | End() if current is not None and is_current:
                self._take(current, message, term)
            case Chunk() | End():
                if (peer_id, message.stream) == self._deferred:
                    self._on_life()
                else:
                    self._send_stop(peer_id, message.stream, Why.OUT_OF_ORDER)
            case _:
                self.on_invalid_message(peer_id)

    def _begin(self, peer_id: str, begin: Begin, term: int) -> None:
        reason = self._objection(begin, term)
        if reason is not None:
            self._send_stop(peer_id, begin.stream, reason)
            return
        self._on_life()
        current = self._current
        if current is not None and current.phase is not IncomingPhase.TAKING:
            self._deferred = peer_id, begin.stream
            return
        if current is not None:
            self._forget(current.peer_id)  # the new transfer replaces the incomplete one
        log.info(
            "receiving a snapshot from the leader, because this node is too far behind for the log",
            peer=peer_id,
            index=begin.index,
        )
        self._current = Incoming(peer_id, begin)
        self._start_next_step()

    def _objection(self, begin: Begin, term: int) -> Why | None:
        """Returns the reason to refuse a new transfer, or None to accept it."""
        current = self._current
        if begin.stream.term != term:
            return Why.OTHER_TERM
        if begin.format != FORMAT:
            return Why.OTHER_FORMAT
        _, snapshot_term = begin.terms
        if snapshot_term > term:
            return Why.MALFORMED
        if begin.index <= self._applied():
            return Why.NOT_NEEDED
        if current is not None and begin.stream <= current.stream:
            return Why.OUT_OF_ORDER
        return None

    def _take(self, current: Incoming, message: Chunk | End, term: int) -> None:
        """Accepts the next message of the current transfer, or aborts the transfer."""
        if current.stream.term != term:
            self._refuse(current, Why.OTHER_TERM)
            return
        if current.phase is IncomingPhase.TAKING:
            is_accepted = current.take(message)
            if not is_accepted:
                self._refuse(current, Why.OUT_OF_ORDER)
                return
        self._on_life()
        self._start_next_step()

    # --- ending a transfer ------------------------------------------------------------------------

    def _refuse(self, current: Incoming, reason: Why) -> None:
        """Drops an incomplete snapshot and tells the leader. Does nothing for a complete one."""
        if current.phase is IncomingPhase.TAKING:
            log.warning(
                "receiving a snapshot was aborted. The leader will retry if needed",
                peer=current.peer_id,
                reason=reason.name.lower(),
            )
            self._send_stop(current.peer_id, current.stream, reason)
            self._forget(current.peer_id)

    def _forget(self, peer_id: str) -> None:
        """Drops the peer's incomplete snapshot, without notifying the peer."""
        current = self._current
        if (
            current is None
            or current.peer_id != peer_id
            or current.phase is not IncomingPhase.TAKING
        ):
            return
        self._current = None
        self._queue_deletion(current)
        self._start_next_step()

    def _queue_deletion(self, current: Incoming) -> None:
        """Queues a snapshot for deletion.

        If the snapshot's storage is still being created, `_on_created` queues the deletion later.
        """
        current.waiting.clear()
        if current.state is not None:
            self._leftovers.append(current.state)

    def _answer_deferred(self) -> None:
        if self._deferred is not None:
            peer_id, stream = self._deferred
            self._deferred = None
            self._send_stop(peer_id, stream, Why.NOT_NEEDED)

    def _send_stop(self, peer_id: str, stream: Stream, reason: Why) -> None:
        self._send_message(peer_id, Stop(stream, reason, self._applied()))

    def _send_message(self, peer_id: str, message: Message) -> None:
        """Sends a message.

        A failure is ignored, because the leader then ends the transfer itself.
        """
        self._send(peer_id, encode(message))

    # --- the executor -----------------------------------------------------------------------------

    def _start_next_step(self) -> None:
        """Gives the executor the next piece of work, if it is free."""
        current = self._current
        if self._call is not None:
            return
        if self._leftovers:
            self._run(self._leftovers.popleft().discard, self._discarded, self._not_discarded)
        elif current is None or current.phase is IncomingPhase.READY:
            return
        elif current.state is None:
            begin = partial(self._begin_state, current.index, current.terms, current.digest)
            self._run(
                begin, partial(self._on_created, current), partial(self._on_write_failed, current)
            )
        elif current.phase is IncomingPhase.DISMISSED:
            self._run(current.state.discard, self._on_dismissed, self._on_failure)
        elif current.waiting:
            done = partial(self._written, current)
            write = partial(current.write, current.waiting[0])
            self._run(write, done, partial(self._on_write_failed, current))
        elif current.is_written and current.index <= self._applied():
            self._refuse(current, Why.NOT_NEEDED)  # this node has caught up meanwhile
        elif current.is_written and current.is_whole:
            current.phase = IncomingPhase.FINISHING
            done = partial(self._finished, current)
            self._run(current.state.finish, done, partial(self._not_finished, current))
        elif current.is_written:
            self._refuse(current, Why.MALFORMED)  # the checksum is wrong

    def _run[Result](
        self,
        work: Callable[[], Result],
        done: Callable[[Result], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        """Runs `work` in the executor, and passes the outcome to `done` or `failed`."""
        self._call = self._loop.run_in_executor(self._executor, work)
        self._call.add_done_callback(partial(self._on_call_done, done, failed))

    def _on_call_done[Result](
        self,
        done: Callable[[Result], None],
        failed: Callable[[BaseException], None],
        call: asyncio.Future[Result],
    ) -> None:
        self._call = None
        if call.cancelled():
            return
        error = call.exception()
        if error is None:
            done(call.result())
        else:
            failed(error)
        self._start_next_step()

    def _on_created(self, current: Incoming, state: IncomingState) -> None:
        current.state = state
        if current is not self._current:  # the transfer was abandoned meanwhile
            self._leftovers.append(state)

    def _written(self, current: Incoming, _: None) -> None:
        if current is self._current:
            self._send_message(current.peer_id, Taken(current.stream, current.written()))

    def _on_write_failed(self, current: Incoming, error: BaseException) -> None:
        """Aborts a snapshot that is damaged or cannot be written. The node's state is unchanged."""
        if isinstance(error, ValueError):
            log.error(
                "the leader's snapshot is damaged and was refused. Check the disk of that node,"
                " and make another member the leader: `taskq cluster transfer`",
                peer=current.peer_id,
                error=str(error),
            )
        elif isinstance(error, StorageError):
            log.warning(
                "the leader's snapshot cannot be written to disk; the leader will retry. Check"
                " free space and the disk",
                peer=current.peer_id,
                error=str(error),
            )
        else:
            self._on_failure(error)
        if current is self._current:
            reason = Why.MALFORMED if isinstance(error, ValueError) else Why.DISK
            self._refuse(current, reason)

    def _finished(self, current: Incoming, _: None) -> None:
        if current is self._current:
            current.phase = IncomingPhase.READY
            self._on_ready(current.index)

    def _not_finished(self, current: Incoming, error: BaseException) -> None:
        """Handles an error from the final check and sync of a snapshot."""
        if isinstance(error, ValueError):
            # The check found the snapshot incomplete. Return to `TAKING`, because a snapshot can be
            # refused and deleted only in that phase.
            current.phase = IncomingPhase.TAKING
            self._on_write_failed(current, error)
            return
        if current is self._current:
            self._current = None
        self._on_failure(error)

    def _discarded(self, _: None) -> None:
        """Does nothing, because a successful deletion needs no further step."""

    def _not_discarded(self, error: BaseException) -> None:
        """Logs a failed deletion.

        The deletion is retried with the next snapshot or when the folder reopens.
        """
        if not isinstance(error, StorageError):
            self._on_failure(error)
        log.warning(
            "an incomplete snapshot could not be deleted; this will be retried. Check the disk",
            error=str(error),
        )

    def _on_dismissed(self, _: None) -> None:
        self._current = None


class IncomingPhase(Enum):
    """The phases of an incoming snapshot, in order."""

    TAKING = auto()  # chunks are being received and written
    FINISHING = auto()  # all chunks are written and verified, and are being synced
    READY = auto()  # the snapshot can be installed
    DISMISSED = auto()  # the snapshot is no longer needed, and is being deleted


class Incoming:
    """Tracks the progress and the checksum of one incoming snapshot."""

    def __init__(self, peer_id: str, begin: Begin) -> None:
        self.peer_id = peer_id
        self.stream = begin.stream
        self.index = begin.index
        self.terms = begin.terms
        self.digest = begin.digest
        self.phase = IncomingPhase.TAKING
        self.state: IncomingState | None = None  # None until the storage has been created
        self.waiting: deque[bytes] = deque()  # chunks that have arrived but are not written yet
        self.end: End | None = None
        self._window = Window()  # limits the number and the total size of the waiting chunks
        self._arrived = 0  # the number of chunks that have arrived
        self._crc = 0  # the CRC-32 of the written chunks

    def take(self, message: Chunk | End) -> bool:
        """Accepts a message.

        Returns false if it is out of order, or too many chunks are waiting.
        """
        if self.end is not None:
            return False
        if isinstance(message, End):
            self.end = message
            return message.count == self._arrived
        if message.sequence != self._arrived or not self._window.is_open:
            return False
        self._arrived += 1
        self._window.push(len(message.data))
        self.waiting.append(message.data)
        return True

    def write(self, data: bytes) -> None:
        """Writes a chunk. Runs in the executor, and raises the errors of `IncomingState.add`."""
        assert self.state is not None
        self.state.add(data)
        self._crc = crc32(data, self._crc)

    def written(self) -> int:
        """Removes the chunk that was just written from the queue, and returns its number."""
        self.waiting.popleft()
        self._window.pop()
        written_count = self._arrived - len(self.waiting)
        return written_count - 1  # chunks are numbered from 0

    @property
    def is_written(self) -> bool:
        """Whether all chunks arrived and were written."""
        return self.end is not None and not self.waiting

    @property
    def is_whole(self) -> bool:
        """Whether the checksum of the written chunks matches the leader's."""
        return self.end is not None and self.end.crc == self._crc
