"""Sends snapshots of the leader's state to followers that are too far behind for the log.

At most two transfers run at a time. A failed transfer restarts with a fresh snapshot, after a pause
that grows with each failure. The sender gives up if the peer does not need the snapshot, cannot
read its format, or makes no progress for 30 s. A peer that cannot read the format is tried again
only after it reconnects, because it may then have been upgraded.

The state is read in an executor, and each transfer uses at most a third of a processor for that.
The event loop sends one chunk at a time.
"""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any

import structlog
from zlib_ng.zlib_ng import crc32

from cluster.replication.snapshots.faces import StateExport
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
from cluster.replication.snapshots.window import CHUNK_SIZE, Window

log = structlog.get_logger(__name__)

# Concurrent transfers are limited, because each uses processor time and blocks compaction.
STREAM_COUNT_MAX = 2
# A stalled transfer is given up after this time, because it keeps the log from being shortened.
STALL_TIMEOUT_SECS = 30.0
# The first and the longest pause before a retry. The first is enough to restore a lost connection.
# Longer pauses are for lasting problems, such as a full disk.
PAUSE_SECS = (0.3, 10.0)
_FIRST_PAUSE_SECS, _LONGEST_PAUSE_SECS = PAUSE_SECS
# After each read, a transfer rests for `REST` times the processor time of the read. This leaves the
# interpreter lock to other threads. The read's elapsed time would be a bad measure, because on a
# busy node a read mostly waits for that lock.
REST = 2.0
# The reasons for which a transfer is not retried.
FINAL = frozenset({Why.NOT_NEEDED, Why.OTHER_FORMAT})


@dataclass
class _Need:
    """The retry state of a peer that needs a snapshot."""

    term: int
    due: float  # when the next try may begin
    pause_secs: float = _FIRST_PAUSE_SECS  # the pause after the next failure
    progress_at: float | None = None  # the time of the last progress, or None before the first try


