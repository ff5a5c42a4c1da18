"""Buffers recent changes to the state in memory, on top of the key-value store on disk.

About a second of changes is written in one batch. So a task that is submitted, claimed and
completed within that time costs only one record. A read checks three layers, in this order:

    1. The current changes.
    2. The frozen changes that are being written.
    3. The store.

A key that is created and deleted within the current layer never reaches the disk.

Writes also feed a *digest*, a checksum with which nodes compare their states. The methods named
`..._uncompared` leave the digest unchanged.

`Applier` owns the overlay, and the state machine uses it through the `View` interface.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol

from zlib_ng.zlib_ng import crc32

from cluster.replication.state.frozen_layer import FrozenLayer
from cluster.replication.state.newest_id import NewestId
from cluster.replication.state.random_ids import RandomIds
from cluster.storage.state.state_records import after_prefix
from cluster.storage.state.volumes.keeper import VolumeLimits
from taskq.machine.records import keys
from taskq.machine.records.sorted_keys import SortedKeys

# The approximate memory that one changed key uses, including a small value and Python's overhead.
ENTRY_SIZE: Final = 256
# `ENTRY_SIZE` covers values up to this size. The length of a larger value is added to it.
SMALL_SIZE: Final = 128
# A payload of this size is *large*. It goes into a volume, and adds only a pointer to LevelDB.
LARGE_PAYLOAD_SIZE = VolumeLimits().value_size_min
# The value that represents a deletion in the digest. No real record has this value.
_DELETED: Final = b"\0"
# The node is *busy* if it reads or writes this many task ids between two disk writes. A busy node
# learns which ids cannot be on disk, and skips their lookups (see `NewestId` and `RandomIds`).
BUSY_COUNT = 500
# After this many store reads between two writes, further reads use the iterators of a
# `StateReader`, because many direct reads would trigger LevelDB compactions. Up to this number,
# direct reads are harmless, and cheaper than opening the iterators.
DIRECT_READ_COUNT = 128
# The kinds of small records that are read constantly under a backlog, and may use that reader.
# Large records are excluded, because an iterator also loads the neighbours of the wanted record.
_SMALL_FAMILIES: Final = (
    keys.TASK,
    keys.BUNDLE,
    keys.FORGOTTEN,
    keys.FORGOTTEN_TOGETHER,
    keys.LISTED,
    keys.LISTED_BY_TIME,
    keys.READY_TIMES,
    keys.PAGE,
    keys.OPEN_PAGE,
    keys.LOCATORS,
)


class Reader(Protocol):
    """Reads many single keys efficiently. `StateReader` implements it."""

    def get(self, key: bytes) -> bytes | None: ...

    def close(self) -> None: ...


class Store(Protocol):
    """The key-value store on disk. `StateStore` implements it."""

    def get(self, key: bytes) -> bytes | None: ...

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]: ...

    def reader(self) -> Reader: ...

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]: ...

    def iterate_back(
        self, prefix: bytes, before: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]: ...


Value = bytes | None  # None marks a deleted key


# The key of a task that is ready to run consists of the byte `_READY`, the queue's name, b"\0", and
# `PLACE_SIZE` bytes for the task's position. So `key[:_QUEUE_END]` identifies the queue.
_READY: Final[int] = keys.READY[0]
_QUEUE_END: Final[int] = -keys.PLACE_SIZE
_PAYLOAD: Final[int] = keys.PAYLOAD[0]


class _Family:
    """The in-memory layers of one *family*, which is all keys with the same first byte.

    A scan has to sort its whole family. Ready tasks are scanned often, so they are divided further,
    into one family per queue.
    """

    __slots__ = ("changed", "created", "is_small", "newest", "order", "random_ids", "writing")

    def __init__(self) -> None:
        # The current layer consists of `created` and `changed`.
        self.created: dict[bytes, Value] = {}  # new keys, which no lower layer has
        self.changed: dict[bytes, Value] = {}  # keys that may override a lower layer
        self.writing: dict[bytes, Value] = {}  # the frozen layer
        self.newest: NewestId | None = None  # set for some families that are keyed by task id
        self.random_ids: RandomIds | None = None  # set for the families with one key for each id
        self.order = SortedKeys()  # the keys of all three dicts, for scans
        self.is_small = False  # whether it is one of `_SMALL_FAMILIES`

    def note(self, key: bytes) -> None:
        """Reports a written key to `newest` and `order`."""
        if self.newest is not None:
            self.newest.note(key)
        if self.order.is_kept:  # the sorted keys are maintained only after a scan has needed them
            self.order.add(key)

    def has(self, key: bytes) -> bool:
        """Returns whether memory holds a value or a deletion for the key."""
        return key in self.created or key in self.changed or key in self.writing

    def first(self, found: Iterator[bytes], prefix: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` keys from `found` with their values, skipping deleted keys.

        Stops at the first key that does not begin with `prefix`.
        """
        pairs: list[tuple[bytes, bytes]] = []
        for key in found:
            if len(pairs) == limit or not key.startswith(prefix):
                break
            value = self.created.get(key)
            if value is None:
                value = self.changed[key] if key in self.changed else self.writing.get(key)
            if value is not None:
                pairs.append((key, value))
        return pairs

    def freeze(self) -> None:
        """Turns the current layer into the frozen layer, and starts an empty one."""
        assert not self.writing, "one write at a time"
        self.created.update(self.changed)
        self.writing = self.created
        self.created = {}
        self.changed = {}
        if self.newest is not None:
            self.newest.freeze()
        if self.random_ids is not None:
            self.random_ids.add(self.writing)


