"""The leader's side: sends a snapshot to every peer that needs one, at most two at the same time.

If a transfer fails, it starts from the beginning after a pause that grows, with a new number and a
newer state. It ends for good if the peer has installed it, does not need it or cannot read it, or
if there was no progress for 30 s. The caller is told, and may begin again. A peer that cannot read
the format gets no other snapshot on that connection: after an upgrade it has a new one.

Reading runs in an executor and takes at most a third of a processor. The loop seals and sends one
chunk at a time.
"""

from __future__ import annotations

import asyncio
import time
import zlib
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any

import structlog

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

# Each transfer may use a whole core at times, and keeps old data from being compacted.
STREAM_COUNT_MAX = 2
# A11: a transfer keeps entries in the log. Without progress it may do that for this long.
STALL_TIMEOUT_SECS = 30.0
# The first and the longest pause before the next try. A lost connection is back within 0.3 s; a
# full disk takes longer.
PAUSE_SECS = (0.3, 10.0)
# The pause between two reads, as a multiple of the processor time of the last one: the loop and the
# other threads share the interpreter with it. Elapsed time would be wrong here: if the loop is
# busy, nearly all of it was spent waiting for the loop.
REST = 2.0
# After these another try would fail in the same way.
FINAL = frozenset({Why.NOT_NEEDED, Why.OTHER_FORMAT})


@dataclass
class _Need:
    """A peer that is to get a snapshot."""

    term: int
    due: float  # when the next try may begin
    pause_secs: float = PAUSE_SECS[0]
    moved_at: float | None = None  # the last progress; None before the first try


class SnapshotSender:
    """Runs the transfers of a leader, and repeats those that fail.

    It is made and used on one loop.

    `send(peer_id, message)`: returns false if the message cannot be sent.
    `export()`: opens the state on disk to be read; called in the executor.
    `on_installed(peer_id, index)`: the peer has installed the state.
    `on_ended(peer_id, why, applied)`: the transfer ended for good without that. `applied`: the last
    entry that the peer has applied; 0 if it did not tell.
    `on_failure(error)`: this node's state could not be read, or there is a bug. All transfers
    ended.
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
        self._number = 0
        self._calls: set[asyncio.Future[Any]] = set()

    # --- called by the owner ----------------------------------------------------------------------

    def begin(self, peer_id: str, term: int) -> None:
        """The peer needs a state, and this node leads in `term`. A second call changes nothing."""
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
        """The log must keep the entries after this index for a follower. None: no transfer."""
        return min((one.index for one in self._running.values()), default=None)

    def peer_lost(self, peer_id: str) -> None:
        """A connection with the peer, in either direction, was lost."""
        self._unable.discard(peer_id)
        transfer = self._running.get(peer_id)
        if transfer is not None:
            self._break(transfer, Why.LOST)

    def offended(self, peer_id: str) -> None:
        """The peer sent an invalid message."""
        transfer = self._running.get(peer_id)
        if transfer is not None:
            self._break(transfer, Why.MALFORMED)

    def end_all(self) -> None:
        """This node does not lead any more, or leads in a new term. `on_ended` is not called."""
        for peer_id in list(self._needs):
            self._forget(peer_id, Why.ENDED)

    async def close(self) -> None:
        """Ends all transfers, and waits until nothing reads the state any more."""
        self.end_all()
        while self._calls:
            await asyncio.wait(self._calls)

    def wake(self, now: float) -> None:
        """Called regularly: repeats failed transfers, and ends those without progress. `now`: loop
        time."""
        for peer_id, need in list(self._needs.items()):
            stalled = need.moved_at is not None and now - need.moved_at >= STALL_TIMEOUT_SECS
            if stalled and self._needs.get(peer_id) is need:
                self._end(peer_id, Why.STALLED)
        self._start_due()

    # --- messages ---------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Message) -> None:
        """An answer of a peer. It is ignored if it belongs to an earlier stream."""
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
                self._end(peer_id, why, applied)
            case Stop(_, why, _):
                self._break(transfer, why)
            case _:
                self._break(transfer, Why.OUT_OF_ORDER)

    def _taken(self, transfer: Outgoing, sequence: int) -> None:
        if not transfer.taken(sequence):
            self._break(transfer, Why.OUT_OF_ORDER)
            return
        need = self._needs[transfer.peer_id]
        need.moved_at, need.pause_secs = self._loop.time(), PAUSE_SECS[0]
        self._go_on(transfer)

    def _installed(self, transfer: Outgoing, index: int) -> None:
        if not transfer.installed(index):
            self._break(transfer, Why.OUT_OF_ORDER)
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
        if need.moved_at is None:
            need.moved_at = now
        self._call(self._export, partial(self._opened, transfer))

    def _opened(self, transfer: Outgoing, export: StateExport) -> None:
        if transfer.phase is OutgoingPhase.ENDED:
            self._call(export.close)
            return
        begin = transfer.opened(export)
        log.info(
            "sending a snapshot to a node that is too far behind for the log",
            peer=transfer.peer_id,
            index=begin.index,
        )
        self._say(transfer, begin)
        self._go_on(transfer)

    def _go_on(self, transfer: Outgoing) -> None:
        if transfer.may_read:
            transfer.reading = True
            self._call(partial(transfer.read, self._thread_secs), partial(self._read, transfer))

    def _read(self, transfer: Outgoing, found: tuple[bytes, float]) -> None:
        transfer.reading = False
        if transfer.phase is OutgoingPhase.ENDED:
            return
        data, secs = found
        transfer.pausing = True
        self._loop.call_later(secs * REST, self._rested, transfer)
        self._say(transfer, transfer.next(data))

    def _rested(self, transfer: Outgoing) -> None:
        transfer.pausing = False
        self._go_on(transfer)

    def _say(self, transfer: Outgoing, message: Message) -> None:
        if not self._send(transfer.peer_id, encode(message)):
            self._break(transfer, Why.LOST)

    # --- the end of one ---------------------------------------------------------------------------

    def _break(self, transfer: Outgoing, why: Why) -> None:
        """The transfer failed: it is repeated after a pause, and after the other peers'."""
        self._close(transfer, why)
        need = self._needs.pop(transfer.peer_id)
        need.due = self._loop.time() + need.pause_secs
        need.pause_secs = min(need.pause_secs * 2, PAUSE_SECS[1])
        self._needs[transfer.peer_id] = need
        log.warning(
            "sending a snapshot to a node failed and will be retried",
            peer=transfer.peer_id,
            reason=why.name.lower(),
        )
        self._start_due()

    def _end(self, peer_id: str, why: Why, applied: int = 0) -> None:
        self._forget(peer_id, why)
        log.info("stopped sending a snapshot to a node", peer=peer_id, reason=why.name.lower())
        self._on_ended(peer_id, why, applied)
        self._start_due()

    def _forget(self, peer_id: str, why: Why) -> None:
        del self._needs[peer_id]
        transfer = self._running.get(peer_id)
        if transfer is not None:
            self._close(transfer, why)

    def _close(self, transfer: Outgoing, why: Why | None = None) -> None:
        """Closes the state, and tells the peer the reason if there is one."""
        begun = transfer.phase is not OutgoingPhase.OPENING
        transfer.phase = OutgoingPhase.ENDED
        del self._running[transfer.peer_id]
        if transfer.export is not None:
            self._call(transfer.export.close)
        if begun and why is not None and why is not Why.LOST:
            self._send(transfer.peer_id, encode(Stop(transfer.stream, why, 0)))

    # --- the executor -----------------------------------------------------------------------------

    def _call(self, work: Callable[[], Any], then: Callable[[Any], None] | None = None) -> None:
        """Runs `work` in the executor, after its earlier work, and then `then` on the loop."""
        call = self._loop.run_in_executor(self._executor, work)
        self._calls.add(call)
        call.add_done_callback(partial(self._called, then))

    def _called(self, then: Callable[[Any], None] | None, call: asyncio.Future[Any]) -> None:
        self._calls.discard(call)
        if call.cancelled():
            return
        error = call.exception()
        if error is not None:
            self.end_all()  # the other transfers read the same disk
            self._on_failure(error)
        elif then is not None:
            then(call.result())


