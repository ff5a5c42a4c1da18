"""A write to full maps is stored, or it is refused and deletes nothing."""

import pytest

from taskq.commands import Configure, RaiseLevel
from taskq.errors import ErrorCode, Refusal
from taskq.machine.maps.memory import Maps
from taskq.messages.maps import AddToKey, SetKey
from tests.unit.machine.maps.test_maps import Rig

HOUR = 3_600_000


def full(*commands, level=3):
    """Maps that these commands have filled exactly."""
    rig = Rig()
    rig.do(RaiseLevel(level), *commands)
    rig.do(Configure({"retention_size_max": rig.machine.state.memory(Maps).size}))
    return rig


def cached(count):
    return [SetKey("cache", f"{n:04}", b"x" * 20, HOUR + n, None, True) for n in range(count)]


def cached_count(rig):
    return rig.machine.state.memory(Maps).count_of("cache")


def is_full(answer):
    return isinstance(answer, Refusal) and answer.code == ErrorCode.QUEUE_FULL


def test_as_many_keys_give_way_as_a_large_value_needs():
    rig = full(*cached(3_000))
    assert rig.do(SetKey("m", "k", b"x" * 200_000)).changed
    maps = rig.machine.state.memory(Maps)
    assert 0 <= rig.machine.settings.retention_size_max - maps.size < 100
    assert min(rig.content("cache")) == f"{3_000 - cached_count(rig):04}"


@pytest.mark.parametrize(("level", "left_count"), [(2, 0), (3, 50)])
def test_a_refused_write_evicts_nothing(level, left_count):
    rig = full(*cached(50), SetKey("m", "kept", b"x" * 50_000), level=level)
    assert is_full(rig.do(SetKey("m", "k", b"x" * 10_000)))
    assert cached_count(rig) == left_count


def test_a_refusal_leaves_the_order_of_eviction_as_it_was():
    rig = full(*cached(1_500), SetKey("m", "kept", b"x" * 500_000))
    assert is_full(rig.do(SetKey("m", "k", b"x" * 400_000)))
    assert rig.do(SetKey("m", "k", b"")).changed
    assert min(rig.content("cache")) == "0001"


def test_the_value_that_is_replaced_does_not_count():
    rig = full(*cached(5), SetKey("m", "k", b"x" * 5_000), AddToKey("m", "n"))
    assert rig.do(SetKey("m", "k", b"y" * 5_000)).changed
    assert rig.do(AddToKey("m", "n")) == (2,)
    assert cached_count(rig) == 5


def test_a_key_makes_no_room_for_itself():
    rig = full(SetKey("m", "k", b"x" * 500, HOUR, None, True), SetKey("m", "kept", b"x" * 500))
    assert is_full(rig.do(SetKey("m", "k", b"y" * 600)))
    assert rig.content()["k"] == b"x" * 500


def test_expired_keys_give_way_before_evictable_ones():
    rig = full(*cached(5), SetKey("m", "old", b"x" * 500, 10))
    rig.elapsed = 10
    assert rig.do(SetKey("m", "new", b"x" * 500)).changed
    assert cached_count(rig) == 5


def test_receipts_of_writes_that_add_nothing_pass_the_limit_by_a_sixteenth_at_most():
    rig = full(SetKey("m", "k", b"x" * 16_000))
    writes = (SetKey("m", "k", b"y" * 16_000, change_id=n.to_bytes(16)) for n in range(30))
    stored = [not is_full(rig.do(write)) for write in writes]
    assert stored == sorted(stored, reverse=True)
    assert 10 < sum(stored) < 15
    assert rig.do(SetKey("m", "k", b"smaller")).changed


def test_maps_shrink_to_a_lowered_limit_while_writes_go_on():
    rig = full(*cached(2_500))
    rig.do(Configure({"retention_size_max": 1_000}))
    for number in range(3):
        assert rig.do(SetKey("m", str(number), b"")).changed
    assert rig.machine.state.memory(Maps).size <= 1_000
