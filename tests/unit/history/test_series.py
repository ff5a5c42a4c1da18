"""The last hours as an answer and as a file."""

import pytest

from cluster.history.series import SLOT_COUNT, TOTAL, Point, Series, Slot, pack_slots, unpack_slots
from taskq.commands import GetHistory

ONE, TWO = Point(1, 2, 3, 4, 5, 6), Point(10, 20, 30, 40, 50, 60)


def slot(wall_ms: int, **points: Point) -> Slot:
    total = Point(*map(sum, zip(*points.values(), strict=True)))
    named = {name: point.pack() for name, point in points.items()}
    return Slot(wall_ms, wall_ms, {**named, TOTAL: total.pack()})


@pytest.fixture
def series() -> Series:
    return Series([slot(1_000, a=ONE, b=TWO), slot(2_000, b=TWO)])


def test_queues_by_name_and_all_together(series: Series) -> None:
    answer = series.answer(GetHistory(["a", "b", "none"]), None)
    assert answer.times == [1_000, 2_000]
    a, b, none = answer.series
    assert list(a) == ["a", [1, 0], [2, 0], [3, 0], [4, 0], [5, 0], [6, 0]]
    assert list(b) == ["b", *([number] * 2 for number in TWO)]
    assert (none.queue, none.waiting) == ("none", [0, 0])
    (total,) = series.answer(GetHistory(since_wall_ms=1_000), None).series
    assert list(total) == ["", *([number] for number in TWO)]


def test_a_limited_key_learns_nothing_of_other_queues(series: Series) -> None:
    answer = series.answer(GetHistory(["a", "b"]), lambda name: name == "a")
    assert [one.waiting for one in answer.series] == [[1, 0], [0, 0]]
    (total,) = series.answer(GetHistory(), lambda name: name == "a").series
    assert list(total) == ["", [1, 0], [2, 0], [3, 0], [4, 0], [5, 0], [6, 0]]


def test_nothing_recorded_yet() -> None:
    answer = Series().answer(GetHistory(["a"]), None)
    assert (answer.times, list(answer.series[0])) == ([], ["a", [], [], [], [], [], []])


def test_a_clock_that_was_set_back_adds_nothing(series: Series) -> None:
    series.add(slot(2_000, a=ONE))
    assert len(series.slots) == 2
    for number in range(2 * SLOT_COUNT):
        series.add(slot(3_000 + number, a=ONE))
    assert len(series.slots) == SLOT_COUNT


def test_the_file(series: Series) -> None:
    slots = list(series.slots)
    data = pack_slots(slots)
    assert unpack_slots(data) == slots
    assert unpack_slots(b"") == unpack_slots(data[:-1]) == unpack_slots(data[:3]) == []
    for place in range(0, len(data), 7):
        damaged = bytearray(data)
        damaged[place] ^= 1
        assert unpack_slots(bytes(damaged)) == []


def test_numbers_beyond_32_bits_are_cut() -> None:
    packed = Series([Slot(1, 1, {"a": ONE._replace(waiting=1 << 40).pack()})])
    assert packed.answer(GetHistory(["a"]), None).series[0].waiting == [(1 << 32) - 1]
