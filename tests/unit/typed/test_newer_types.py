"""The types that came with Python 3.15 are converted like the older ones."""

import builtins
import sys
from datetime import date
from typing import TypedDict

import pytest

from taskq.typed.annotations import Shapes
from taskq.typed.shape import Mismatch

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")

DAY = date(2030, 1, 2)


def shape_of(annotation):
    return Shapes(key_types=(str,)).of(annotation)


def test_a_sentinel_in_a_union_stands_for_an_omitted_argument():
    missing = builtins.sentinel("MISSING")
    shape = shape_of(date | missing)
    assert shape.read("2030-01-02") == DAY
    with pytest.raises(Mismatch, match="not a date"):
        shape.write(missing)


def test_a_frozendict_is_converted_like_a_dict():
    days = builtins.frozendict(due=DAY)
    shape = shape_of(builtins.frozendict[str, date])
    assert repr(shape.read(shape.write(days))) == repr(days)
    assert shape_of(object).write(days) == {"due": "2030-01-02"}


def test_the_extra_items_of_a_typed_dict_and_of_its_subclass_are_converted():
    class Dates(TypedDict, extra_items=date):
        order: int

    class MoreDates(Dates):
        pass

    for kind in (Dates, MoreDates):
        assert shape_of(kind).read({"order": 1, "due": "2030-01-02"}) == {"order": 1, "due": DAY}
