"""The follower's side: receives one snapshot at a time, checks and syncs it, and hands it over.

Until the snapshot is complete and correct, any failure drops it. After that it is useful under any
leader, because its entries are committed. So it is installed even if the connection is lost. If a
leader begins another snapshot meanwhile, it gets no answer until this one is installed. Then it is
told that its own is not needed.
"""

from __future__ import annotations

import asyncio
import zlib
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor
from enum import Enum, auto
from functools import partial
from typing import Any

import structlog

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
    """Decides which snapshot to accept, and writes it to disk.

    It is made and used on one loop.

    `send(peer_id, message)`: returns false if the message cannot be sent.
    `begin_state(index, terms, digest)`: begins to write a state; called in the executor.
    `applied()`: the index of the last entry that this node has applied.
    `on_life()`: the leader was heard.
    `on_ready(index)`: the state is synced, and the next opening of the folder installs it. The
    owner opens the folder and calls `installed`, or calls `dismiss`.
    `on_failure(error)`: the content of the disk is unknown, or there is a bug. The node must not go
    on as it is. The leader got no answer.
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
        # A stream that began while the present snapshot is being finished or installed.
        self._deferred: tuple[str, Stream] | None = None
        self._leftovers: deque[IncomingState] = deque()  # states to delete
        self._call: asyncio.Future[Any] | None = None  # the executor's work, one call at a time

    # --- called by the owner ----------------------------------------------------------------------

    @property
    def sender(self) -> str:
        """The ID of the node that is sending a snapshot, until it is installed; otherwise empty."""
        return "" if self._current is None else self._current.peer_id

    @property
    def held_index(self) -> int | None:
        """This node's log must keep the entries after this index, because the next opening of the
        folder may install the state with that index. None: there is no such state."""
        current = self._current
        taking = current is None or current.phase is IncomingPhase.TAKING
        return None if taking or current is None else current.index

    def installed(self) -> None:
        """The folder is open with the state that `on_ready` told."""
        current = self._handed_over()
        self._current = None
        log.info(
            "this node installed a snapshot from the leader",
            peer=current.peer_id,
            index=current.index,
        )
        self._say(current.peer_id, Installed(current.stream, current.index))
        self._answer_deferred()

    def dismiss(self) -> None:
        """This node has applied at least as much as the state that `on_ready` told includes. So the
        state is deleted. The folder must not be opened until `held_index` is None."""
        current = self._handed_over()
        current.phase = IncomingPhase.DISMISSED
        self._stop(current.peer_id, current.stream, Why.NOT_NEEDED)
        self._answer_deferred()
        self._go_on()

    def _handed_over(self) -> Incoming:
        current = self._current
        assert current is not None, "no snapshot is in progress"
        assert current.phase is IncomingPhase.READY, "no snapshot is ready"
        return current

    def new_term(self, term: int) -> None:
        """The node is in `term` now, and refuses snapshots of other terms."""
        if self._deferred is not None and self._deferred[1].term != term:
            self._deferred = None
        current = self._current
        if current is not None and current.stream.term != term:
            self._refuse(current, Why.OTHER_TERM)

    def peer_lost(self, peer_id: str) -> None:
        """A connection with the peer, in either direction, was lost."""
        if self._deferred is not None and self._deferred[0] == peer_id:
            self._deferred = None
        self._forget(peer_id)

    def offended(self, peer_id: str) -> None:
        """The peer sent an invalid message."""
        if self._current is not None and self._current.peer_id == peer_id:
            self._refuse(self._current, Why.MALFORMED)

    async def reset(self) -> None:
        """Drops the present snapshot and waits for the disk. Afterwards the folder may be closed or
        opened again. If the state was finished, the opening installs it; `on_ready` is not
        called."""
        current, self._current = self._current, None
        self._deferred = None
        if current is not None and current.phase in (IncomingPhase.TAKING, IncomingPhase.DISMISSED):
            self._leave(current)
        self._go_on()
        while self._call is not None:
            await asyncio.wait([self._call])

    # --- messages ---------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Message, term: int) -> None:
        """A message of a leader. `term`: the present term of this node."""
        current = self._current
        known = current is not None and (peer_id, message.stream) == (
            current.peer_id,
            current.stream,
        )
        match message:
            case Begin():
                self._begin(peer_id, message, term)
            case Stop():
                if (peer_id, message.stream) == self._deferred:
                    self._deferred = None
                if known:
                    self._forget(peer_id)
            case Chunk() | End() if current is not None and known:
                self._take(current, message, term)
            case Chunk() | End():
                if (peer_id, message.stream) == self._deferred:
                    self._on_life()
                else:
                    self._stop(peer_id, message.stream, Why.OUT_OF_ORDER)
            case _:
                self.offended(peer_id)

    def _begin(self, peer_id: str, begin: Begin, term: int) -> None:
        why = self._objection(begin, term)
        if why is not None:
            self._stop(peer_id, begin.stream, why)
            return
        self._on_life()
        current = self._current
        if current is not None and current.phase is not IncomingPhase.TAKING:
            self._deferred = peer_id, begin.stream
            return
        if current is not None:
            self._forget(current.peer_id)
        log.info(
            "receiving a snapshot from the leader, because this node is too far behind for the log",
            peer=peer_id,
            index=begin.index,
        )
        self._current = Incoming(peer_id, begin)
        self._go_on()

    def _objection(self, begin: Begin, term: int) -> Why | None:
        current = self._current
        if begin.stream.term != term:
            return Why.OTHER_TERM
        if begin.format != FORMAT:
            return Why.OTHER_FORMAT
        if begin.terms[1] > term:
            return Why.MALFORMED
        if begin.index <= self._applied():
            return Why.NOT_NEEDED
        if current is not None and begin.stream <= current.stream:
            return Why.OUT_OF_ORDER
        return None

    def _take(self, current: Incoming, message: Chunk | End, term: int) -> None:
        if current.stream.term != term:
            self._refuse(current, Why.OTHER_TERM)
        elif current.phase is IncomingPhase.TAKING and not current.take(message):
            self._refuse(current, Why.OUT_OF_ORDER)
        else:
            self._on_life()
            self._go_on()

    # --- the end of one ---------------------------------------------------------------------------

    def _refuse(self, current: Incoming, why: Why) -> None:
        """Drops the snapshot and tells the leader, unless the snapshot is complete."""
        if current.phase is IncomingPhase.TAKING:
            log.warning(
                "receiving a snapshot was aborted. The leader will retry if needed",
                peer=current.peer_id,
                reason=why.name.lower(),
            )
            self._stop(current.peer_id, current.stream, why)
            self._forget(current.peer_id)

    def _forget(self, peer_id: str) -> None:
        current = self._current
        if (
            current is None
            or current.peer_id != peer_id
            or current.phase is not IncomingPhase.TAKING
        ):
            return
        self._current = None
        self._leave(current)
        self._go_on()

    def _leave(self, current: Incoming) -> None:
        """The executor deletes the state when it is free. If the storage is just beginning the
        state, `_begun` sees to it."""
        current.waiting.clear()
        if current.state is not None:
            self._leftovers.append(current.state)

    def _answer_deferred(self) -> None:
        if self._deferred is not None:
            peer_id, stream = self._deferred
            self._deferred = None
            self._stop(peer_id, stream, Why.NOT_NEEDED)

    def _stop(self, peer_id: str, stream: Stream, why: Why) -> None:
        self._say(peer_id, Stop(stream, why, self._applied()))

    def _say(self, peer_id: str, message: Message) -> None:
        """If the message cannot be sent, the leader ends the stream by itself."""
        self._send(peer_id, encode(message))

    # --- the executor -----------------------------------------------------------------------------

    def _go_on(self) -> None:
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
            self._run(begin, partial(self._begun, current), partial(self._not_taken, current))
        elif current.phase is IncomingPhase.DISMISSED:
            self._run(current.state.discard, self._undone, self._on_failure)
        elif current.waiting:
            done = partial(self._written, current)
            write = partial(current.write, current.waiting[0])
            self._run(write, done, partial(self._not_taken, current))
        elif current.is_written and current.index <= self._applied():
            self._refuse(current, Why.NOT_NEEDED)
        elif current.is_written and current.is_whole:
            current.phase = IncomingPhase.FINISHING
            done = partial(self._finished, current)
            self._run(current.state.finish, done, partial(self._not_finished, current))
        elif current.is_written:
            self._refuse(current, Why.MALFORMED)

    def _run(
        self,
        work: Callable[[], Any],
        done: Callable[[Any], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        self._call = self._loop.run_in_executor(self._executor, work)
        self._call.add_done_callback(partial(self._called, done, failed))

    def _called(
        self,
        done: Callable[[Any], None],
        failed: Callable[[BaseException], None],
        call: asyncio.Future[Any],
    ) -> None:
        self._call = None
        if call.cancelled():
            return
        error = call.exception()
        if error is None:
            done(call.result())
        else:
            failed(error)
        self._go_on()

    def _begun(self, current: Incoming, state: IncomingState) -> None:
        current.state = state
        if current is not self._current:
            self._leftovers.append(state)

    def _written(self, current: Incoming, _: None) -> None:
        if current is self._current:
            self._say(current.peer_id, Taken(current.stream, current.written()))

    def _not_taken(self, current: Incoming, error: BaseException) -> None:
        """The present state was not changed."""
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
            why = Why.MALFORMED if isinstance(error, ValueError) else Why.DISK
            self._refuse(current, why)

    def _finished(self, current: Incoming, _: None) -> None:
        if current is self._current:
            current.phase = IncomingPhase.READY
            self._on_ready(current.index)

    def _not_finished(self, current: Incoming, error: BaseException) -> None:
        if isinstance(error, ValueError):  # the state is incomplete, and was not finished
            current.phase = IncomingPhase.TAKING
            self._not_taken(current, error)
            return
        if current is self._current:
            self._current = None
        self._on_failure(error)

    def _discarded(self, _: None) -> None:
        """Nothing more to do."""

    def _not_discarded(self, error: BaseException) -> None:
        """The next snapshot, or the next opening of the folder, deletes it."""
        if not isinstance(error, StorageError):
            self._on_failure(error)
        log.warning(
            "an incomplete snapshot could not be deleted; this will be retried. Check the disk",
            error=str(error),
        )

    def _undone(self, _: None) -> None:
        self._current = None


class IncomingPhase(Enum):
    """How far a received state is.

    TAKING --all written and checked--> FINISHING --synced--> READY --> installed
       |                                                        |
       `--> dropped after any failure                           `--> DISMISSED: not needed any more
    """

    TAKING = auto()
    FINISHING = auto()
    READY = auto()
    DISMISSED = auto()


class Incoming:
    """One state that is being received. It counts and checks; `SnapshotReceiver` acts.

    `waiting`: chunks that arrived and are not written yet. `state`: None until the storage has
    begun it.
    """

    def __init__(self, peer_id: str, begin: Begin) -> None:
        self.peer_id = peer_id
        self.stream = begin.stream
        self.index = begin.index
        self.terms = begin.terms
        self.digest = begin.digest
        self.phase = IncomingPhase.TAKING
        self.state: IncomingState | None = None
        self.waiting: deque[bytes] = deque()
        self.end: End | None = None
        self._window = Window()
        self._arrived = 0
        self._crc = 0

    def take(self, message: Chunk | End) -> bool:
        """Keeps the message for the disk. Returns false if it is out of order, or if too much
        waits."""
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
        """Writes the oldest waiting chunk, in the executor. Raises like `IncomingState.add`."""
        assert self.state is not None
        self.state.add(data)
        self._crc = zlib.crc32(data, self._crc)

    def written(self) -> int:
        """Called after `write`. Returns the chunk's number."""
        self.waiting.popleft()
        self._window.pop()
        return self._arrived - len(self.waiting) - 1

    @property
    def is_written(self) -> bool:
        """Whether all chunks arrived and were written."""
        return self.end is not None and not self.waiting

    @property
    def is_whole(self) -> bool:
        """Whether the written bytes are those that the leader read."""
        return self.end is not None and self.end.crc == self._crc
