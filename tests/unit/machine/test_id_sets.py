import random

import pytest

from taskq.machine.records import id_records, id_sets
from tests.unit.machine.test_bounds import CountingView

NAME = b"s" * id_sets.SET_SIZE


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("has_sparse_records", [False, True])
def test_ids_in_any_of_their_places_are_read_in_order(has_sparse_records, seed, monkeypatch):
    monkeypatch.setattr(id_sets, "SPARSE_COUNT_MAX", 3)
    monkeypatch.setattr(id_records, "RECORD_COUNT_MAX", 3)
    monkeypatch.setattr(id_sets, "_SCAN_COUNTS", (1, 2, 3, 3))
    chance, view = random.Random(seed), CountingView()
    parts = ([0], [0], [0], [0], [0, 1, 0x11, 0x1F], [0, 1, 0x10, 0x1F], [0x40, 0x70, 0x71, 0x80])
    made = [bytes(map(chance.choice, parts)) + chance.randbytes(9) for _ in range(300)]
    for first in range(0, len(made), 5):
        added = sorted(made[first : first + 5])
        if has_sparse_records and first >= 30:
            id_sets.add_sparse(view, NAME, added)
        else:
            id_sets.add(view, NAME, id_sets.by_place(added))
    if has_sparse_records:
        id_sets.remove_sparse(view, NAME, sorted(made[::3]))
    else:
        id_sets.remove(view, NAME, id_sets.by_place(sorted(made[::3])))
    ids = sorted(set(made) - set(made[::3]))
    assert list(id_sets.ids_before(view, NAME, b"")) == ids[::-1]
    for edge in made[:20]:
        assert list(id_sets.ids_before(view, NAME, edge)) == [
            one for one in ids[::-1] if one < edge
        ]
        assert list(id_sets.ids_after(view, NAME, edge)) == [one for one in ids if one > edge]
