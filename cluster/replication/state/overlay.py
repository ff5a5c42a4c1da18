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

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, Protocol
from zlib import crc32

from cluster.replication.state.newest_id import NewestId
from taskq.machine import keys

# Memory of a changed key, roughly: the key, a small value, the dictionary slot and the objects.
ENTRY_SIZE: Final = 256
# Values up to here are in `ENTRY_SIZE`; larger ones are counted by their bytes.
SMALL_SIZE: Final = 128
# The value that the digest uses for a deleted key. No record has it.
_GONE: Final = b"\0"
# From so many tasks in one layer on it pays to search the disk for the newest id, once.
BUSY_COUNT = 500


class Store(Protocol):
    """What the overlay lies over: `cluster.storage.state_store.StateStore`."""

    def get(self, key: bytes) -> bytes | None: ...

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]: ...

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]: ...

    def iterate_back(
        self, prefix: bytes, before: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]: ...


Value = bytes | None  # None marks a deleted key


# A scan reads a whole family. Ready tasks are a family for each queue, because the windows of many
# queues are refilled often.
_Family = int | bytes
_READY: Final[int] = keys.READY[0]
_QUEUE: Final[int] = -keys.PLACE_SIZE  # the end of the queue's name in a key of a ready task


# Key family (first byte, or that of a queue's ready tasks) -> key -> value. A `defaultdict`.
_Layer = dict[_Family, dict[bytes, Value]]


def _family_of(key: bytes) -> _Family:
    first = key[0]
    return key[:_QUEUE] if first == _READY else first


def _part(layer: _Layer, prefix: bytes) -> dict[bytes, Value]:
    """All keys of a layer that may begin with the prefix: one family, or several for a prefix that
    covers many queues."""
    if prefix[0] != _READY:
        return layer[prefix[0]]
    queue, end, _ = prefix.partition(b"\0")
    if end:
        return layer[queue + end]
    found: dict[bytes, Value] = {}
    for family, pairs in layer.items():
        if isinstance(family, bytes) and family.startswith(prefix):
            found.update(pairs)
    return found


