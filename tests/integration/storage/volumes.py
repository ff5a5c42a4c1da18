"""Opens states with small volumes, and compares them with a dictionary."""

import random
from collections.abc import Mapping
from pathlib import Path

from cluster.storage.state.state_store import StateStore
from cluster.storage.state.volumes.keeper import VolumeLimits
from taskq.limits import MIB
from taskq.primitives.pairs import unpack_pairs

GIB = 1024 * MIB
VALUE_SIZE = 1_000
# A volume is full after ten values.
LIMITS = VolumeLimits(value_size_min=100, full_size=10 * VALUE_SIZE, tolerated_waste=500)


def key_of(number: int) -> bytes:
    """Returns the key of a task's payload for an odd number, and that of a page's otherwise."""
    return (b"p" if number % 2 else b"~") + number.to_bytes(8)


def payloads(numbers: range) -> dict[bytes, bytes]:
    """Returns a different large value for each number."""
    return {key_of(number): random.Random(number).randbytes(VALUE_SIZE) for number in numbers}


def deletions(numbers: range) -> dict[bytes, None]:
    return dict.fromkeys(map(key_of, numbers))


def open_state(root: Path) -> StateStore:
    state = StateStore.open(root / "state")
    state.volumes.limits = LIMITS
    return state


def write(state: StateStore, changes: Mapping[bytes, bytes | None]) -> None:
    state.write(changes, state.index + 1, (1, 1), state.index + 1)


def reclaim(state: StateStore, *, is_urgent: bool = False, free_size: int = GIB) -> None:
    """Runs one whole pass over the volumes."""
    list(state.reclaimer.steps(lambda: free_size, is_urgent=is_urgent))


def volume_paths(root: Path) -> list[Path]:
    return sorted((root / "state").glob("*.volume"))


def volume_numbers(root: Path) -> list[int]:
    return [int(path.stem) for path in volume_paths(root)]


def stored_pairs(root: Path) -> dict[bytes, bytes]:
    """Returns the pairs of a state that is closed."""
    state = open_state(root)
    try:
        return dict(state.iterate())
    finally:
        state.close()


def exported_pairs(state: StateStore) -> dict[bytes, bytes]:
    export = state.export()
    chunk = export.read(GIB)
    export.close()
    return dict(unpack_pairs(chunk, None)) if chunk else {}


def assert_holds(state: StateStore, expected: Mapping[bytes, bytes]) -> None:
    """Checks that every way of reading gives these pairs, and that the counts agree with them."""
    pairs = sorted(expected.items())
    keys = [key for key, _ in pairs]
    values = [value for _, value in pairs]
    assert list(state.iterate()) == pairs
    assert list(state.iterate_back(b"", None)) == pairs[::-1]
    assert list(state.iterate(b"~")) == [pair for pair in pairs if pair[0].startswith(b"~")]
    assert [state.get(key) for key in keys] == values
    assert state.get_many([*keys, b"p absent"]) == [*values, None]
    assert exported_pairs(state) == expected
    reader = state.reader()
    read = [reader.get(key) for key in keys]
    reader.close()
    assert read == values
    large = [
        value for key, value in pairs if key[:1] in b"p~" and len(value) >= LIMITS.value_size_min
    ]
    assert state.volumes.live_size() == sum(map(len, large))
    assert sum(volume.pointer_count for volume in state.volumes.in_use.values()) == len(large)
