"""A pass empties the volumes that waste space, and spares those that drain by themselves."""

from cluster.storage.state.volumes.keeper import VolumeLimits
from cluster.storage.state.volumes.reclaimer import choose_volumes
from cluster.storage.state.volumes.records import Volume

LIMITS = VolumeLimits(value_size_min=1, full_size=1_000, tolerated_waste=10)


def volumes_with(*live_sizes):
    """Returns full volumes with these live sizes, numbered from 1."""
    return {
        number: Volume(LIMITS.full_size, live_size, pointer_count=1)
        for number, live_size in enumerate(live_sizes, start=1)
    }


def test_idle_volumes_are_emptied_if_they_are_a_quarter_larger_than_their_values():
    volumes = volumes_with(800, 799, 300)
    assert choose_volumes(volumes, volumes, LIMITS) == [3, 2]


def test_a_little_waste_is_tolerated():
    volumes = {1: Volume(size=11, live_size=1, pointer_count=1)}
    assert choose_volumes(volumes, volumes, LIMITS) == []


def test_a_draining_volume_is_spared_until_it_is_nearly_empty():
    earlier = volumes_with(500, 500)
    assert choose_volumes(volumes_with(63, 62), earlier, LIMITS) == [2]


def test_draining_volumes_are_emptied_if_they_waste_too_much_together():
    earlier = volumes_with(*[1_000] * 5)
    volumes = volumes_with(100, 400, 200, 500, 300)
    assert choose_volumes(volumes, earlier, LIMITS) == [1, 3]
