"""The node's view of the state: recent changes in dictionaries, over the state on disk.

The changes of about a second go to disk in one batch. So a task that is submitted, claimed and
completed within that time costs one record. There are three layers, the newest first: the one that
changes, `writing` (frozen, being written), and the store.

A key that was created and deleted within one layer is never written to disk (`create`). So the
first layer has two parts: `made` holds keys that no lower layer has, `changed` holds keys that hide
an older value or a deletion below.

The applier owns it; the machine sees it as a `View`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol
from zlib import crc32

from cluster.replication.state.frozen_layer import FrozenLayer
from cluster.replication.state.newest_id import NewestId
from cluster.storage.state.state_records import after_prefix
from taskq.machine.records import keys
from taskq.machine.records.sorted_keys import SortedKeys

# Memory of a changed key, roughly: the key, a small value, the dictionary slot and the objects.
ENTRY_SIZE: Final = 256
# Values up to here are in `ENTRY_SIZE`; larger ones are counted by their bytes.
SMALL_SIZE: Final = 128
# The value that the digest uses for a deleted key. No record has it.
_GONE: Final = b"\0"
# From so many ids read or written in one layer on, it pays to search the disk for the newest, once.
BUSY_COUNT = 500
# Keys that are read from the store between two writes before a `StateReader` takes over. So few
# reads cause no merges, and cost less than opening its iterators.
DIRECT_READ_COUNT = 128
# The families of small records that a backlog reads all the time. An iterator also loads the
# records next to the wanted one, so families with large values are not among them.
_SMALL_FAMILIES: Final = (
    keys.TASK,
    keys.BUNDLE,
    keys.FORGOTTEN,
    keys.FORGOTTEN_TOGETHER,
    keys.LISTED,
    keys.LISTED_BY_TIME,
    keys.READY_TIMES,
)


class Reader(Protocol):
    """What `Store.reader` returns: `cluster.storage.state.gaps.reader.StateReader`."""

    def get(self, key: bytes) -> bytes | None: ...

    def close(self) -> None: ...


class Store(Protocol):
    """What the overlay lies over: `cluster.storage.state.state_store.StateStore`."""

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


_READY: Final[int] = keys.READY[0]
_QUEUE: Final[int] = -keys.PLACE_SIZE  # the end of the queue's name in a key of a ready task


class _Family:
    """The layers of the keys with one first byte. A scan needs its family in order. So ready tasks
    are a family for each queue: the windows of many queues are refilled often."""

    __slots__ = ("changed", "is_small", "made", "newest", "order", "writing")

    def __init__(self) -> None:
        self.made: dict[bytes, Value] = {}
        self.changed: dict[bytes, Value] = {}
        self.writing: dict[bytes, Value] = {}
        self.newest: NewestId | None = None
        self.order = SortedKeys()
        self.is_small = False  # whether it is one of `_SMALL_FAMILIES`

    def note(self, key: bytes) -> None:
        if self.newest is not None:
            self.newest.note(key)
        if self.order.is_kept:
            self.order.add(key)

    def has(self, key: bytes) -> bool:
        """Whether a layer hides what the store has for a key."""
        return key in self.made or key in self.changed or key in self.writing

    def first(self, found: Iterator[bytes], prefix: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """The first `limit` pairs of these keys that are not deleted, while they have `prefix`."""
        pairs: list[tuple[bytes, bytes]] = []
        for key in found:
            if len(pairs) == limit or not key.startswith(prefix):
                break
            value = self.made.get(key)
            if value is None:
                value = self.changed[key] if key in self.changed else self.writing.get(key)
            if value is not None:
                pairs.append((key, value))
        return pairs

    def freeze(self) -> None:
        assert not self.writing, "one write at a time"
        self.made.update(self.changed)
        self.writing, self.made, self.changed = self.made, {}, {}
        if self.newest is not None:
            self.newest.freeze()


class Overlay:
    """A `View` that keeps changes in memory until they are written to its store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._by_byte = [_Family() for _ in range(256)]
        self._by_queue: dict[bytes, _Family] = {}
        self.size = 0  # bytes that wait to be written, about
        self._writing_size = 0  # `size` when it was frozen
        self._said: list[bytes] = []  # keys and values since the last `take_digest`
        self._newest = [
            NewestId(keys.TASK),
            NewestId(keys.FORGOTTEN),
            NewestId(keys.BUNDLE, shared=True),
            NewestId(keys.FORGOTTEN_TOGETHER, shared=True),
        ]
        for newest in self._newest:
            self._family_of(newest.family).newest = newest
        for family in _SMALL_FAMILIES:
            self._family_of(family).is_small = True
        self._reader: Reader | None = None  # open until the next `end_write`
        self._read_count = 0  # keys that a reader could have read since the last `end_write`
        self._id_read_count = 0  # ids that were looked up below the first layer since it began
        self._is_busy = False  # whether the frozen layer had many
        self._write_out: Callable[[bytes], None] = lambda family: None

    def _family_of(self, key: bytes) -> _Family:
        if key[0] != _READY:
            return self._by_byte[key[0]]
        family = self._by_queue.get(key[:_QUEUE])
        if family is None:
            family = self._by_queue[key[:_QUEUE]] = _Family()
        return family

    def on_need(self, write_out: Callable[[bytes], None]) -> bool:
        self._write_out = write_out
        return True

    def compare(self, parts: list[bytes]) -> None:
        self._said += parts

    def take_digest(self) -> int:
        """The digest of the writes since the last call, without uncompared ones (A14)."""
        said, self._said = self._said, []
        return crc32(b"".join(said))

    @property
    def unwritten_size(self) -> int:
        """`size`, with the bytes that are being written."""
        return self.size + self._writing_size

    def get(self, key: bytes) -> bytes | None:
        family = self._family_of(key)
        newest = family.newest
        if newest is not None and newest.is_new(key):
            return None
        made = family.made.get(key)
        if made is not None:
            return made
        if key in family.changed:
            return family.changed[key]
        if newest is not None:
            if newest.rules_out(key):
                return None
            self._id_read_count += 1
        if key in family.writing:
            return family.writing[key]
        reader = self._reader_for(1) if family.is_small else None
        return self._store.get(key) if reader is None else reader.get(key)

    def _reader_for(self, count: int) -> Reader | None:
        """Counts keys that are about to be read, and returns the reader if the store is read often.
        It is opened only if a write will follow, whose end closes it."""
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
        below = [key for key in wanted if not self._family_of(key).has(key)]
        values = self._get_stored(below)
        if len(below) == len(wanted):
            return values
        found = dict(zip(below, values, strict=True))
        return [found[key] if key in found else self.get(key) for key in wanted]

    def put(self, key: bytes, value: bytes) -> None:
        self._say(key, value)
        self.put_uncompared(key, value)

    def put_uncompared(self, key: bytes, value: bytes) -> None:
        family = self._family_of(key)
        old = family.made.get(key)
        if old is not None:
            family.made[key] = value
            self.size += _extra_size(value) - _extra_size(old)
        else:
            self._change(family, key, value)

    def create(self, key: bytes, value: bytes) -> None:
        self._say(key, value)
        self.create_uncompared(key, value)

    def create_uncompared(self, key: bytes, value: bytes) -> None:
        family = self._family_of(key)
        if key in family.changed:  # a tombstone, which the store still needs
            self._change(family, key, value)
        else:
            family.note(key)
            family.made[key] = value
            self.size += ENTRY_SIZE + _extra_size(value)

    def delete(self, key: bytes) -> None:
        self._say(key, _GONE)
        self.delete_uncompared(key)

    def delete_uncompared(self, key: bytes) -> None:
        family = self._family_of(key)
        old = family.made.get(key)
        if old is None:
            self._change(family, key, None)
        else:
            del family.made[key]
            self.size -= ENTRY_SIZE + _extra_size(old)

    def _say(self, key: bytes, value: bytes) -> None:
        self._said.append(key)
        self._said.append(value)

    def _change(self, family: _Family, key: bytes, value: Value) -> None:
        family.note(key)
        count = len(family.changed)
        family.changed[key] = value
        self.size += (len(family.changed) - count) * ENTRY_SIZE + _extra_size(value or b"")

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        if limit <= 0:
            return []
        family = self._in_order(prefix)
        start = prefix if after is None or after < prefix else after + b"\0"
        mine = family.first(family.order.ascending(start), prefix, limit)
        return _merged(family, mine, self._store.iterate(prefix, start), limit, is_ascending=True)

    def scan_back(
        self, prefix: bytes, before: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]]:
        if limit <= 0:
            return []
        family = self._in_order(prefix)
        stop = after_prefix(prefix)
        if before is not None and (stop is None or before < stop):
            stop = before
        mine = family.first(family.order.descending(stop), prefix, limit)
        stored = self._store.iterate_back(prefix, before)
        return _merged(family, mine, stored, limit, is_ascending=False)

    def _in_order(self, prefix: bytes) -> _Family:
        """The layers of all keys that may begin with the prefix, ready to be read in order."""
        self._write_out(prefix[:1])
        queue, end, _ = prefix.partition(b"\0")
        if prefix[0] != _READY:
            family = self._by_byte[prefix[0]]
        elif end:
            family = self._by_queue.get(queue + end) or _Family()
        else:
            family = _Family()
            for name, one in self._by_queue.items():
                if name.startswith(prefix):
                    family.made.update(one.made)
                    family.changed.update(one.changed)
                    family.writing.update(one.writing)
        family.order.update(family.made, family.changed, family.writing)
        return family

    def begin_write(self) -> FrozenLayer:
        """Freezes what has changed and hands it out; a new layer takes what changes from now on."""
        for held_back in (keys.TASK, keys.READY, keys.CLAIM):
            self._write_out(held_back)
        self._writing_size, self.size = self.size, 0
        parts: list[dict[bytes, Value]] = []
        for family in (*self._by_byte, *self._by_queue.values()):
            if family.made or family.changed or family.writing:
                family.freeze()
                parts.append(family.writing)
        task_count = self._id_read_count + len(self._family_of(keys.TASK).writing)
        self._is_busy, self._id_read_count = task_count >= BUSY_COUNT, 0
        return FrozenLayer(*parts)

    def learn_newest_ids(self) -> None:
        """For the thread that writes, after its write and before `end_write`: the search may pass
        many deleted keys. Raises what a read of the store raises."""
        for newest in self._newest:
            if self._is_busy and not newest.is_known:
                newest.learn(self._store.iterate_back(newest.family, newest.end))

    def end_write(self) -> None:
        """The store holds what `begin_write` handed out."""
        if self._reader is not None:
            self._reader.close()  # it may not see that write
            self._reader = None
        self._read_count = 0
        for family in (*self._by_byte, *self._by_queue.values()):
            if family.writing:
                family.writing = {}
                family.order.drop()
        self._by_queue = {
            key: one for key, one in self._by_queue.items() if one.made or one.changed
        }
        self._writing_size = 0


def _merged(
    family: _Family,
    mine: list[tuple[bytes, bytes]],
    stored: Iterator[tuple[bytes, bytes]],
    limit: int,
    *,
    is_ascending: bool,
) -> list[tuple[bytes, bytes]]:
    """The first `limit` pairs of the layers (`mine`) and of the store together."""
    found: list[tuple[bytes, bytes]] = []
    position = 0
    for key, value in stored:
        while position < len(mine) and (mine[position][0] < key) == is_ascending:
            found.append(mine[position])
            position += 1
        if not family.has(key):
            found.append((key, value))
        if len(found) >= limit:
            return found[:limit]
    return found + mine[position : position + limit - len(found)]


def _extra_size(value: bytes) -> int:
    return len(value) if len(value) > SMALL_SIZE else 0