class SnapshotSender:
    """Runs a leader's snapshot transfers, and retries failed ones. Use it on one event loop.

    - `send`: sends bytes to a peer, and returns false if that is not possible.
    - `export`: opens a snapshot of the state on disk. It is called in the executor.
    - `on_installed`: called with (peer id, index) when a peer has installed its snapshot.
    - `on_ended`: called with (peer id, reason, the peer's applied index) when the sender gives up.
      The index is 0 if it is unknown.
    - `on_failure`: called after a read error or a bug. All transfers then fail, and are retried.
    """

    def __init__(
        self,
        send: Callable[[str, bytes], bool],
        export: Callable[[], StateExport],
        executor: Executor,
        *,
        on_installed: Callable[[str, int], None],
        on_ended: Callable[[str, Why, int], None],
        on_failure: Callable[[BaseException], None],
        thread_secs: Callable[[], float] = time.thread_time,
    ) -> None:
        self._send = send
        self._thread_secs = thread_secs
        self._export = export
        self._executor = executor
        self._on_installed = on_installed
        self._on_ended = on_ended
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._needs: dict[str, _Need] = {}  # in the order in which they are served
        self._running: dict[str, Outgoing] = {}
        self._unable: set[str] = set()  # connected peers that cannot read our format
        self._number = 0  # the serial number of the last transfer
        self._calls: set[asyncio.Future[Any]] = set()  # unfinished calls in the executor

    # --- called by the owner ----------------------------------------------------------------------

    def begin(self, peer_id: str, term: int) -> None:
        """Schedules a snapshot for the peer, unless one is already scheduled in this term."""
        need = self._needs.get(peer_id)
        if need is not None and need.term == term:
            return
        if need is not None:
            self._forget(peer_id, Why.ENDED)
        self._needs[peer_id] = _Need(term, self._loop.time())
        self._start_due()

    @property
    def peers(self) -> frozenset[str]:
        """Peers that get or wait for a snapshot. They are sent no entries."""
        return frozenset(self._needs)

    @property
    def held_index(self) -> int | None:
        """The index of the oldest snapshot being sent, or None. The log must keep later entries."""
        return min((transfer.index for transfer in self._running.values()), default=None)

    def peer_lost(self, peer_id: str) -> None:
        """Fails the peer's current transfer, because a connection with it was lost."""
        self._unable.discard(peer_id)
        transfer = self._running.get(peer_id)
        if transfer is not None:
            self._retry_later(transfer, Why.LOST)

    def on_invalid_message(self, peer_id: str) -> None:
        """Fails the current transfer to a peer that has sent an invalid message."""
        transfer = self._running.get(peer_id)
        if transfer is not None:
            self._retry_later(transfer, Why.MALFORMED)

    def end_all(self) -> None:
        """Cancels all transfers without calling `on_ended`, for example when leadership ends."""
        for peer_id in list(self._needs):
            self._forget(peer_id, Why.ENDED)

    async def close(self) -> None:
        """Ends all transfers, and waits until nothing reads the state any more."""
        self.end_all()
        while self._calls:
            await asyncio.wait(self._calls)

    def wake(self, now: float) -> None:
        """Retries failed transfers, and ends stalled ones.

        Call it regularly with the loop's time.
        """
        for peer_id, need in list(self._needs.items()):
            stalled = need.progress_at is not None and now - need.progress_at >= STALL_TIMEOUT_SECS
            # An `on_ended` callback earlier in this loop may have changed `_needs`.
            if stalled and self._needs.get(peer_id) is need:
                self._give_up(peer_id, Why.STALLED)
        self._start_due()

    # --- messages ---------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Message) -> None:
        """Handles a peer's reply. Replies to earlier transfers are ignored."""
        transfer = self._running.get(peer_id)
        if transfer is None or transfer.stream != message.stream:
            return
        match message:
            case Taken(_, sequence):
                self._taken(transfer, sequence)
            case Installed(_, index):
                self._installed(transfer, index)
            case Stop(_, why, applied) if why in FINAL:
                if why is Why.OTHER_FORMAT:
                    self._unable.add(peer_id)
                    log.error(
                        "a node is too far behind for the log, and cannot read the snapshots of"
                        " this version: upgrade that node",
                        peer=peer_id,
                    )
                self._give_up(peer_id, why, applied)
            case Stop(_, why, _):
                self._retry_later(transfer, why)
            case _:
                self._retry_later(transfer, Why.OUT_OF_ORDER)

    def _taken(self, transfer: Outgoing, sequence: int) -> None:
        """Handles the acknowledgement of a chunk."""
        if not transfer.taken(sequence):
            self._retry_later(transfer, Why.OUT_OF_ORDER)
            return
        need = self._needs[transfer.peer_id]
        need.progress_at = self._loop.time()
        need.pause_secs = _FIRST_PAUSE_SECS
        self._read_next_chunk(transfer)

    def _installed(self, transfer: Outgoing, index: int) -> None:
        if not transfer.installed(index):
            self._retry_later(transfer, Why.OUT_OF_ORDER)
            return
        self._close(transfer)
        del self._needs[transfer.peer_id]
        log.info(
            "a node installed a snapshot from this leader",
            peer=transfer.peer_id,
            index=index,
            size=transfer.size,
        )
        self._on_installed(transfer.peer_id, index)
        self._start_due()

    # --- one transfer -----------------------------------------------------------------------------

    def _start_due(self) -> None:
        now = self._loop.time()
        for peer_id, need in self._needs.items():
            if len(self._running) == STREAM_COUNT_MAX:
                return
            if need.due <= now and peer_id not in self._running and peer_id not in self._unable:
                self._start(peer_id, need, now)

    def _start(self, peer_id: str, need: _Need, now: float) -> None:
        self._number += 1
        transfer = Outgoing(peer_id, Stream(need.term, self._number))
        self._running[peer_id] = transfer
        if need.progress_at is None:
            need.progress_at = now
        self._call(self._export, partial(self._opened, transfer))

    def _opened(self, transfer: Outgoing, export: StateExport) -> None:
        if transfer.phase is OutgoingPhase.ENDED:  # it was aborted while the snapshot was opening
            self._call(export.close)
            return
        begin = transfer.opened(export)
        log.info(
            "sending a snapshot to a node that is too far behind for the log",
            peer=transfer.peer_id,
            index=begin.index,
        )
        self._send_message(transfer, begin)
        self._read_next_chunk(transfer)

    def _read_next_chunk(self, transfer: Outgoing) -> None:
        if transfer.may_read:
            transfer.reading = True
            self._call(
                partial(transfer.read, self._thread_secs), partial(self._on_chunk_read, transfer)
            )

    def _on_chunk_read(self, transfer: Outgoing, result: tuple[bytes, float]) -> None:
        transfer.reading = False
        if transfer.phase is OutgoingPhase.ENDED:
            return
        data, secs = result
        transfer.pausing = True
        self._loop.call_later(secs * REST, self._end_pause, transfer)
        self._send_message(transfer, transfer.next(data))

    def _end_pause(self, transfer: Outgoing) -> None:
        transfer.pausing = False
        self._read_next_chunk(transfer)

    def _send_message(self, transfer: Outgoing, message: Message) -> None:
        if not self._send(transfer.peer_id, encode(message)):
            self._retry_later(transfer, Why.LOST)

    # --- ending a transfer ------------------------------------------------------------------------

    def _retry_later(self, transfer: Outgoing, reason: Why) -> None:
        """Closes a failed transfer, and puts its peer at the back of the queue for a retry."""
        self._close(transfer, reason)
        need = self._needs.pop(transfer.peer_id)
        need.due = self._loop.time() + need.pause_secs
        need.pause_secs = min(need.pause_secs * 2, _LONGEST_PAUSE_SECS)
        self._needs[transfer.peer_id] = need
        log.warning(
            "sending a snapshot to a node failed and will be retried",
            peer=transfer.peer_id,
            reason=reason.name.lower(),
        )
        self._start_due()

    def _give_up(self, peer_id: str, reason: Why, applied: int = 0) -> None:
        """Gives up on a peer's transfer, and calls `on_ended`."""
        self._forget(peer_id, reason)
        log.info("stopped sending a snapshot to a node", peer=peer_id, reason=reason.name.lower())
        self._on_ended(peer_id, reason, applied)
        self._start_due()

    def _forget(self, peer_id: str, reason: Why) -> None:
        del self._needs[peer_id]
        transfer = self._running.get(peer_id)
        if transfer is not None:
            self._close(transfer, reason)

    def _close(self, transfer: Outgoing, reason: Why | None = None) -> None:
        """Ends a transfer and closes its snapshot.

        A `reason` is sent to the peer, if the peer knows of the transfer and is still connected.
        """
        begun = transfer.phase is not OutgoingPhase.OPENING
        transfer.phase = OutgoingPhase.ENDED
        del self._running[transfer.peer_id]
        if transfer.export is not None:
            self._call(transfer.export.close)
        if begun and reason is not None and reason is not Why.LOST:
            # Only followers report an applied index, so the leader sends 0 in that field.
            self._send(transfer.peer_id, encode(Stop(transfer.stream, reason, 0)))

    # --- the executor -----------------------------------------------------------------------------

    def _call[Result](
        self, work: Callable[[], Result], on_result: Callable[[Result], None] | None = None
    ) -> None:
        """Queues `work` in the executor, and passes its result to `on_result` on the event loop."""
        call = self._loop.run_in_executor(self._executor, work)
        self._calls.add(call)
        call.add_done_callback(partial(self._on_call_done, on_result))

    def _on_call_done[Result](
        self, on_result: Callable[[Result], None] | None, call: asyncio.Future[Result]
    ) -> None:
        self._calls.discard(call)
        if call.cancelled():
            return
        error = call.exception()
        if error is not None:
            for transfer in list(self._running.values()):  # they all read the same disk
                self._retry_later(transfer, Why.ENDED)
            self._on_failure(error)
        elif on_result is not None:
            on_result(call.result())