class Overlay:
    """A `View` over a store; see the module."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._made: _Layer = defaultdict(dict)
        self._changed: _Layer = defaultdict(dict)
        self._writing: _Layer = defaultdict(dict)
        self._writing_size = 0  # `size` when it was frozen
        self._large = 0  # bytes of large values put into the first layer
        self._said: list[bytes] = []  # keys and values since the last `take_digest`
        self._newest: dict[_Family, NewestId] = {
            family[0]: NewestId(family) for family in (keys.TASK, keys.FORGOTTEN)
        }
        self._is_busy = False  # whether the frozen layer has many tasks

    def take_digest(self) -> int:
        """The digest of everything put, created and deleted since the last call (A14)."""
        said, self._said = self._said, []
        return crc32(b"".join(said))

    @property
    def size(self) -> int:
        """Bytes that wait to be written, about."""
        count = sum(map(len, self._made.values())) + sum(map(len, self._changed.values()))
        return self._large + ENTRY_SIZE * count

    @property
    def unwritten_size(self) -> int:
        """The same with those that are being written."""
        return self.size + self._writing_size

    def get(self, key: bytes) -> bytes | None:
        family = _family_of(key)
        made = self._made[family].get(key)
        if made is not None:
            return made
        changed = self._changed[family]
        if key in changed:
            return changed[key]
        writing = self._writing[family]
        if key in writing:
            return writing[key]
        newest = self._newest.get(family)
        return None if newest is not None and newest.rules_out(key) else self._store.get(key)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        found: dict[bytes, bytes | None] = {}
        below: list[bytes] = []
        for key in wanted:
            family = _family_of(key)
            for layer in (self._made[family], self._changed[family], self._writing[family]):
                if key in layer:
                    found[key] = layer[key]
                    break
            else:
                below.append(key)
        found.update(zip(below, self._store.get_many(below), strict=True))
        return [found[key] for key in wanted]

    def put(self, key: bytes, value: bytes) -> None:
        family = _family_of(key)
        made = self._made[family]
        old = made.get(key)
        if old is not None:
            made[key] = value
            if len(old) > SMALL_SIZE:
                self._large -= len(old)
        else:
            self._changed[family][key] = value
        said = self._said
        said.append(key)
        said.append(value)
        if len(value) > SMALL_SIZE:
            self._large += len(value)

    def create(self, key: bytes, value: bytes) -> None:
        family = _family_of(key)
        changed = self._changed[family]
        if key in changed:  # a tombstone, which the store still needs
            changed[key] = value
        else:
            self._made[family][key] = value
        said = self._said
        said.append(key)
        said.append(value)
        if len(value) > SMALL_SIZE:
            self._large += len(value)

    def delete(self, key: bytes) -> None:
        said = self._said
        said.append(key)
        said.append(_GONE)
        family = _family_of(key)
        value = self._made[family].pop(key, None)
        if value is None:
            self._changed[family][key] = None
        elif len(value) > SMALL_SIZE:
            self._large -= len(value)

    def scan(self, prefix: bytes, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        if limit <= 0:
            return []
        layers = self._parts(prefix)
        made, changed, writing = layers
        mine = self._smallest(layers, prefix, after, limit)
        start = prefix if after is None or after < prefix else after + b"\0"
        found: list[tuple[bytes, bytes]] = []
        position = 0
        for key, value in self._store.iterate(prefix, start):
            if key in changed or key in writing or key in made:
                continue
            while position < len(mine) and mine[position][0] < key and len(found) < limit:
                found.append(mine[position])
                position += 1
            if len(found) >= limit:
                return found
            found.append((key, value))
            if len(found) >= limit:
                return found
        return found + mine[position : position + limit - len(found)]

    def _parts(self, prefix: bytes) -> list[dict[bytes, Value]]:
        return [_part(layer, prefix) for layer in (self._made, self._changed, self._writing)]

    def _smallest(
        self,
        layers: list[dict[bytes, Value]],
        prefix: bytes,
        after: bytes | None,
        limit: int,
    ) -> list[tuple[bytes, bytes]]:
        """The first `limit` live pairs of the layers, in order."""
        made, changed, writing = layers
        low = prefix if after is None or after < prefix else after + b"\0"
        keys = [k for k in made if k >= low and k.startswith(prefix)]
        keys += [
            k for k, v in changed.items() if v is not None and k >= low and k.startswith(prefix)
        ]
        keys += [
            k
            for k, v in writing.items()
            if v is not None and k >= low and k not in changed and k.startswith(prefix)
        ]
        keys.sort()  # most were made in their order
        return [(key, self.get(key) or b"") for key in keys[:limit]]

    def scan_back(
        self, prefix: bytes, before: bytes | None, limit: int
    ) -> list[tuple[bytes, bytes]]:
        if limit <= 0:
            return []
        made, changed, writing = self._parts(prefix)
        known = {key for layer in (made, changed, writing) for key in layer}
        mine = sorted(
            key for key in known if key.startswith(prefix) and (before is None or key < before)
        )
        found: list[tuple[bytes, bytes]] = []
        for key, value in self._store.iterate_back(prefix, before):
            self._take_back(mine, key, limit, found)
            if len(found) >= limit:
                return found
            if key not in known:
                found.append((key, value))
                if len(found) >= limit:
                    return found
        self._take_back(mine, b"", limit, found)
        return found

    def _take_back(
        self, mine: list[bytes], until: bytes, limit: int, found: list[tuple[bytes, bytes]]
    ) -> None:
        """Moves keys of the layers from the end of `mine` to `found`, unless they were deleted, as
        long as they are greater than `until`."""
        while mine and mine[-1] > until and len(found) < limit:
            key = mine.pop()
            value = self.get(key)
            if value is not None:
                found.append((key, value))

    def begin_write(self) -> dict[bytes, Value]:
        """Freezes what has changed and hands it out; a new layer takes what changes from now on."""
        assert not any(self._writing.values()), "one write at a time"
        self._writing_size = self.size
        for family, made in self._made.items():
            self._changed[family].update(made)
        self._writing = self._changed
        self._changed, self._made = defaultdict(dict), defaultdict(dict)
        self._is_busy = len(self._writing[keys.TASK[0]]) >= BUSY_COUNT
        for family, newest in self._newest.items():
            newest.note(self._writing[family])
        self._large = 0
        changes: dict[bytes, Value] = {}
        for layer in self._writing.values():
            changes.update(layer)
        return changes

    def learn_newest_ids(self) -> None:
        """For the thread that writes, after its write and before `end_write`: the search may pass
        many deleted keys. Raises what a read of the store raises."""
        for newest in self._newest.values():
            if self._is_busy and not newest.is_known:
                newest.learn(self._store.iterate_back(newest.family, newest.end))

    def end_write(self) -> None:
        """The store holds what `begin_write` handed out."""
        self._writing = defaultdict(dict)
        self._writing_size = 0