class Overlay:
    """A `View` that keeps changes in memory until they are written to its store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._by_byte = [_Family() for _ in range(256)]
        self._by_queue: dict[bytes, _Family] = {}
        self.size = 0  # the approximate bytes in the current layer
        self.writing_size = 0  # the same for the frozen layer
        self.large_payloads_size = 0  # the part of `size` that is in new, large payloads
        self._digest_parts: list[bytes] = []  # keys and values since the last `take_digest`
        self._newest = [
            NewestId(keys.TASK),
            NewestId(keys.FORGOTTEN),
            NewestId(keys.BUNDLE, shared=True),
            NewestId(keys.FORGOTTEN_TOGETHER, shared=True),
            NewestId(keys.LOCATORS, shared=True),
        ]
        for newest in self._newest:
            self._family_of(newest.family).newest = newest
        self._random_ids = [RandomIds(keys.TASK), RandomIds(keys.FORGOTTEN)]
        for random_ids in self._random_ids:
            self._family_of(random_ids.family).random_ids = random_ids
        for family in _SMALL_FAMILIES:
            self._family_of(family).is_small = True
        self._reader: Reader | None = None  # open until the next `end_write`
        self._read_count = 0  # store reads that count towards `DIRECT_READ_COUNT`
        self._id_read_count = 0  # id lookups that missed the current layer
        self._is_busy = False  # whether the last `begin_write` found `BUSY_COUNT` reached
        self._write_out: Callable[[bytes], None] = lambda family: None

    def _family_of(self, key: bytes) -> _Family:
        if key[0] != _READY:
            return self._by_byte[key[0]]
        family = self._by_queue.get(key[:_QUEUE_END])
        if family is None:
            family = _Family()
            self._by_queue[key[:_QUEUE_END]] = family
        return family

    def on_need(self, write_out: Callable[[bytes], None]) -> bool:
        """Registers a callback with which the overlay requests postponed records.

        The state machine may hold some records back in its own memory, instead of storing them at
        once. Before a family is scanned or written to disk, `write_out` is called with the family's
        first byte, and must store those records. Returns True to say that this is supported.
        """
        self._write_out = write_out
        return True

    def compare(self, parts: list[bytes]) -> None:
        """Adds data to the digest without storing it."""
        self._digest_parts += parts

    def take_digest(self) -> int:
        """Returns the digest of writes since the last call (rule A14 in `cluster/DESIGN.md`)."""
        parts = self._digest_parts
        self._digest_parts = []
        return crc32(b"".join(parts))

    @property
    def unwritten_size(self) -> int:
        """The approximate bytes in the current and the frozen layer together."""
        return self.size + self.writing_size

    def get(self, key: bytes) -> bytes | None:
        family = self._family_of(key)
        newest = family.newest
        if newest is not None and newest.is_new(key):
            return None  # the id is newer than all ids in memory and on disk
        created = family.created.get(key)
        if created is not None:
            return created
        if key in family.changed:
            return family.changed[key]
        if newest is not None:
            if newest.rules_out(key):
                return None  # the id is newer than all ids in the frozen layer and on disk
            self._id_read_count += 1
        if key in family.writing:
            return family.writing[key]
        if family.random_ids is not None and family.random_ids.rules_out(key):
            return None
        reader = self._reader_for(1) if family.is_small else None
        return self._store.get(key) if reader is None else reader.get(key)

    def _reader_for(self, count: int) -> Reader | None:
        """Counts `count` upcoming store reads. Returns a reader if reads are frequent, or None.

        Only `end_write` closes the reader. So a reader is opened only while there are unwritten
        changes, which guarantee that `end_write` will be called.
        """
        self._read_count += count
        if self._reader is None and self._read_count > DIRECT_READ_COUNT and self.unwritten_size:
            self._reader = self._store.reader()
        return self._reader

    def _get_stored(self, wanted: list[bytes]) -> list[bytes | None]:
        if not wanted:
            return []
        reader = self._reader_for(len(wanted))
        if reader is None:
            return self._store.get_many(wanted)
        found = {key: reader.get(key) for key in sorted(wanted)}
        return [found[key] for key in wanted]

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        disk_keys = [key for key in wanted if not self._family_of(key).has(key)]
        values = self._get_stored(disk_keys)
        if len(disk_keys) == len(wanted):
            return values
        found = dict(zip(disk_keys, values, strict=True))
        return [found[key] if key in found else self.get(key) for key in wanted]

    def put(self, key: bytes, value: bytes) -> None:
        self._add_to_digest(key, value)
        self.put_uncompared(key, value)

    def put_uncompared(self, key: bytes, value: bytes) -> None:
        family = self._family_of(key)
        old = family.created.get(key)
        if old is not None:
            family.created[key] = value
            self.size += _extra_size(value) - _extra_size(old)
            self.large_payloads_size += _large_size(key, value) - _large_size(key, old)
        else:
            self._change(family, key, value)

    def create(self, key: bytes, value: bytes) -> None:
        """Stores a key that the caller knows to be absent."""
        self._add_to_digest(key, value)
        self.create_uncompared(key, value)

    def create_uncompared(self, key: bytes, value: bytes) -> None:
        family = self._family_of(key)
        if key in family.changed:
            # The key was deleted in this layer, but a lower layer may still have it. It must stay
            # in `changed`, so that another deletion would still reach the disk.
            self._change(family, key, value)
        else:
            family.note(key)
            family.created[key] = value
            self.size += ENTRY_SIZE + _extra_size(value)
            if key[0] == _PAYLOAD:  # This saves all other records a call.
                self.large_payloads_size += _large_size(key, value)

    def delete(self, key: bytes) -> None:
        self._add_to_digest(key, _DELETED)
        self.delete_uncompared(key)

    def delete_uncompared(self, key: bytes) -> None:
        family = self._family_of(key)
        old = family.created.get(key)
        if old is None:
            self._change(family, key, None)
        else:
            del family.created[key]
            self.size -= ENTRY_SIZE + _extra_size(old)
            if key[0] == _PAYLOAD:
                self.large_payloads_size -= _large_size(key, old)

    def _add_to_digest(self, key: bytes, value: bytes) -> None:
        self._digest_parts.append(key)
        self._digest_parts.append(value)

    def _change(self, family: _Family, key: bytes, value: Value) -> None:
        family.note(key)
        count = len(family.changed)
        family.changed[key] = value
        added_count = len(family.changed) - count  # 0 if the key was already there
        self.size += added_count * ENTRY_SIZE + _extra_size(value or b"")

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        if limit <= 0:
            return []
        family = self._in_order(prefix)
        if after is None or after < prefix:
            start = prefix
        else:
            start = after + b"\0"  # the smallest key greater than `after`
        buffered = family.first(family.order.ascending(start), prefix, limit)
        return _merged(
            family, buffered, self._store.iterate(prefix, start), limit, is_ascending=True
        )

    def scan_back(
        self, prefix: bytes, before: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]]:
        if limit <= 0:
            return []
        family = self._in_order(prefix)
        # The scan runs down from the lower of `stop` and `before`. In both, None means no bound.
        stop = after_prefix(prefix)
        if before is not None and (stop is None or before < stop):
            stop = before
        buffered = family.first(family.order.descending(stop), prefix, limit)
        stored = self._store.iterate_back(prefix, before)
        return _merged(family, buffered, stored, limit, is_ascending=False)

    def _in_order(self, prefix: bytes) -> _Family:
        """Returns a sorted family that includes all buffered keys with this prefix."""
        self._write_out(prefix[:1])
        # In the key of a ready task, b"\0" ends the queue's name. So a prefix that contains this
        # separator selects exactly one queue.
        queue, separator, _ = prefix.partition(b"\0")
        if prefix[0] != _READY:
            family = self._by_byte[prefix[0]]
        elif separator:
            family = self._by_queue.get(queue + separator) or _Family()
        else:
            # The prefix may match several queues, so combine them in a temporary family.
            family = _Family()
            for name, queue_family in self._by_queue.items():
                if name.startswith(prefix):
                    family.created.update(queue_family.created)
                    family.changed.update(queue_family.changed)
                    family.writing.update(queue_family.writing)
        family.order.update(family.created, family.changed, family.writing)
        return family

    def begin_write(self) -> FrozenLayer:
        """Freezes the current changes and returns them. Later changes go to a new layer."""
        for held_back in (keys.TASK, keys.READY, keys.CLAIM, keys.PAGE):
            self._write_out(held_back)
        self.writing_size = self.size
        self.size = 0
        self.large_payloads_size = 0
        parts: list[dict[bytes, Value]] = []
        for family in (*self._by_byte, *self._by_queue.values()):
            if family.created or family.changed or family.writing:
                family.freeze()
                parts.append(family.writing)
        task_count = self._id_read_count + len(self._family_of(keys.TASK).writing)
        self._is_busy = task_count >= BUSY_COUNT
        self._id_read_count = 0
        return FrozenLayer(*parts)

    def learn_stored_ids(self) -> None:
        """Reads from the disk what a busy node needs to rule out ids.

        The search may be slow because of deleted keys. So the writer thread calls this, after its
        write and before `end_write`. Read errors of the store are propagated.
        """
        if not self._is_busy:
            return
        for newest in self._newest:
            if not newest.is_known:
                newest.learn(self._store.iterate_back(newest.family, newest.end))
        for random_ids in self._random_ids:
            random_ids.build(self._store.iterate)

    def end_write(self) -> None:
        """Discards the frozen layer, which the store now contains."""
        if self._reader is not None:
            self._reader.close()  # an open reader might not see the newly written data
            self._reader = None
        self._read_count = 0
        for family in (*self._by_byte, *self._by_queue.values()):
            if family.writing:
                family.writing = {}
                family.order.drop()
        self._by_queue = {
            key: queue_family
            for key, queue_family in self._by_queue.items()
            if queue_family.created or queue_family.changed
        }
        self.writing_size = 0


def _merged(
    family: _Family,
    buffered: list[tuple[bytes, bytes]],
    stored: Iterator[tuple[bytes, bytes]],
    limit: int,
    *,
    is_ascending: bool,
) -> list[tuple[bytes, bytes]]:
    """Merges sorted pairs from memory and from the store, and returns the first `limit`."""
    found: list[tuple[bytes, bytes]] = []
    position = 0  # the index of the next pair in `buffered`
    for key, value in stored:
        # First take the buffered pairs that the scan reaches before this stored pair. Their keys
        # are `< key` in an ascending scan, and `>= key` in a descending one.
        while position < len(buffered) and (buffered[position][0] < key) == is_ascending:
            found.append(buffered[position])
            position += 1
        if not family.has(key):  # a value or deletion in memory overrides the stored value
            found.append((key, value))
        if len(found) >= limit:
            return found[:limit]
    return found + buffered[position : position + limit - len(found)]


def _large_size(key: bytes, value: bytes) -> int:
    """Returns the size of a value if it is a large payload, and otherwise 0."""
    return len(value) if key[0] == _PAYLOAD and len(value) >= LARGE_PAYLOAD_SIZE else 0


def _extra_size(value: bytes) -> int:
    """Returns the bytes to count for a value in addition to `ENTRY_SIZE`."""
    return len(value) if len(value) > SMALL_SIZE else 0