class OutgoingPhase(Enum):
    """How far a sent state is.

    OPENING --Begin--> SENDING --End--> INSTALLING --Installed--> done     at any time: ENDED
    """

    OPENING = auto()
    SENDING = auto()
    INSTALLING = auto()
    ENDED = auto()


class Outgoing:
    """One state that is being sent to one peer. It counts; `SnapshotSender` acts.

    `index`: the last entry that the state includes; 0 while it is not known. The log must keep the
    entries after it for the follower.
    `reading`: the executor reads a chunk.
    `pausing`: the pause before the next chunk is not over.
    """

    def __init__(self, peer_id: str, stream: Stream) -> None:
        self.peer_id = peer_id
        self.stream = stream
        self.phase = OutgoingPhase.OPENING
        self.index = 0
        self.export: StateExport | None = None
        self.reading = self.pausing = False
        self.size = 0
        self._window = Window()
        self._count = 0
        self._crc = 0

    def opened(self, export: StateExport) -> Begin:
        """The state can be read."""
        self.phase = OutgoingPhase.SENDING
        self.export = export
        self.index = export.index
        return Begin(self.stream, FORMAT, export.index, export.terms, export.digest)

    @property
    def may_read(self) -> bool:
        """Whether the next chunk may be read now."""
        held = self.reading or self.pausing
        return self.phase is OutgoingPhase.SENDING and not held and self._window.is_open

    def read(self, thread_secs: Callable[[], float]) -> tuple[bytes, float]:
        """Reads the next chunk, in the executor. Returns its data, empty at the end, and the
        processor time in seconds. Raises like `StateExport.read`."""
        assert self.export is not None
        began = thread_secs()
        data = self.export.read(CHUNK_SIZE)
        self._crc = zlib.crc32(data, self._crc)
        return data, thread_secs() - began

    def next(self, data: bytes) -> Chunk | End:
        """The message for the data that `read` returned."""
        if not data:
            self.phase = OutgoingPhase.INSTALLING
            return End(self.stream, self._count, self._crc)
        self._window.push(len(data))
        self.size += len(data)
        self._count += 1
        return Chunk(self.stream, self._count - 1, data)

    def taken(self, sequence: int) -> bool:
        """The follower has written that chunk. Returns false if that is impossible."""
        if not len(self._window) or sequence != self._count - len(self._window):
            return False
        self._window.pop()
        return True

    def installed(self, index: int) -> bool:
        """The follower has installed the state. Returns false if that is impossible."""
        whole = self.phase is OutgoingPhase.INSTALLING and not len(self._window)
        return whole and index == self.index
