"""Applies entries to the machine, and writes the state to disk.

    Raft --entry--> Machine over Overlay --about once a second--> StateStore, in one synced batch

The state on disk always includes exactly the entries up to one index, and the synced log holds that
entry. The driver owns the applier and calls it on the loop. Writes run in an executor of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from zlib import crc32

import structlog

from cluster.replication.links.build import OWN_BUILD, OtherVersionNeeded, refuse_state
from cluster.replication.members.voters import Voters, decode_record, encode_record
from cluster.replication.raft.digests import Digests
from cluster.replication.state.overlay import Overlay
from cluster.replication.state.unread_state import UnreadState
from cluster.storage.errors import FolderRefused
from cluster.storage.state.state_store import StateStore
from taskq.levels import Build
from taskq.limits import MIB
from taskq.machine.live.state import load_level
from taskq.machine.machine import Applied, Machine
from taskq.machine.records import keys
from taskq.machine.records.entry import UnreadableEntry
from taskq.machine.records.record import format_of
from taskq.machine.store.young import HEAD_SIZE_MAX

# The overlay is written when it has this size or this age.
OVERLAY_SIZE_MAX = 8 * MIB
WRITE_BEHIND_SECS = 1.0
# A write makes records for young tasks that would soon end without them. So both limits double with
# this many such tasks, and treble with twice as many, if workers are claiming.
HELD_BACK_COUNT = 2_048

Changes = dict[bytes, bytes | None]

log = structlog.get_logger(__name__)


class Applier:
    """Machine, overlay and state of one node. `index`: the last applied entry."""

    def __init__(
        self,
        store: StateStore | UnreadState,
        build: Build = OWN_BUILD,
        skips: Mapping[int, int] = MappingProxyType({}),
    ) -> None:
        """`skips`: index -> checksum of entries that an operator told this node to skip. Raises
        FolderRefused and OtherVersionNeeded if only another version can read the state."""
        _check_format(store, build)
        self._build = build
        self._skips = skips
        self._store = store
        self._overlay = Overlay(store)
        self._listeners: list[Callable[[Applied], None]] = []
        self.machine = Machine(self._overlay, build.level_max)
        self._overlay.take_digest()
        self.digests = Digests(store.index, store.digest)
        self.index = store.index
        self._terms = store.terms
        self._claimed = self.machine.state.counters.claimed  # at the last write

    @property
    def written_index(self) -> int:
        """Index of the last entry that the state on disk includes."""
        return self._store.index

    def subscribe(self, listener: Callable[[Applied], None]) -> None:
        """Calls `listener` for every applied entry, after its results were delivered."""
        self._listeners.append(listener)

    def apply(self, entry: bytes) -> Applied:
        """Applies our part of an entry. Raises OtherVersionNeeded. The entry then has changed
        nothing, neither in memory nor on disk."""
        index = max(self.index, 1) + 1  # entry 1 is the same no-op in every log
        if index in self._skips and crc32(entry) == self._skips[index]:
            log.critical("an entry was skipped at an operator's request", index=index)
            return Applied([], set(), [], [], [])
        try:
            return self.machine.apply(entry)
        except UnreadableEntry as error:
            text = f"entry {index} of the log cannot be applied by {self._build.text()}: {error}"
            raise OtherVersionNeeded(text) from error

    def voters(self) -> Voters | None:
        """The set of members in the state; None if the founding set was never changed."""
        record = self._overlay.get(keys.MEMBERS)
        return None if record is None else decode_record(record)

    def set_voters(self, voters: Voters) -> None:
        """Applies a membership entry. It changes nothing in the machine."""
        self._overlay.put(keys.MEMBERS, encode_record(voters))

    def applied(self, index: int, term: int, result: Applied | None) -> None:
        """An entry of any kind was applied, and its results were delivered."""
        assert index == self.index + 1 or self.index == 0, f"entry {index} after {self.index}"
        self.index = index
        self.digests.add(index, self._overlay.take_digest())
        self._terms = (self._terms[1], term)
        if result is not None:
            for listener in self._listeners:
                listener(result)

    @property
    def wants_write(self) -> bool:
        """Whether the overlay is large enough to be written at once. Without claims half the size
        is enough: no task would end in memory."""
        if self.machine.state.counters.claimed == self._claimed:
            return self._overlay.size >= OVERLAY_SIZE_MAX // 2
        return self.is_full

    @property
    def is_full(self) -> bool:
        """Whether the overlay has reached its limit, without the layer that is being written."""
        return self._overlay.size >= OVERLAY_SIZE_MAX * self.write_delay_factor

    @property
    def write_delay_factor(self) -> int:
        """The factor for size and age at which the overlay is written: from 1 to 3."""
        state = self.machine.state
        passing = min(state.tasks.held_back_count, state.counters.claimed - self._claimed)
        return min(1 + passing // HELD_BACK_COUNT, 3)

    @property
    def unwritten(self) -> bool:
        """Whether the state on disk is behind."""
        return self.index > self._store.index

    @property
    def unwritten_size(self) -> int:
        """Bytes that the state on disk is behind, about."""
        held_back = self.machine.state.tasks.held_back_count * HEAD_SIZE_MAX
        return self._overlay.unwritten_size + held_back

    def begin_write(self) -> Callable[[], None]:
        """Freezes the changes and returns the function that writes them. The function blocks, so
        run it in the state's executor; it raises StorageFailed and DataDamaged. Call `end_write` on
        the loop when it has returned."""
        changes, index, terms = self._overlay.begin_write(), self.index, self._terms
        digest = self.digests.digest
        self._claimed = self.machine.state.counters.claimed

        def write() -> None:
            self._store.write(changes, index, terms, digest)
            self._overlay.learn_newest_ids()

        return write

    def end_write(self) -> None:
        """The write returned: the state on disk includes the entries up to its beginning."""
        self._overlay.end_write()


def _check_format(store: StateStore | UnreadState, build: Build) -> None:
    clocks = store.get(keys.CLOCKS)  # every entry writes them
    if clocks is not None and (found := format_of(clocks)) != keys.FORMAT:
        raise FolderRefused(
            f"the state has records of format {found}, and this version needs format {keys.FORMAT}."
            " Nothing was changed. Start the version that wrote them"
        )
    if clocks is not None:
        refuse_state(build, load_level(store.get(keys.LEVEL))[0])
