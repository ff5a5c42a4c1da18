"""Applies committed Raft entries to the state machine, and prepares writes of the state.

The machine's changes first go to the `Overlay`, a write buffer in memory. About once a second they
are written to the `StateStore` in one synced batch. The state on disk therefore always includes
exactly the entries up to some index, and the synced log contains the entry at that index.

The replication driver calls the applier on the event loop. Writes run in a separate thread.
"""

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
# The machine *holds back* new tasks: it postpones creating their records, because short tasks end
# without needing them. A write forces those records to be created, so busy nodes write less often.
# When this many held-back tasks are expected to end soon, the size and age above are doubled. At
# twice this number, they are tripled.
HELD_BACK_COUNT = 2_048
# Large payloads would fill the overlay within milliseconds, and reach the disk just before their
# tasks end. So while workers keep up, this many bytes of them do not count towards its size. It is
# less than the unwritten bytes at which a leader pauses (`rounds/backpressure.py`).
PAYLOAD_BUDGET = 80 * MIB

Changes = dict[bytes, bytes | None]

log = structlog.get_logger(__name__)


class Applier:
    """Owns a node's state machine, its write buffer and its state on disk."""

    def __init__(
        self,
        store: StateStore | UnreadState,
        build: Build = OWN_BUILD,
        skips: Mapping[int, int] = MappingProxyType({}),
    ) -> None:
        """Loads the state machine from `store`.

        `skips` holds the entries that an operator told this node to skip, as checksums by index.
        Raises `FolderRefused` or `OtherVersionNeeded` if this version cannot read the state.
        """
        _check_format(store, build)
        self._build = build
        self._skips = skips
        self._store = store
        self._overlay = Overlay(store)
        self._listeners: list[Callable[[Applied], None]] = []
        self.machine = Machine(self._overlay, build.level_max)
        self._overlay.take_digest()  # discards the checksum of any writes made while loading
        self.digests = Digests(store.index, store.digest)  # checksums for comparing nodes' states
        self.index = store.index  # the last applied entry
        self._terms = store.terms  # the Raft terms of the last two applied entries
        self._claimed = self.machine.state.counters.claimed  # the claim count at the last write
        self._submitted = self.machine.state.counters.submitted  # the same for submits

    @property
    def written_index(self) -> int:
        """Index of the last entry that the state on disk includes."""
        return self._store.index

    def subscribe(self, listener: Callable[[Applied], None]) -> None:
        """Calls `listener` for every applied entry, after its results were delivered."""
        self._listeners.append(listener)

    def apply(self, entry: bytes) -> Applied:
        """Applies the commands in an entry, and returns their results.

        Raises `OtherVersionNeeded` if this version cannot read the entry. Nothing has changed in
        that case, either in memory or on disk.
        """
        # Entry 1 is a no-op that is never applied, so an empty state (index 0) starts at entry 2.
        previous_index = max(self.index, 1)
        index = previous_index + 1
        if index in self._skips and crc32(entry) == self._skips[index]:
            log.critical("an entry was skipped at an operator's request", index=index)
            # A skipped entry has no results and no effects.
            return Applied([], set(), [], [], [])
        try:
            return self.machine.apply(entry)
        except UnreadableEntry as error:
            text = f"entry {index} of the log cannot be applied by {self._build.text()}: {error}"
            raise OtherVersionNeeded(text) from error

    def voters(self) -> Voters | None:
        """Returns the stored members, or None if the cluster still has its original members."""
        record = self._overlay.get(keys.MEMBERS)
        return None if record is None else decode_record(record)

    def set_voters(self, voters: Voters) -> None:
        """Applies a membership entry. It changes nothing in the machine."""
        self._overlay.put(keys.MEMBERS, encode_record(voters))

    def applied(self, index: int, term: int, result: Applied | None) -> None:
        """Advances `index` past an entry whose results were delivered, and notifies listeners.

        `result` is None for an entry without commands, such as a membership change.
        """
        assert index == self.index + 1 or self.index == 0, f"entry {index} after {self.index}"
        self.index = index
        self.digests.add(index, self._overlay.take_digest())
        self._terms = (self._terms[1], term)
        if result is not None:
            for listener in self._listeners:
                listener(result)

    @property
    def wants_write(self) -> bool:
        """Whether the overlay is large enough to be written now.

        If no task was claimed since the last write, half the limit is enough. Waiting only pays if
        tasks end before their records are written, and unclaimed tasks are not about to end.
        """
        if self._changed_size < OVERLAY_SIZE_MAX // 2:
            return False
        return self.machine.state.counters.claimed == self._claimed or self.is_full

    @property
    def is_full(self) -> bool:
        """Whether the overlay has reached its limit, not counting changes being written."""
        return self._changed_size >= OVERLAY_SIZE_MAX * self.write_delay_factor

    @property
    def _changed_size(self) -> int:
        """The size of the current layer and the changed pages, less the payloads that may wait."""
        size = self._overlay.size + self.machine.state.tasks.held_back_size
        return size - self.budgeted_size

    @property
    def budgeted_size(self) -> int:
        """The bytes of large payloads that use `PAYLOAD_BUDGET` instead of the overlay's limit.

        It is 0 if the waiting tasks exceed the budget, or if fewer than half of the new tasks are
        claimed. Most payloads must then be written anyway, so keeping them would only cost memory.
        """
        overlay = self._overlay
        counters = self.machine.state.counters
        if not overlay.large_payloads_size or counters.waiting_size > PAYLOAD_BUDGET:
            return 0
        if 2 * (counters.claimed - self._claimed) < counters.submitted - self._submitted:
            return 0
        # The layer that is being written still takes memory, so it uses the budget, too.
        return min(overlay.large_payloads_size, max(PAYLOAD_BUDGET - overlay.writing_size, 0))

    @property
    def write_delay_factor(self) -> int:
        """The multiplier, from 1 to 3, of the size and age at which the overlay is written."""
        state = self.machine.state
        claimed_since_write = state.counters.claimed - self._claimed
        # Estimate how many held-back tasks will end soon from how many tasks were claimed lately.
        short_lived_count = min(state.tasks.held_back_count, claimed_since_write)
        return min(1 + short_lived_count // HELD_BACK_COUNT, 3)

    @property
    def unwritten(self) -> bool:
        """Whether any applied entry is missing from the state on disk."""
        return self.index > self._store.index

    @property
    def unwritten_size(self) -> int:
        """The approximate size in bytes of the changes that are not on disk yet."""
        # Held-back tasks are not in the overlay yet. Each is counted with `HEAD_SIZE_MAX` bytes.
        tasks = self.machine.state.tasks
        held_back = tasks.held_back_count * HEAD_SIZE_MAX + tasks.held_back_size
        return self._overlay.unwritten_size + held_back

    def begin_write(self) -> Callable[[], None]:
        """Freezes the current changes, and returns a function that writes them.

        The function blocks, so run it in the state's executor. It may raise `StorageFailed` or
        `DataDamaged`. When it has returned, call `end_write` on the event loop.
        """
        changes = self._overlay.begin_write()
        index = self.index
        terms = self._terms
        digest = self.digests.digest
        self._claimed = self.machine.state.counters.claimed
        self._submitted = self.machine.state.counters.submitted

        def write() -> None:
            self._store.write(changes, index, terms, digest)
            self._overlay.learn_stored_ids()

        return write

    def end_write(self) -> None:
        """Releases the frozen changes, which are now on disk."""
        self._overlay.end_write()


def _check_format(store: StateStore | UnreadState, build: Build) -> None:
    """Raises an error if this version cannot read the stored state."""
    clocks = store.get(keys.CLOCKS)
    if clocks is None:
        return  # every entry writes this record, so the state is empty
    found = format_of(clocks)
    if found != keys.FORMAT:
        raise FolderRefused(
            f"the state has records of format {found}, and this version needs format {keys.FORMAT}."
            " Nothing was changed. Start the version that wrote them"
        )
    feature_level, _age_offset = load_level(store.get(keys.LEVEL))
    refuse_state(build, feature_level)  # raises only if this version does not support the level
