"""The overlay spares looks at the disk for new ids, and never misses one that is there."""

from unittest import mock

from hypothesis import given
from hypothesis import strategies as st

from cluster.replication.state import overlay as overlay_module
from cluster.replication.state.overlay import Overlay
from taskq.machine.records import keys
from tests.unit.replication.disk import Disk, MemoryState


def key_of(ms: int, version: int = 7, family: bytes = keys.TASK) -> bytes:
    return family + ms.to_bytes(6) + bytes((version << 4,)) + bytes(9)


NOW = 1_800_000_000_000
KEYS = [
    key_of(ms, version, family)
    for ms in (0, NOW, NOW + 1, 2 * NOW, 4 << 40, (1 << 48) - 1)
    for version in (4, 7)
    for family in (keys.TASK, keys.FORGOTTEN)
]
KEYS += [keys.BUNDLE + key[1:7] for key in KEYS[::4]]


def write(overlay: Overlay, disk: Disk) -> None:
    with mock.patch.object(overlay_module, "BUSY_COUNT", 1):
        changes = overlay.begin_write()
    for key, value in changes.items():
        if value is None:
            disk.state.delete(key)
        else:
            disk.state.put(key, value)
    overlay.learn_stored_ids()
    overlay.end_write()


@given(st.sets(st.sampled_from(KEYS)), st.lists(st.none() | st.sampled_from(KEYS), min_size=10))
def test_every_key_that_is_there_is_found(there: set[bytes], steps: list[bytes | None]) -> None:
    disk = Disk()
    for key in there:
        disk.state.put(key, b"")
    overlay = Overlay(MemoryState(disk))
    for key in steps:
        if key is None:
            write(overlay, disk)
        elif key in there:
            overlay.delete(key)
            there.remove(key)
        else:
            overlay.create(key, b"")
            there.add(key)
        assert {one for one in KEYS if overlay.get(one) is not None} == there


def test_a_new_id_costs_no_read_even_beside_random_ones() -> None:
    disk = Disk()
    store = mock.Mock(wraps=MemoryState(disk))
    overlay = Overlay(store)
    for key in (key_of(NOW), key_of(2 * NOW, version=4)):
        overlay.create(key, b"")
    write(overlay, disk)
    assert overlay.get(key_of(NOW + 1)) is None
    assert overlay.get(key_of(NOW + 1, family=keys.FORGOTTEN)) is None
    store.get.assert_not_called()


def test_a_random_id_costs_no_read_of_shared_records() -> None:
    disk = Disk()
    store = mock.Mock(wraps=MemoryState(disk))
    overlay = Overlay(store)
    for key in (key_of(NOW), keys.BUNDLE + NOW.to_bytes(6)):
        overlay.create(key, b"")
    write(overlay, disk)
    for family in (keys.BUNDLE, keys.FORGOTTEN_TOGETHER):
        assert overlay.get(family + b"random") is None
    store.get.assert_not_called()