class OutgoingPhase(Enum):
    """The phases of an outgoing snapshot, in order."""

    OPENING = auto()  # the state is being opened for reading
    SENDING = auto()  # `Begin` was sent, and the chunks are following
    INSTALLING = auto()  # `End` was sent, and the peer is installing the snapshot
    ENDED = auto()  # the transfer has succeeded, or was aborted in any phase


class Outgoing:
    """Tracks the progress and the checksum of one outgoing snapshot."""

    def __init__(self, peer_id: str, stream: Stream) -> None:
        self.peer_id = peer_id
        self.stream = stream
        self.phase = OutgoingPhase.OPENING
        self.index = 0  # the last entry that the snapshot includes, or 0 until it is open
        self.export: StateExport | None = None
        self.reading = False  # whether the executor is reading a chunk
        self.pausing = False  # whether the pause after a read is still running
        self.size = 0  # the number of bytes sent
        self._window = Window()  # the chunks that are not acknowledged yet
        self._count = 0  # the number of chunks sent
        self._crc = 0  # the CRC-32 of the chunks read so far

    def opened(self, export: StateExport) -> Begin:
        """Stores the opened snapshot, and returns the message that starts the transfer."""
        self.phase = OutgoingPhase.SENDING
        self.export = export
        self.index = export.index
        return Begin(self.stream, FORMAT, export.index, export.terms, export.digest)

    @property
    def may_read(self) -> bool:
        """Whether the next chunk may be read now."""
        is_busy = self.reading or self.pausing
        return self.phase is OutgoingPhase.SENDING and not is_busy and self._window.is_open

    def read(self, thread_secs: Callable[[], float]) -> tuple[bytes, float]:
        """Returns the next chunk, and the processor seconds that reading it took.

        The chunk is empty at the end. Runs in the executor, and raises the errors of
        `StateExport.read`.
        """
        assert self.export is not None
        began = thread_secs()
        data = self.export.read(CHUNK_SIZE)
        self._crc = crc32(data, self._crc)
        return data, thread_secs() - began

    def next(self, data: bytes) -> Chunk | End:
        """Returns the message for the data that `read` returned."""
        if not data:
            self.phase = OutgoingPhase.INSTALLING
            return End(self.stream, self._count, self._crc)
        self._window.push(len(data))
        self.size += len(data)
        sequence = self._count
        self._count += 1
        return Chunk(self.stream, sequence, data)

    def taken(self, sequence: int) -> bool:
        """Records a chunk's acknowledgement. Returns false if it is out of order."""
        unacknowledged_count = len(self._window)
        expected_sequence = self._count - unacknowledged_count
        if not unacknowledged_count or sequence != expected_sequence:
            return False
        self._window.pop()
        return True

    def installed(self, index: int) -> bool:
        """Returns whether an `Installed` message with this index is valid now."""
        all_acknowledged = self.phase is OutgoingPhase.INSTALLING and not len(self._window)
        return all_acknowledged and index == self.index
